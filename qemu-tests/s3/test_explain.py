"""`trousseau explain` agrees with what S3 does."""

import json

from botocore import UNSIGNED
from botocore.exceptions import ClientError

NAMES = ["reader", "stranger", "bound", "guest"]
CONDITIONS = [
    {}, {}, {"StringEquals": {"s3:ExistingObjectTag/kind": "open"}}, {"StringEquals": {"aws:username": "stranger"}},
    {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}},
]


def can_read(client, key):
    try:
        return client.get_object(Bucket="home", Key=key)["Body"].read() == b"x"
    except ClientError as error:
        assert error.response["Error"]["Code"] == "AccessDenied"
        return False


def statement(rng, **principal):
    condition = rng.choice(CONDITIONS)
    return principal | ({"Condition": condition} if condition else {}) | {
        "Effect": rng.choice(["Allow", "Allow", "Deny"]), "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::home/" + rng.choice(["*", "t*", "${aws:username}"]),
    }


def test_explanation_agrees_with_requests_under_random_rules(home, s3, rng, tmp_path):
    clients = {name: home.client(home.run_json("key", "create", name)) for name in NAMES}
    clients |= {"root": s3, "everybody": home.client(signature_version=UNSIGNED)}
    s3.create_bucket(Bucket="home", ObjectOwnership="ObjectWriter")
    objects = {"stranger": {}, "tagged": {"Tagging": "kind=open"}, "listed": {"ACL": "public-read"}}
    for key, more in objects.items():
        home.put(key, b"x", **more)
    for name in ("reader", "bound"):
        home.run_json("key", "allow", name, "--bucket", "home", "--read")
    principals, seen = ["*", "*", *({"AWS": f"arn:aws:iam:::user/{name}"} for name in NAMES)], set()
    for _ in range(50):
        rules = [statement(rng, Principal=rng.choice(principals)) for _ in range(3)]
        s3.put_bucket_policy(Bucket="home", Policy=json.dumps({"Version": "2012-10-17", "Statement": rules}))
        for name in ("bound", "guest"):
            (tmp_path / "policy").write_text(json.dumps({"Version": "2012-10-17", "Statement": statement(rng)}))
            home.run_json("key", "policy", name, "--file", tmp_path / "policy")
        block = {name: rng.random() < 0.3 for name in ("IgnorePublicAcls", "RestrictPublicBuckets")}
        s3.put_public_access_block(Bucket="home", PublicAccessBlockConfiguration=block)
        for key in objects:
            rows = {row["who"]: row for row in home.run_json("explain", f"home/{key}")}
            for name, client in clients.items():
                row = rows.get(name, rows["everybody"])
                seen.add(row["can_read"])
                if row["can_read"] == "sometimes":
                    assert "depending on aws:sourceip" in row["because"]
                else:
                    assert can_read(client, key) == (row["can_read"] == "yes"), (name, key, row, rules, block)
    assert seen == {"yes", "no", "sometimes"}
