"""Every limit that S3 documents can be reached, and exceeding it is refused with a message that
names the limit."""

import json
from datetime import UTC, datetime

from samples import keys_of, refused

TODAY = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0)


def lifecycle(count):
    return {
        "Rules": [
            {
                "ID": f"customer {number} leaves",
                "Filter": {"Prefix": f"customers/{number:04}/reports/"},
                "Status": "Enabled",
                "Expiration": {"Date": TODAY},
            }
            for number in range(count)
        ]
    }


def test_1000_lifecycle_rules_are_stored_and_applied(home, s3, bucket):
    for number in (0, 999):
        s3.put_object(Bucket=bucket, Key=f"customers/{number:04}/reports/1", Body=b"x")
    s3.put_object(Bucket=bucket, Key="customers/0999/bills/1", Body=b"x")
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=lifecycle(1_000))
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == lifecycle(1_000)["Rules"]
    home.run_json("lifecycle")
    assert keys_of(s3.list_objects_v2(Bucket=bucket)) == ["customers/0999/bills/1"]
    with refused("MalformedXML") as error:
        s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=lifecycle(1_001))
    assert "at most 1000 Rule" in str(error.value)
    long = lifecycle(1_000)
    for rule in long["Rules"]:
        rule["Filter"]["Prefix"] += "x" * 500
    with refused("InvalidRequest") as error:
        s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=long)
    assert "shorten IDs" in str(error.value)


def test_100_cors_rules_are_stored(s3, bucket):
    def rules(count):
        origins = [f"https://{number}.shop-of-a-long-name.example" for number in range(5)]
        return {
            "CORSRules": [
                {"ID": str(number), "AllowedMethods": ["GET"], "AllowedOrigins": origins} for number in range(count)
            ]
        }

    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration=rules(100))
    assert len(s3.get_bucket_cors(Bucket=bucket)["CORSRules"]) == 100
    with refused("MalformedXML") as error:
        s3.put_bucket_cors(Bucket=bucket, CORSConfiguration=rules(101))
    assert "at most 100 CORSRule" in str(error.value)


def test_100_notifications_with_long_filters_are_stored(s3, bucket):
    def rules(count):
        return {
            "QueueConfigurations": [
                {
                    "Id": f"{number:03}" + "n" * 200,
                    "QueueArn": "arn:trousseau:sqs::hook:webhook",
                    "Events": ["s3:ObjectCreated:*"],
                    "Filter": {"Key": {"FilterRules": [{"Name": "prefix", "Value": f"{number:03}/" + "p" * 600}]}},
                }
                for number in range(count)
            ]
        }

    def put(count):
        s3.put_bucket_notification_configuration(
            Bucket=bucket, NotificationConfiguration=rules(count), SkipDestinationValidation=True
        )

    put(100)
    assert len(s3.get_bucket_notification_configuration(Bucket=bucket)["QueueConfigurations"]) == 100
    with refused("MalformedXML") as error:
        put(101)
    assert "at most 100" in str(error.value)


def test_policy_has_at_most_20_kib(s3, bucket):
    def policy(length):
        statement = {
            "Sid": "",
            "Effect": "Allow",
            "Principal": {"AWS": "*"},
            "Action": "s3:GetObject",
            "Resource": f"arn:aws:s3:::{bucket}/*",
        }
        empty = len(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
        statement["Sid"] = "x" * (length - empty)
        return json.dumps({"Version": "2012-10-17", "Statement": [statement]})

    s3.put_bucket_policy(Bucket=bucket, Policy=policy(20 * 1024))
    assert len(s3.get_bucket_policy(Bucket=bucket)["Policy"]) == 20 * 1024
    with refused("MalformedPolicy") as error:
        s3.put_bucket_policy(Bucket=bucket, Policy=policy(20 * 1024 + 1))
    assert "20480" in str(error.value)


def test_tags_have_documented_numbers_and_lengths(s3, bucket):
    def tags(count):
        return {"TagSet": [{"Key": f"{number:02}" + "é" * 126, "Value": "ü" * 256} for number in range(count)]}

    s3.put_object(Bucket=bucket, Key="k", Body=b"")
    s3.put_object_tagging(Bucket=bucket, Key="k", Tagging=tags(10))
    assert s3.get_object_tagging(Bucket=bucket, Key="k")["TagSet"] == tags(10)["TagSet"]
    s3.put_bucket_tagging(Bucket=bucket, Tagging=tags(50))
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == tags(50)["TagSet"]
    with refused("BadRequest") as error:
        s3.put_object_tagging(Bucket=bucket, Key="k", Tagging=tags(11))
    assert "10" in str(error.value)
    with refused("BadRequest") as error:
        s3.put_bucket_tagging(Bucket=bucket, Tagging=tags(51))
    assert "50" in str(error.value)


def test_1000_longest_keys_are_deleted_in_one_request(s3, bucket):
    keys = [{"Key": f"{number:04}" + "&" * 1_020} for number in range(1_001)]
    s3.put_object(Bucket=bucket, Key=keys[999]["Key"], Body=b"")
    response = s3.delete_objects(Bucket=bucket, Delete={"Objects": keys[:1_000]})
    assert len(response["Deleted"]) == 1_000 and "Errors" not in response
    assert keys_of(s3.list_objects_v2(Bucket=bucket)) == []
    with refused("MalformedXML") as error:
        s3.delete_objects(Bucket=bucket, Delete={"Objects": keys})
    assert "at most 1000 Object" in str(error.value)
