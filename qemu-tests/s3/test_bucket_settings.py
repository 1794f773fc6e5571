"""Bucket settings with boto3: a stored setting is returned, a missing one gets the same error as on
AWS, and all of them survive a restart."""

import pytest

from samples import refused

NEVER_SET = [
    ("get_bucket_tagging", "NoSuchTagSet"),
    ("get_bucket_cors", "NoSuchCORSConfiguration"),
    ("get_bucket_policy", "NoSuchBucketPolicy"),
    ("get_bucket_policy_status", "NoSuchBucketPolicy"),
    ("get_public_access_block", "NoSuchPublicAccessBlockConfiguration"),
    ("get_bucket_website", "NoSuchWebsiteConfiguration"),
    ("get_bucket_replication", "ReplicationConfigurationNotFoundError"),
    ("get_bucket_encryption", "ServerSideEncryptionConfigurationNotFoundError"),
    ("get_bucket_lifecycle_configuration", "NoSuchLifecycleConfiguration"),
]


@pytest.mark.parametrize("call, code", NEVER_SET)
def test_missing_settings_are_not_found(s3, bucket, call, code):
    with refused(code, 404):
        getattr(s3, call)(Bucket=bucket)
    with refused("NoSuchBucket", 404):
        getattr(s3, call)(Bucket=f"{bucket}-none")


def fields(response):
    return {name: value for name, value in response.items() if name != "ResponseMetadata"}


def test_fixed_settings_have_aws_default_values(s3, bucket):
    assert fields(s3.get_bucket_logging(Bucket=bucket)) == {}
    assert fields(s3.get_bucket_accelerate_configuration(Bucket=bucket)) == {}
    assert fields(s3.get_bucket_notification_configuration(Bucket=bucket)) == {}
    assert s3.get_bucket_request_payment(Bucket=bucket)["Payer"] == "BucketOwner"
    rules = s3.get_bucket_ownership_controls(Bucket=bucket)["OwnershipControls"]["Rules"]
    assert rules == [{"ObjectOwnership": "BucketOwnerEnforced"}]
    acl = s3.get_bucket_acl(Bucket=bucket)
    (grant,) = acl["Grants"]
    assert (
        grant["Permission"] == "FULL_CONTROL"
        and grant["Grantee"]["ID"] == acl["Owner"]["ID"]
        and grant["Grantee"]["Type"] == "CanonicalUser"
    )


def test_fixed_settings_accept_only_their_default_values(s3, bucket):
    s3.put_bucket_logging(Bucket=bucket, BucketLoggingStatus={})
    s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration={})
    s3.put_bucket_request_payment(Bucket=bucket, RequestPaymentConfiguration={"Payer": "BucketOwner"})
    s3.put_bucket_ownership_controls(
        Bucket=bucket, OwnershipControls={"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}
    )
    for delete in (s3.delete_bucket_website, s3.delete_bucket_replication, s3.delete_bucket_encryption):
        assert delete(Bucket=bucket)["ResponseMetadata"]["HTTPStatusCode"] == 204
    with refused("NotImplemented", 501):
        s3.put_bucket_request_payment(Bucket=bucket, RequestPaymentConfiguration={"Payer": "Requester"})


def test_acls_can_only_give_full_control_to_the_owner(s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", ACL="bucket-owner-full-control")
    acl = s3.get_object_acl(Bucket=bucket, Key="k")
    assert [grant["Permission"] for grant in acl["Grants"]] == ["FULL_CONTROL"]
    s3.put_object_acl(Bucket=bucket, Key="k", ACL="private")
    s3.put_bucket_acl(Bucket=bucket, ACL="private")
    s3.put_object_acl(Bucket=bucket, Key="k", AccessControlPolicy={"Grants": acl["Grants"], "Owner": acl["Owner"]})
    everybody = {"Type": "Group", "URI": "http://acs.amazonaws.com/groups/global/AllUsers"}
    public = {"Grants": [{"Grantee": everybody, "Permission": "READ"}], "Owner": acl["Owner"]}
    for call in (
        lambda: s3.put_object_acl(Bucket=bucket, Key="k", ACL="public-read"),
        lambda: s3.put_bucket_acl(Bucket=bucket, ACL="public-read"),
        lambda: s3.put_bucket_acl(Bucket=bucket, AccessControlPolicy=public),
        lambda: s3.put_object(Bucket=bucket, Key="new", Body=b"", ACL="public-read"),
        lambda: s3.put_object(Bucket=bucket, Key="new", Body=b"", GrantRead="id=1"),
        lambda: s3.create_bucket(Bucket=f"{bucket}-public", ACL="public-read"),
    ):
        with refused("AccessControlListNotSupported", 400):
            call()
    with refused("NoSuchKey"):
        s3.get_object_acl(Bucket=bucket, Key="new")
    with refused("NoSuchKey"):
        s3.put_object_acl(Bucket=bucket, Key="new", ACL="private")


def test_bucket_tags_are_stored_and_checked(s3, bucket):
    tags = [{"Key": "team", "Value": "red & blue"}, {"Key": "ü", "Value": ""}]
    with refused("InvalidTag", 400):
        s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": tags})
    tags[0]["Value"] = "red + blue"
    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": tags})
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == tags
    with refused("InvalidTag", 400):
        s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [tags[0], tags[0]]})
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == tags
    s3.delete_bucket_tagging(Bucket=bucket)
    with refused("NoSuchTagSet", 404):
        s3.get_bucket_tagging(Bucket=bucket)


def test_settings_are_deleted_with_their_bucket(s3, bucket):
    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    s3.delete_bucket(Bucket=bucket)
    s3.create_bucket(Bucket=bucket)
    with refused("NoSuchTagSet", 404):
        s3.get_bucket_tagging(Bucket=bucket)


def test_only_owners_can_change_settings(home, s3, bucket):
    reader = home.run_json("key", "create", f"reader-{bucket}")
    home.run_json("key", "allow", reader["access_key"], "--bucket", bucket, "--read", "--write")
    client = home.client(reader)
    for call in (
        lambda: client.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": []}),
        lambda: client.delete_bucket_cors(Bucket=bucket),
        lambda: client.get_bucket_policy(Bucket=bucket),
        lambda: client.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration={}),
    ):
        with refused("AccessDenied", 403):
            call()
    with refused("NoSuchTagSet"):
        client.get_bucket_tagging(Bucket=bucket)
    home.run_json("key", "allow", reader["access_key"], "--bucket", bucket, "--owner")
    client.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": []})


def test_settings_survive_a_restart(own_home):
    s3 = own_home.s3
    s3.create_bucket(Bucket="kept")
    s3.put_bucket_tagging(Bucket="kept", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    own_home.kill("metadata")
    own_home.wait_until_serving()
    assert s3.get_bucket_tagging(Bucket="kept")["TagSet"] == [{"Key": "a", "Value": "b"}]
    assert own_home.stop() == 0
    own_home.run()
    assert own_home.s3.get_bucket_tagging(Bucket="kept")["TagSet"] == [{"Key": "a", "Value": "b"}]


@pytest.mark.parametrize(
    ("setting", "code", "document"),
    [
        (
            "bucket_ownership_controls",
            "OwnershipControlsNotFoundError",
            {"OwnershipControls": {"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}},
        ),
        (
            "bucket_ownership_controls",
            "OwnershipControlsNotFoundError",
            {"OwnershipControls": {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}},
        ),
        (
            "bucket_cors",
            "NoSuchCORSConfiguration",
            {"CORSConfiguration": {"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]}},
        ),
        (
            "bucket_encryption",
            "ServerSideEncryptionConfigurationNotFoundError",
            {
                "ServerSideEncryptionConfiguration": {
                    "Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]
                }
            },
        ),
        (
            "bucket_lifecycle_configuration",
            "NoSuchLifecycleConfiguration",
            {"LifecycleConfiguration": {"Rules": [{"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}]}},
        ),
        (
            "bucket_policy",
            "NoSuchBucketPolicy",
            {
                "Policy": '{"Statement": {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", '
                '"Resource": "arn:aws:s3:::t*"}}'
            },
        ),
        ("bucket_tagging", "NoSuchTagSet", {"Tagging": {"TagSet": [{"Key": "a", "Value": "b"}]}}),
        ("bucket_website", "NoSuchWebsiteConfiguration", {"WebsiteConfiguration": {"IndexDocument": {"Suffix": "i"}}}),
        (
            "public_access_block",
            "NoSuchPublicAccessBlockConfiguration",
            {"PublicAccessBlockConfiguration": {"BlockPublicAcls": True}},
        ),
    ],
)
def test_deleted_setting_is_not_found(s3, bucket, setting, code, document):
    """Terraform and OpenTofu wait for the 404 when they destroy a resource."""
    for _ in range(2):
        getattr(s3, f"put_{setting}")(Bucket=bucket, **document)
        getattr(s3, f"get_{setting}")(Bucket=bucket)
        getattr(s3, f"delete_{setting.removesuffix('_configuration')}")(Bucket=bucket)
        with refused(code, 404):
            getattr(s3, f"get_{setting}")(Bucket=bucket)
