"""Clients of STS, and of S3 with temporary credentials. `credentials` are the `Credentials` of an
STS response."""

import json

import boto3
from botocore.config import Config

ROLE = "arn:aws:iam::000000000000:role/any"


def permanent(key):
    """The output of `key create --json` as credentials."""
    return {"AccessKeyId": key["access_key"], "SecretAccessKey": key["secret_key"]}


def client(home, service, credentials, **config):
    """A boto3 client with default settings, but without retries."""
    return boto3.client(
        service, endpoint_url=home.url, region_name=home.ready["region"],
        config=Config(retries={"total_max_attempts": 1}, **config), aws_access_key_id=credentials["AccessKeyId"],
        aws_secret_access_key=credentials["SecretAccessKey"], aws_session_token=credentials.get("SessionToken"),
    )


def allow(action, resource, effect="Allow", **more):
    """A statement about `s3:ACTION`."""
    return {"Effect": effect, "Action": f"s3:{action}", "Resource": f"arn:aws:s3:::{resource}", **more}


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements}, indent=2)


def assume_role(home, credentials, *statements, **more):
    """Temporary credentials, with a session policy if there are statements."""
    if statements:
        more["Policy"] = policy(*statements)
    return client(home, "sts", credentials).assume_role(RoleArn=ROLE, RoleSessionName="job", **more)["Credentials"]


def variables(credentials):
    """The environment variables of temporary credentials."""
    return {
        "AWS_ACCESS_KEY_ID": credentials["AccessKeyId"],
        "AWS_SECRET_ACCESS_KEY": credentials["SecretAccessKey"],
        "AWS_SESSION_TOKEN": credentials["SessionToken"],
    }
