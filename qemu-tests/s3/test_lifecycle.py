"""Lifecycle rules with boto3: they are returned as they were stored, and a pass removes expired
objects. (Rules that count days are tested in the state machine, whose clock can be set.)"""

from datetime import UTC, datetime

import pytest

from samples import keys_of, refused

TODAY = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0)

RULES = [
    {"ID": "old form", "Prefix": "a/", "Status": "Disabled", "Expiration": {"Date": TODAY}},
    {
        "ID": "all",
        "Filter": {"Prefix": ""},
        "Status": "Enabled",
        "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 7},
    },
    {
        "ID": "markers",
        "Filter": {"Prefix": "m/"},
        "Status": "Enabled",
        "Expiration": {"ExpiredObjectDeleteMarker": True},
    },
    {
        "ID": "and",
        "Status": "Enabled",
        "Expiration": {"Days": 30},
        "Filter": {
            "And": {
                "Prefix": "x/",
                "Tags": [{"Key": "k", "Value": "v"}, {"Key": "l", "Value": ""}],
                "ObjectSizeGreaterThan": 5,
                "ObjectSizeLessThan": 500,
            }
        },
        "NoncurrentVersionExpiration": {"NoncurrentDays": 3, "NewerNoncurrentVersions": 2},
    },
    {"ID": "tag", "Filter": {"Tag": {"Key": "k", "Value": "v"}}, "Status": "Enabled", "Expiration": {"Days": 1}},
    {"ID": "size", "Filter": {"ObjectSizeGreaterThan": 0}, "Status": "Enabled", "Expiration": {"Days": 1}},
]


def put(s3, bucket, *rules):
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": list(rules)})


def expired(**filters):
    """A rule under which all matching objects expired last midnight."""
    return {"ID": "due", "Filter": filters or {"Prefix": ""}, "Status": "Enabled", "Expiration": {"Date": TODAY}}


def test_rules_are_stored_in_every_form(s3, bucket):
    put(s3, bucket, *RULES)
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == RULES
    s3.delete_bucket_lifecycle(Bucket=bucket)
    with refused("NoSuchLifecycleConfiguration", 404):
        s3.get_bucket_lifecycle_configuration(Bucket=bucket)


@pytest.mark.parametrize("rule, code", [
    ({"Filter": {}, "Expiration": {"Days": 0}}, "InvalidArgument"), ({"Filter": {}}, "InvalidRequest"),
    ({"Filter": {}, "Transitions": [{"Days": 1, "StorageClass": "GLACIER"}]}, "NotImplemented"),
    ({"Expiration": {"Days": 1}}, "MalformedXML"),
])
def test_invalid_rules_are_refused(s3, bucket, rule, code):
    with refused(code):
        put(s3, bucket, {"Status": "Enabled"} | rule)


def test_pass_removes_only_due_objects(home, s3, bucket):
    for key in ("log/1", "log/2", "data/1"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"x" * 70_000)
    s3.put_object(Bucket=bucket, Key="log/kept", Body=b"small")
    put(s3, bucket, expired(And={"Prefix": "log/", "ObjectSizeGreaterThan": 100}))
    removed = home.run_json("lifecycle")["removed"]
    assert removed == 2
    assert keys_of(s3.list_objects_v2(Bucket=bucket)) == ["data/1", "log/kept"]
    assert home.run_json("lifecycle")["removed"] == 0


def test_tags_select_due_objects(home, s3, bucket):
    s3.put_object(Bucket=bucket, Key="red", Body=b"x", Tagging="team=red")
    s3.put_object(Bucket=bucket, Key="blue", Body=b"x", Tagging="team=blue")
    put(s3, bucket, expired(Tag={"Key": "team", "Value": "red"}))
    home.run_json("lifecycle")
    assert keys_of(s3.list_objects_v2(Bucket=bucket)) == ["blue"]


def test_expired_object_with_versions_can_be_restored(home, s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    version = s3.put_object(Bucket=bucket, Key="k", Body=b"x")["VersionId"]
    put(s3, bucket, expired())
    home.run_json("lifecycle")
    with refused("NoSuchKey"):
        s3.get_object(Bucket=bucket, Key="k")
    assert s3.get_object(Bucket=bucket, Key="k", VersionId=version)["Body"].read() == b"x"
    s3.delete_object(Bucket=bucket, Key="k", VersionId=version)
    assert len(s3.list_object_versions(Bucket=bucket)["DeleteMarkers"]) == 1
    put(
        s3,
        bucket,
        {
            "ID": "markers",
            "Filter": {"Prefix": ""},
            "Status": "Enabled",
            "Expiration": {"ExpiredObjectDeleteMarker": True},
        },
    )
    home.run_json("lifecycle")
    assert "DeleteMarkers" not in s3.list_object_versions(Bucket=bucket)


def test_pass_removes_many_objects(home, s3, bucket):
    for number in range(300):
        s3.put_object(Bucket=bucket, Key=f"old/{number}", Body=b"x")
    put(s3, bucket, expired(Prefix="old/"))
    s3.put_object(Bucket=bucket, Key="new", Body=b"x")
    assert home.run_json("lifecycle")["removed"] == 300
    assert keys_of(s3.list_objects_v2(Bucket=bucket)) == ["new"]
