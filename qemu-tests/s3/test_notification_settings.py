"""Event notification settings, with boto3: a stored configuration is returned, an invalid one is
refused, and deleting a bucket deletes its configuration."""

import pytest

from home import Home
from samples import refused


@pytest.fixture(scope="module")
def home():
    """A node with two webhooks. Nothing listens there: these tests cover only the configuration."""
    webhooks = [f"{name}=http://127.0.0.1:4199/{name}" for name in ("hook", "other.hook")]
    with Home.start(webhooks=webhooks) as home:
        yield home


def rule(kind, webhook, *events, **kwargs):
    service = {"Queue": "sqs", "Topic": "sns", "LambdaFunction": "lambda"}[kind]
    return {f"{kind}Arn": f"arn:trousseau:{service}::{webhook}:webhook", "Events": list(events), **kwargs}


def keys(**filters):
    return {"Filter": {"Key": {"FilterRules": [{"Name": name, "Value": value} for name, value in filters.items()]}}}


def put(s3, bucket, skip=None, **configurations):
    more = {} if skip is None else {"SkipDestinationValidation": skip}
    s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration=configurations, **more)


def get_configuration(s3, bucket):
    response = s3.get_bucket_notification_configuration(Bucket=bucket)
    return {name: value for name, value in response.items() if name != "ResponseMetadata"}


CREATED = "s3:ObjectCreated:*"


def test_notification_configuration_is_returned_unchanged(s3, bucket):
    assert get_configuration(s3, bucket) == {}
    configuration = {
        "QueueConfigurations": [
            rule(
                "Queue",
                "hook",
                CREATED,
                "s3:ObjectRemoved:Delete",
                Id="images & more",
                **keys(Prefix="img/ü <", Suffix=".jpg"),
            ),
            rule("Queue", "other.hook", CREATED, Id="texts", **keys(Suffix=".txt")),
        ],
        "TopicConfigurations": [rule("Topic", "hook", "s3:ObjectRemoved:DeleteMarkerCreated", Id="t")],
        "LambdaFunctionConfigurations": [rule("LambdaFunction", "hook", "s3:LifecycleExpiration:*", Id="l")],
    }
    put(s3, bucket, **configuration)
    assert get_configuration(s3, bucket) == configuration
    unnamed = rule("Queue", "hook", "s3:ObjectCreated:Put")
    put(s3, bucket, QueueConfigurations=[unnamed])
    (only,) = get_configuration(s3, bucket)["QueueConfigurations"]
    assert only.pop("Id") and only == unnamed
    put(s3, bucket)
    assert get_configuration(s3, bucket) == {}


REFUSED = {
    "unknown event": [rule("Queue", "hook", "s3:Replication:*")],
    "duplicate ID": [rule("Queue", "hook", CREATED, Id="x", **keys(Prefix=name)) for name in "ab"],
    "overlapping rules": [
        rule("Queue", "hook", CREATED),
        rule("Queue", "other.hook", "s3:ObjectCreated:Put", **keys(Prefix="a")),
    ],
    "two prefixes": [
        rule("Queue", "hook", CREATED, Filter={"Key": {"FilterRules": [{"Name": "prefix", "Value": "a"}] * 2}})
    ],
    "not registered": [rule("Queue", "unknown", CREATED)],
    "foreign ARN": [{"QueueArn": "arn:aws:sqs:us-east-1:1:queue", "Events": [CREATED]}],
}


@pytest.mark.parametrize("case", REFUSED)
def test_invalid_configuration_is_refused_and_changes_nothing(s3, bucket, case):
    before = rule("Queue", "hook", CREATED, Id="before")
    put(s3, bucket, QueueConfigurations=[before])
    with refused("InvalidArgument", 400):
        put(s3, bucket, QueueConfigurations=REFUSED[case])
    assert get_configuration(s3, bucket) == {"QueueConfigurations": [before]}


def test_validation_of_destinations_can_be_skipped(s3, bucket):
    later = [rule("Queue", "unknown", CREATED, Id="later")]
    with refused("InvalidArgument", 400):
        put(s3, bucket, skip=False, QueueConfigurations=later)
    put(s3, bucket, skip=True, QueueConfigurations=later)
    assert get_configuration(s3, bucket) == {"QueueConfigurations": later}
    with refused("InvalidArgument", 400):
        put(s3, bucket, skip=True, QueueConfigurations=REFUSED["foreign ARN"])


def test_event_bridge_is_not_implemented(s3, bucket):
    with refused("NotImplemented", 501):
        put(s3, bucket, EventBridgeConfiguration={})


def test_configuration_is_deleted_with_its_bucket(s3, bucket):
    put(s3, bucket, QueueConfigurations=[rule("Queue", "hook", CREATED)])
    s3.delete_bucket(Bucket=bucket)
    with refused("NoSuchBucket", 404):
        get_configuration(s3, bucket)
    s3.create_bucket(Bucket=bucket)
    assert get_configuration(s3, bucket) == {}


def test_configuration_needs_ownership_or_a_policy(home, s3, bucket):
    key = home.run_json("key", "create", f"guest-{bucket}")
    guest = home.client(key)
    with refused("AccessDenied", 403):
        get_configuration(guest, bucket)
    home.run_json("key", "allow", key["access_key"], "--bucket", bucket, "--read", "--write")
    assert get_configuration(guest, bucket) == {}
    with refused("AccessDenied", 403):
        put(guest, bucket)
    policy = (
        '{"Statement": [{"Effect": "Allow", "Principal": "*", "Action": "s3:PutBucketNotification", '
        f'"Resource": "arn:aws:s3:::{bucket}"}}]}}'
    )
    s3.put_bucket_policy(Bucket=bucket, Policy=policy)
    put(guest, bucket, QueueConfigurations=[rule("Queue", "hook", CREATED)])
    assert len(get_configuration(guest, bucket)["QueueConfigurations"]) == 1


def test_configuration_survives_a_restart_without_the_webhook(home, s3, bucket):
    put(s3, bucket, QueueConfigurations=[rule("Queue", "hook", CREATED, Id="kept")])
    before = get_configuration(s3, bucket)
    assert home.stop() == 0
    arguments, home.arguments = home.arguments, []
    home.run()
    try:
        assert get_configuration(home.s3, bucket) == before
        with refused("InvalidArgument", 400):
            put(home.s3, bucket, QueueConfigurations=before["QueueConfigurations"])
    finally:
        assert home.stop() == 0
        home.arguments = arguments
        home.run()
