"""Webhooks get exactly the events that a bucket's rules select, in order and at least once, even if
processes are down or killed."""

import base64
import json
import threading
from contextlib import ExitStack
from datetime import UTC, datetime

import pytest

from home import Home, wait_until
from samples import PART_MIN, bytes_of
from webhook import HANG, Receiver, notification_to

CREATED, REMOVED = "s3:ObjectCreated:*", "s3:ObjectRemoved:*"
DELIVERY_TIMEOUT = 120
"""Seconds; the pause after a failure grows up to one minute."""
PASSWORD = "open sésame"


@pytest.fixture(scope="module")
def hooks():
    """Three webhooks by name."""
    with ExitStack() as stack:
        yield {
            name: stack.enter_context(receiver)
            for name, receiver in {
                "one": Receiver(),
                "two": Receiver(path="/x/y?a=b%20c", user="aladdin:open%20s%C3%A9same"),
                "three": Receiver(),
            }.items()
        }


@pytest.fixture(scope="module")
def home(hooks):
    webhooks = [f"{name}={hook.url}" for name, hook in hooks.items()]
    with Home.start(webhooks=webhooks) as home, home.without_restarts():
        yield home


@pytest.fixture
def notify(s3):
    """Enables event notifications of a bucket."""
    def notify(bucket, webhook, *events, **kwargs):
        s3.put_bucket_notification_configuration(
            Bucket=bucket, NotificationConfiguration=notification_to(webhook, *events, **kwargs)
        )

    return notify


def by_key(events):
    """Key → its events, in order."""
    keys = {}
    for event in events:
        keys.setdefault(event.key, []).append((event.name, event.version, event.etag))
    return keys


def wait_until_delivered(hook, bucket, expected):
    """Waits for the expected number of events, and compares all of them."""
    count = sum(map(len, expected.values()))
    wait_until(lambda: len(hook.events(bucket)) >= count, DELIVERY_TIMEOUT, f"{count} events are delivered")
    assert by_key(hook.events(bucket)) == expected
    numbers = [event.object["sequencer"] for event in hook.events(bucket)]
    assert numbers == sorted(set(numbers)), "the events arrive in order, without duplicates"


def multipart(s3, bucket, key):
    upload = {"Bucket": bucket, "Key": key, "UploadId": s3.create_multipart_upload(Bucket=bucket, Key=key)["UploadId"]}
    parts = [
        {"PartNumber": number, "ETag": s3.upload_part(**upload, PartNumber=number, Body=bytes_of(size))["ETag"]}
        for number, size in ((1, PART_MIN), (2, 10))
    ]
    return s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})


def test_exactly_the_matching_events_are_delivered(hooks, s3, bucket, notify):
    notify(bucket, "one", CREATED, REMOVED, prefix="in/", suffix=".jpg")
    put = s3.put_object(Bucket=bucket, Key="in/a.jpg", Body=b"a")["ETag"].strip('"')
    for key in ("in/b.txt", "out/a.jpg", "in.jpg"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    large = s3.put_object(Bucket=bucket, Key="in/large.jpg", Body=bytes_of(300_000))["ETag"].strip('"')
    s3.copy_object(Bucket=bucket, Key="in/copy.jpg", CopySource=f"{bucket}/in.jpg")
    copied = s3.head_object(Bucket=bucket, Key="in/copy.jpg")["ETag"].strip('"')
    parts = multipart(s3, bucket, "in/parts.jpg")["ETag"].strip('"')
    s3.delete_object(Bucket=bucket, Key="in/a.jpg")
    s3.delete_object(Bucket=bucket, Key="in/a.jpg")
    s3.delete_object(Bucket=bucket, Key="in/b.txt")
    s3.delete_objects(
        Bucket=bucket,
        Delete={"Objects": [{"Key": key} for key in ("in/copy.jpg", "in/parts.jpg", "in/none.jpg", "in.jpg")]},
    )
    again = s3.put_object(Bucket=bucket, Key="in/a.jpg", Body=b"again")["ETag"].strip('"')
    wait_until_delivered(
        hooks["one"],
        bucket,
        {
            "in/a.jpg": [
                ("ObjectCreated:Put", None, put),
                ("ObjectRemoved:Delete", None, None),
                ("ObjectCreated:Put", None, again),
            ],
            "in/large.jpg": [("ObjectCreated:Put", None, large)],
            "in/copy.jpg": [("ObjectCreated:Copy", None, copied), ("ObjectRemoved:Delete", None, None)],
            "in/parts.jpg": [
                ("ObjectCreated:CompleteMultipartUpload", None, parts),
                ("ObjectRemoved:Delete", None, None),
            ],
        },
    )
    sizes = {event.key: event.object["size"] for event in hooks["one"].events(bucket) if "Created" in event.name}
    assert sizes == {"in/a.jpg": 5, "in/large.jpg": 300_000, "in/copy.jpg": 1, "in/parts.jpg": PART_MIN + 10}


def test_events_contain_version_ids(hooks, s3, bucket, notify):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    notify(bucket, "one", CREATED, REMOVED)
    first, second = (s3.put_object(Bucket=bucket, Key="k", Body=body) for body in (b"1", b"2"))
    marker = s3.delete_object(Bucket=bucket, Key="k")["VersionId"]
    s3.delete_object(Bucket=bucket, Key="k", VersionId=first["VersionId"])
    s3.delete_object(Bucket=bucket, Key="k", VersionId=marker)
    wait_until_delivered(hooks["one"], bucket, {"k": [
        ("ObjectCreated:Put", first["VersionId"], first["ETag"].strip('"')),
        ("ObjectCreated:Put", second["VersionId"], second["ETag"].strip('"')),
        ("ObjectRemoved:DeleteMarkerCreated", marker, None),
        ("ObjectRemoved:Delete", first["VersionId"], None),
        ("ObjectRemoved:Delete", marker, None),
    ]})


def test_message_has_the_format_of_other_s3_stores(home, hooks, s3, bucket, notify):
    notify(bucket, "one", "s3:ObjectCreated:Put", id="a rule")
    key = "red flower+ü/(1) & 2.jpg"
    before = datetime.now(UTC)
    s3.put_object(Bucket=bucket, Key=key, Body=b"petals")
    (event,) = wait_until(lambda: hooks["one"].events(bucket), DELIVERY_TIMEOUT, "the event is delivered")
    assert event.message["EventName"] == "s3:ObjectCreated:Put"
    assert event.message["Key"] == f"{bucket}/{key}"
    assert event.key == key and event.object["key"] == "red+flower%2B%C3%BC/%281%29+%26+2.jpg"
    record = event.record
    assert (record["eventVersion"], record["eventSource"], record["awsRegion"]) == (
        "2.1",
        "aws:s3",
        home.ready["region"],
    )
    at = datetime.strptime(record["eventTime"], "%Y-%m-%dT%H:%M:%S.%fZ").replace(tzinfo=UTC)
    assert abs((at - before).total_seconds()) < 60
    assert record["s3"]["configurationId"] == "a rule"
    assert record["s3"]["bucket"]["arn"] == f"arn:aws:s3:::{bucket}"
    assert record["userIdentity"] == {"principalId": ""} and record["requestParameters"] == {"sourceIPAddress": ""}


def test_request_follows_the_url_and_password_stays_secret(home, hooks, s3, bucket, notify):
    notify(bucket, "two", CREATED)
    s3.put_object(Bucket=bucket, Key="k", Body=b"")
    (event,) = wait_until(lambda: hooks["two"].events(bucket), DELIVERY_TIMEOUT, "the event is delivered")
    secret = base64.b64encode(f"aladdin:{PASSWORD}".encode()).decode()
    assert event.path == "/x/y?a=b%20c"
    assert event.headers["authorization"] == f"Basic {secret}"
    assert event.headers["host"] == f"127.0.0.1:{hooks['two'].port}"
    assert event.headers["content-type"] == "application/json"
    assert event.headers["user-agent"].startswith("trousseau/")
    shown = [json.dumps(home.run_json(command)) for command in ("status", "caps", "services", "fds", "logs", "metrics")]
    for text in (*shown, home.log()):
        assert not any(part in text for part in (secret, "aladdin", "same", "/x/y"))


def test_each_rule_uses_its_own_webhook(hooks, s3, bucket, notify):
    rules = [notification_to(name, CREATED, prefix=f"{name}/", id=name)["QueueConfigurations"][0] for name in hooks]
    s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration={"QueueConfigurations": rules})
    for name in (*hooks, "none"):
        for number in range(5):
            s3.put_object(Bucket=bucket, Key=f"{name}/{number}", Body=b"")
    for name, hook in hooks.items():
        wait_until(lambda: len(hook.events(bucket)) >= 5, DELIVERY_TIMEOUT, f"{name} gets its events")
        assert [(event.key, event.record["s3"]["configurationId"]) for event in hook.events(bucket)] == [
            (f"{name}/{number}", name) for number in range(5)
        ]


def test_webhook_gets_missed_events_in_order(home, hooks, s3, bucket, notify):
    hook = hooks["one"]
    notify(bucket, "one", CREATED)
    s3.put_object(Bucket=bucket, Key="before", Body=b"")
    wait_until(lambda: hook.events(bucket), DELIVERY_TIMEOUT, "the first event is delivered")
    hook.stop()
    log = len(home.log())
    keys = [f"{number:03}" for number in range(150)]
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key, Body=b"")
    wait_until(
        lambda: "webhook one: no connection: Connection refused" in home.log()[log:],
        DELIVERY_TIMEOUT,
        "the log reports the failure",
    )
    hook.start()
    wait_until(lambda: len(hook.events(bucket)) > len(keys), DELIVERY_TIMEOUT, "all events are delivered")
    assert [event.key for event in hook.events(bucket)] == ["before", *keys]
    wait_until(
        lambda: "webhook one: accepts events again" in home.log()[log:], 10, "the log reports the recovery"
    )


def test_failing_webhook_blocks_neither_s3_nor_others(home, hooks, s3, bucket, notify):
    bad, good, other = hooks["one"], hooks["two"], f"{bucket}-good"
    s3.create_bucket(Bucket=other)
    notify(bucket, "one", CREATED)
    notify(other, "two", CREATED)
    expected = []
    for status in (500, HANG):
        bad.response_status = status
        request_count = bad.request_count
        for number in range(20):
            expected.append(f"{status}/{number}")
            for name in (bucket, other):
                s3.put_object(Bucket=name, Key=expected[-1], Body=b"")
        wait_until(lambda: bad.request_count > request_count, DELIVERY_TIMEOUT, "it gets a request")
        wait_until(
            lambda: len(good.events(other)) >= len(expected), DELIVERY_TIMEOUT, "the other webhook gets its events"
        )
        assert bad.events(bucket) == []
    assert [event.key for event in good.events(other)] == expected
    bad.release(200)
    wait_until(lambda: len(bad.events(bucket)) >= len(expected), DELIVERY_TIMEOUT, "it eventually gets its events")
    # The hanging request eventually succeeds, but perhaps after its timeout: then the event comes
    # twice.
    assert list(dict.fromkeys(event.key for event in bad.events(bucket))) == expected


def test_notifier_connects_only_to_configured_webhooks(home, hooks, s3, bucket, notify):
    notify(bucket, "one", CREATED)
    s3.put_object(Bucket=bucket, Key="k", Body=b"")
    wait_until(lambda: hooks["one"].events(bucket), DELIVERY_TIMEOUT, "the event is delivered")
    caps = {process["name"]: process for process in home.run_json("caps")}
    assert {name for name, process in caps.items() if process["alarm"]} == set()
    assert caps["notifier"]["declared"] == ["bus:bus", "webhook:outside"]
    assert set(caps["notifier"]["outside"]) == {f"{name}=127.0.0.1:{hook.port}" for name, hook in hooks.items()}
    assert all(not process["outside"] for name, process in caps.items() if name != "notifier")
    assert "webhook:outside" in home.trousseau("caps").stdout


def test_kills_lose_no_event():
    with Receiver() as hook, Home.start(webhooks=[f"hook={hook.url}"]) as home:
        home.put("first", bucket="events")
        home.s3.put_bucket_notification_configuration(
            Bucket="events", NotificationConfiguration=notification_to("hook", CREATED)
        )
        keys, stopped = [], threading.Event()

        def write():
            number = 0
            while not stopped.is_set():
                key = f"{number:05}"
                try:
                    home.put(key, bucket="events")
                    keys.append(key)
                    number += 1
                except Exception:  # after any client error, the same key is written again
                    stopped.wait(0.05)

        writer = threading.Thread(target=write)
        writer.start()
        try:
            for name in ("notifier", "metadata", "notifier", "bus", "metadata", "orchestrator"):
                seen = len(keys)
                wait_until(lambda: len(keys) > seen + 50, 120, f"objects are put before {name} is killed")
                home.kill(name)
            seen = len(keys)
            wait_until(lambda: len(keys) > seen + 50, 120, "objects are put afterwards")
        finally:
            stopped.set()
            writer.join()

        def delivered():
            return {event.key for event in hook.events("events")}

        wait_until(lambda: delivered() >= set(keys), DELIVERY_TIMEOUT, "every acknowledged object has its event")
        # A put without a response may have happened, and then its event is delivered. There are no
        # other events.
        assert delivered() - set(keys) <= {f"{len(keys):05}"}
        first = {}
        for event in hook.events("events"):
            first.setdefault(event.object["sequencer"], event.key)
        assert list(first) == sorted(first), "repeated events are older, and new ones come in order"
        assert list(first.values()) == sorted(first.values())
        assert home.log().count("notifier ended: crash SIGKILL") == 2
        home.restart_service("notifier")
        home.put("last", bucket="events")
        wait_until(
            lambda: hook.events("events")[-1].key == "last", DELIVERY_TIMEOUT, "an event after a restart is delivered"
        )
        assert home.stop() == 0 and "filter violation" not in home.log()


def test_notifier_does_not_run_without_webhooks(own_home):
    assert "notifier" not in own_home.services()
    assert own_home.run_json("status")["ready"]


@pytest.mark.parametrize(
    "webhook, message",
    [
        ("hook=ftp://127.0.0.1/", "no other scheme is supported"),
        ("mail=smtps://127.0.0.1/me@example.org", "receives only alerts"),
        ("a b=http://127.0.0.1/", "is not a valid webhook name"),
        ("=http://127.0.0.1/", "is not a valid webhook name"),
        ("http://127.0.0.1/", "expected NAME=URL"),
        ("hook=http://user:sesame@127.0.0.1:0/", "from 1 to 65535"),
    ],
)
def test_invalid_webhook_url_is_refused_with_a_reason(webhook, message):
    with Home() as home:
        result = home.trousseau("up", "--webhook", webhook)
        assert result.returncode == 2 and message in result.stderr.splitlines()[0], result.stderr
        assert "sesame" not in result.stderr
