"""Access control lists (ACLs), in buckets that enable them."""

import json
import uuid

import pytest
from botocore import UNSIGNED

from home import Home
from samples import refused

ALL_USERS = {"Type": "Group", "URI": "http://acs.amazonaws.com/groups/global/AllUsers"}
AUTHENTICATED_USERS = {"Type": "Group", "URI": "http://acs.amazonaws.com/groups/global/AuthenticatedUsers"}


@pytest.fixture
def bucket(s3):
    name = f"b-{uuid.uuid4().hex[:12]}"
    s3.create_bucket(Bucket=name, ObjectOwnership="ObjectWriter")
    return name


@pytest.fixture(scope="module")
def anonymous(home):
    """A client without a key."""
    return home.client(signature_version=UNSIGNED)


@pytest.fixture(scope="module")
def app(home):
    """A key without rights."""
    return home.run_json("key", "create", f"app-{uuid.uuid4().hex[:8]}")


@pytest.fixture(scope="module")
def other(home, app):
    return home.client(app)


def grants_of(acl):
    """The grants of an ACL as pairs of grantee and permission."""
    grants = acl["Grants"]
    return {(grant["Grantee"].get("ID") or grant["Grantee"]["URI"], grant["Permission"]) for grant in grants}


def test_public_object_is_readable_without_a_key(home, s3, bucket, anonymous, other):
    root = home.ready["access_key"]
    s3.put_object(Bucket=bucket, Key="public", Body=b"x", ACL="public-read")
    s3.put_object(Bucket=bucket, Key="signed-in", Body=b"x", ACL="authenticated-read")
    s3.put_object(Bucket=bucket, Key="private", Body=b"x")
    assert anonymous.get_object(Bucket=bucket, Key="public")["Body"].read() == b"x"
    assert other.get_object(Bucket=bucket, Key="signed-in")["Body"].read() == b"x"
    for client, key in ((anonymous, "signed-in"), (anonymous, "private"), (other, "private"), (anonymous, "missing")):
        with refused("AccessDenied", 403):
            client.get_object(Bucket=bucket, Key=key)
    with refused("AccessDenied", 403):
        anonymous.list_objects_v2(Bucket=bucket)
    assert grants_of(s3.get_object_acl(Bucket=bucket, Key="public")) == {
        (root, "FULL_CONTROL"),
        (ALL_USERS["URI"], "READ"),
    }
    assert grants_of(s3.get_object_acl(Bucket=bucket, Key="private")) == {(root, "FULL_CONTROL")}
    # The ACL does not appear in the response headers.
    headers = s3.head_object(Bucket=bucket, Key="public")["ResponseMetadata"]["HTTPHeaders"]
    assert not [name for name in headers if "trousseau" in name]


def test_object_acl_can_be_replaced(s3, bucket, anonymous, app, other):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", Metadata={"a": "b"}, ACL="public-read")
    s3.put_object_acl(Bucket=bucket, Key="k", ACL="private")
    with refused("AccessDenied"):
        anonymous.get_object(Bucket=bucket, Key="k")
    s3.put_object_acl(Bucket=bucket, Key="k", GrantFullControl=f'id="{app["access_key"]}"')
    other.put_object_acl(Bucket=bucket, Key="k", ACL="public-read")
    assert anonymous.get_object(Bucket=bucket, Key="k")["Metadata"] == {"a": "b"}
    acl = s3.get_object_acl(Bucket=bucket, Key="k")
    grants = {"Grants": [{"Grantee": AUTHENTICATED_USERS, "Permission": "READ_ACP"}], "Owner": acl["Owner"]}
    s3.put_object_acl(Bucket=bucket, Key="k", AccessControlPolicy=grants)
    assert grants_of(other.get_object_acl(Bucket=bucket, Key="k")) == {(AUTHENTICATED_USERS["URI"], "READ_ACP")}
    with refused("InvalidArgument", 400):
        s3.put_object_acl(Bucket=bucket, Key="k", GrantRead='id="nobody-has-this-key"')


def test_write_permission_does_not_allow_changing_acls(home, s3, bucket):
    created = home.run_json("key", "create", f"writer-{bucket}")
    home.run_json("key", "allow", created["access_key"], "--bucket", bucket, "--write")
    writer = home.client(created)
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    with refused("AccessDenied", 403):
        writer.put_object_acl(Bucket=bucket, Key="k", GrantRead=f'id="{created["access_key"]}"')
    writer.put_object(Bucket=bucket, Key="own", Body=b"x")
    writer.put_object_acl(Bucket=bucket, Key="own", ACL="public-read")
    with refused("AccessDenied", 403):
        writer.rename_object(Bucket=bucket, Key="own", RenameSource="k")


def test_denied_acls_cannot_be_set_by_an_upload(home, s3, bucket, app, other):
    home.run_json("key", "allow", app["access_key"], "--bucket", bucket, "--write")
    deny = {
        "Effect": "Deny", "Principal": "*", "Action": "s3:PutObjectAcl", "Resource": f"arn:aws:s3:::{bucket}/*",
    }
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [deny]}))
    other.put_object(Bucket=bucket, Key="k", Body=b"x", ACL="private")
    for grant in ({"ACL": "public-read"}, {"GrantRead": f"uri={ALL_USERS['URI']}"}):
        with refused("AccessDenied", 403):
            other.put_object(Bucket=bucket, Key="k", Body=b"x", **grant)


def test_writers_of_a_public_bucket_cannot_delete_versions(s3, bucket, anonymous):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read-write")
    version = s3.put_object(Bucket=bucket, Key="k", Body=b"x")["VersionId"]
    anonymous.put_object(Bucket=bucket, Key="k", Body=b"y", ACL="public-read")
    with refused("AccessDenied", 403):
        anonymous.delete_object(Bucket=bucket, Key="k", VersionId=version)
    anonymous.delete_object(Bucket=bucket, Key="k")
    assert s3.get_object(Bucket=bucket, Key="k", VersionId=version)["Body"].read() == b"x"


def test_ownerless_bucket_accepts_bucket_owner_full_control(home, s3, app, other):
    name = f"b-{uuid.uuid4().hex[:12]}"
    home.run_json("bucket", "create", name)
    s3.put_bucket_ownership_controls(
        Bucket=name, OwnershipControls={"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
    )
    home.run_json("key", "allow", app["access_key"], "--bucket", name, "--write")
    other.put_object(Bucket=name, Key="k", Body=b"x", ACL="bucket-owner-full-control")
    assert s3.get_object(Bucket=name, Key="k")["Body"].read() == b"x"


def test_copies_and_multipart_uploads_have_their_own_acl(s3, bucket, anonymous):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", ACL="public-read")
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/k")
    with refused("AccessDenied"):
        anonymous.get_object(Bucket=bucket, Key="copy")
    upload = s3.create_multipart_upload(Bucket=bucket, Key="parts", ACL="public-read")["UploadId"]
    part = s3.upload_part(Bucket=bucket, Key="parts", UploadId=upload, PartNumber=1, Body=b"y")
    parts = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
    s3.complete_multipart_upload(Bucket=bucket, Key="parts", UploadId=upload, MultipartUpload=parts)
    assert anonymous.get_object(Bucket=bucket, Key="parts")["Body"].read() == b"y"


def test_bucket_acl(s3, bucket, anonymous, app, other):
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    assert anonymous.list_objects_v2(Bucket=bucket)["KeyCount"] == 0
    with refused("AccessDenied"):
        anonymous.put_object(Bucket=bucket, Key="k", Body=b"x")
    s3.put_bucket_acl(Bucket=bucket, GrantWrite=f'id="{app["access_key"]}"')
    with refused("AccessDenied"):
        anonymous.list_objects_v2(Bucket=bucket)
    other.put_object(Bucket=bucket, Key="k", Body=b"mine")
    # The writer of an object owns it.
    assert s3.get_object_acl(Bucket=bucket, Key="k")["Owner"]["ID"] == app["access_key"]
    assert other.get_object(Bucket=bucket, Key="k")["Body"].read() == b"mine"
    other.delete_object(Bucket=bucket, Key="k")


def test_bucket_owner_preferred_transfers_ownership(home, s3, bucket, app, other):
    rule = {"Rules": [{"ObjectOwnership": "BucketOwnerPreferred"}]}
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=rule)
    assert s3.get_bucket_ownership_controls(Bucket=bucket)["OwnershipControls"] == rule
    s3.put_bucket_acl(Bucket=bucket, GrantWrite=f'id="{app["access_key"]}"')
    for acl, owner in (("private", app["access_key"]), ("bucket-owner-full-control", home.ready["access_key"])):
        other.put_object(Bucket=bucket, Key="k", Body=b"x", ACL=acl)
        assert s3.get_object_acl(Bucket=bucket, Key="k")["Owner"]["ID"] == owner


def test_policies_and_public_access_blocks_override_acls(s3, bucket, anonymous):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", ACL="public-read")
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{bucket}/*"}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [deny]}))
    with refused("AccessDenied"):
        anonymous.get_object(Bucket=bucket, Key="k")
    s3.delete_bucket_policy(Bucket=bucket)
    assert anonymous.get_object(Bucket=bucket, Key="k")["Body"].read() == b"x"
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration={"IgnorePublicAcls": True})
    with refused("AccessDenied"):
        anonymous.get_object(Bucket=bucket, Key="k")
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration={"BlockPublicAcls": True})
    assert anonymous.get_object(Bucket=bucket, Key="k")["Body"].read() == b"x"
    with refused("AccessDenied"):
        s3.put_object(Bucket=bucket, Key="k2", Body=b"x", ACL="public-read")


def test_bucket_with_acls_disabled_ignores_them(s3, bucket, anonymous):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", ACL="public-read")
    s3.delete_bucket_ownership_controls(Bucket=bucket)
    with refused("AccessDenied"):
        anonymous.get_object(Bucket=bucket, Key="k")
    with refused("AccessControlListNotSupported"):
        s3.put_object(Bucket=bucket, Key="k", Body=b"x", ACL="public-read")


def test_acls_can_be_enabled_by_default_for_new_buckets():
    home = Home()
    home.arguments += ["--object-ownership", "ObjectWriter"]
    with home.run():
        home.s3.create_bucket(Bucket="public", ACL="public-read")
        home.s3.put_object(Bucket="public", Key="k", Body=b"x", ACL="public-read")
        anonymous = home.client(signature_version=UNSIGNED)
        assert anonymous.list_objects_v2(Bucket="public")["KeyCount"] == 1
        assert anonymous.get_object(Bucket="public", Key="k")["Body"].read() == b"x"
        # ACLs survive a restart.
        assert home.stop() == 0
        home.run()
        assert home.client(signature_version=UNSIGNED).get_object(Bucket="public", Key="k")["Body"].read() == b"x"


def ownership(name):
    return {"Rules": [{"ObjectOwnership": name}]}


@pytest.mark.parametrize("mode", ["ObjectWriter", "BucketOwnerEnforced"])
@pytest.mark.parametrize("creator", ["client", "command line"])
def test_owner_has_one_id_everywhere(home, s3, creator, mode):
    target = {"Bucket": f"b-{uuid.uuid4().hex[:12]}"}
    if creator == "client":
        s3.create_bucket(**target)
    else:
        home.run_json("bucket", "create", target["Bucket"])
    s3.put_bucket_ownership_controls(**target, OwnershipControls=ownership(mode))
    identity = s3.list_buckets()["Owner"]
    own = [{"Grantee": identity | {"Type": "CanonicalUser"}, "Permission": "FULL_CONTROL"}]
    s3.put_bucket_acl(**target, AccessControlPolicy={"Owner": identity, "Grants": own})
    s3.put_object(**target, Key="k", GrantFullControl=f"id={identity['ID']}", ExpectedBucketOwner=identity["ID"])
    upload = s3.create_multipart_upload(**target, Key="k")["UploadId"]
    for entry in (
        s3.get_bucket_acl(**target),
        s3.get_object_acl(**target, Key="k"),
        s3.list_objects(**target)["Contents"][0],
        s3.list_object_versions(**target)["Versions"][0],
        s3.list_multipart_uploads(**target)["Uploads"][0],
        s3.list_parts(**target, Key="k", UploadId=upload),
    ):
        assert (entry["Owner"], entry.get("Initiator", identity), entry.get("Grants", own)) == (identity, identity, own)
    s3.put_bucket_ownership_controls(**target, OwnershipControls=ownership("BucketOwnerEnforced"))


def test_listings_show_the_writer(home, s3, bucket, other):
    writer, owner = other.list_buckets()["Owner"], s3.list_buckets()["Owner"]
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:PutObject", "Resource": f"arn:aws:s3:::{bucket}/*"}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": statement}))
    other.put_object(Bucket=bucket, Key="a", GrantFullControl=f"id={owner['ID']}")
    with refused("AccessDenied"):
        other.put_object(
            Bucket=bucket, Key="a", GrantFullControl=f"id={owner['ID']}", GrantRead=f"uri={ALL_USERS['URI']}"
        )
    s3.put_object(Bucket=bucket, Key="b")
    for entries in (
        s3.list_objects(Bucket=bucket)["Contents"],
        s3.list_objects_v2(Bucket=bucket, FetchOwner=True)["Contents"],
        s3.list_object_versions(Bucket=bucket)["Versions"],
    ):
        assert [entry["Owner"] for entry in entries] == [writer, owner]
    upload = other.create_multipart_upload(Bucket=bucket, Key="c")["UploadId"]
    for mode, expected in (("ObjectWriter", writer), ("BucketOwnerEnforced", owner)):
        s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=ownership(mode))
        parts = s3.list_parts(Bucket=bucket, Key="c", UploadId=upload)
        for entry in (parts, *s3.list_multipart_uploads(Bucket=bucket)["Uploads"]):
            assert (entry["Initiator"], entry["Owner"]) == (writer, expected)


def test_grants_are_sorted_and_block_bucket_owner_enforced(s3, bucket, app):
    account, group = f"id={app['access_key']}", f"uri={ALL_USERS['URI']}"
    s3.put_bucket_acl(Bucket=bucket, GrantFullControl=account, GrantRead=account, GrantReadACP=group, GrantWrite=group)
    grants = [
        (grant["Grantee"].get("DisplayName"), grant["Permission"])
        for grant in s3.get_bucket_acl(Bucket=bucket)["Grants"]
    ]
    assert grants == [
        (None, "WRITE"),
        (None, "READ_ACP"),
        (app["access_key"], "READ"),
        (app["access_key"], "FULL_CONTROL"),
    ]
    with refused("InvalidBucketAclWithObjectOwnership", 400):
        s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=ownership("BucketOwnerEnforced"))


def test_repeated_create_succeeds_only_with_the_same_acl(home, s3, bucket):
    s3.create_bucket(Bucket=bucket)
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    s3.create_bucket(Bucket=bucket, ACL="public-read", ObjectOwnership="ObjectWriter")
    for other_access in ({}, {"ACL": "private"}, {"ACL": "public-read", "ObjectOwnership": "BucketOwnerPreferred"}):
        with refused("BucketAlreadyOwnedByYou", 409):
            s3.create_bucket(Bucket=bucket, **other_access)
    s3.put_bucket_acl(Bucket=bucket, ACL="private")
    home.run_json("bucket", "public", bucket, "on")
    s3.create_bucket(Bucket=bucket)
    with refused("BucketAlreadyOwnedByYou", 409):
        s3.create_bucket(Bucket=bucket, ACL="private")
