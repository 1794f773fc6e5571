"""Webhooks in a cluster receive the events of all nodes. Webhooks and mail addresses get one alert
for each problem, with a remedy that works, and one when it is resolved. The receivers have host
names and certificates."""

import re
import time

import pytest

from cluster import Cluster
from home import Home, wait_until
from outside import MailRelay, Outside
from webhook import Receiver, notification_to

ALERT_TIMEOUT = 150
"""Seconds. A finding must last for 30 s before it is reported."""


@pytest.fixture(scope="module")
def outside():
    with Outside() as outside:
        yield outside


@pytest.fixture(scope="module")
def hooks(outside):
    with (
        Receiver(tls=outside.tls(), host="phone.example.test") as phone,
        Receiver(tls=outside.tls("127.0.0.1")) as orders,
    ):
        yield phone, orders


@pytest.fixture(scope="module")
def mail(outside):
    with MailRelay(outside) as relay:
        yield relay


@pytest.fixture(scope="module")
def relays(outside):
    """One relay with STARTTLS, and one without TLS."""
    with MailRelay(outside, tls="starttls") as starttls, MailRelay(outside, tls=None) as plain:
        yield {"starttls": starttls, "plain": plain}


@pytest.fixture(scope="module")
def discord(outside):
    with Receiver("/api/webhooks/223704706495545344/token", tls=outside.tls(), host="chat.example.test") as discord:
        yield discord


@pytest.fixture(scope="module")
def cluster(outside, hooks, mail, relays, discord):
    """Every node is configured with the alert receivers; only the last one has the event
    webhook."""
    phone, orders = hooks
    with Cluster() as cluster:
        for number in range(3):
            receivers = [f"phone={phone.url}", f"mail={mail.url}/me@example.test,you@example.test"]
            receivers += [f"{name}={relay.url}/me@example.test" for name, relay in relays.items()]
            receivers += [f"discord={discord.url}"]
            cluster.add(
                zone=f"z{number}",
                webhook=receivers + [f"orders={orders.url}"] * (number == 2),
                alert=["phone", "mail", "discord", *relays],
                nameserver=outside.nameserver,
                authorities=outside.authorities,
            )
        cluster.apply_layout(3)
        yield cluster


def test_one_nodes_webhook_receives_events_from_all_nodes(cluster, hooks):
    _, orders = hooks
    buckets = [f"events-{number}" for number in range(4)]  # in different shards
    wait_until(lambda: accepts_webhook(cluster[0], "events-0"), 60, "the first node accepts the last node's webhook")
    for bucket in buckets[1:]:
        assert accepts_webhook(cluster[0], bucket)
    for number, bucket in enumerate(buckets):
        cluster[number % 3].put("new", b"x", bucket=bucket)
    wait_until(lambda: all(orders.events(bucket) for bucket in buckets), 60, "all events are delivered")
    time.sleep(3)
    assert [len(orders.events(bucket)) for bucket in buckets] == [1] * len(buckets)


def accepts_webhook(home, bucket):
    """Configures a bucket to send its events to the webhook; False if the node refuses."""
    home.s3.create_bucket(Bucket=bucket)
    rules = notification_to("orders", "s3:ObjectCreated:*")
    try:
        home.s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration=rules)
    except home.s3.exceptions.ClientError as refusal:
        assert refusal.response["Error"]["Code"] == "InvalidArgument"
        return False
    return True


def has_refused_clear_text(cluster):
    return any("webhook plain: mail relay: it does not offer STARTTLS" in home.log() for home in cluster)


def test_loss_and_return_of_a_node_each_raise_one_alert(cluster, hooks, mail, relays, discord, report):
    """The node returns after a blackout, so no process remembers the first alert."""
    phone, _ = hooks
    assert phone.alerts == [], "nothing is wrong yet"
    start = time.monotonic()
    cluster[1].kill_tree()
    wait_until(lambda: phone.alerts, ALERT_TIMEOUT, "the loss is reported")
    report(f"reported {time.monotonic() - start:.0f} s after the loss")
    (alert,) = phone.alerts
    (finding,) = [item for item in alert["new"] if "n1 in zone z1 does not answer" in item["what"]]
    assert finding["do"].startswith("Start it again") and finding["do"] in alert["text"]
    assert alert["new"][0]["what"] in alert["text"].splitlines()[0]
    assert not alert["safe"] and alert["over"] == []

    wait_until(lambda: mail.mails and relays["starttls"].mails and discord.alerts, ALERT_TIMEOUT, "all are alerted")
    wait_until(lambda: has_refused_clear_text(cluster), ALERT_TIMEOUT, "the last sender has tried")
    time.sleep(3)  # A sender records an alert after the receiver's response.
    for number in (0, 2):
        cluster[number].kill_tree()
    start = time.monotonic()
    cluster[0].run(await_ready=False)
    for number in (1, 2):
        cluster.restart(number)
    wait_until(lambda: len(phone.alerts) > 1, ALERT_TIMEOUT, "the return is reported")
    report(f"reported {time.monotonic() - start:.0f} s after the return")
    _, alert = phone.alerts
    assert alert["safe"] and alert["new"] == []
    assert any(re.search("n1 .* does not answer", what) for what in alert["over"])


def test_alerts_are_sent_by_mail(mail):
    wait_until(lambda: len(mail.mails) > 1, ALERT_TIMEOUT, "both alerts are mailed")
    for sender, recipients, message in mail.mails:
        assert (sender, recipients) == (mail.USER, ["me@example.test", "you@example.test"])
        assert re.fullmatch(r"<\w+@example\.test>", message["Message-ID"]) and message["Date"].datetime
        assert (message["MIME-Version"], message["Auto-Submitted"]) == ("1.0", "auto-generated")
        headline = message.get_content().splitlines()[0].partition(" sees it: ")[2]
        assert re.match(rf"Trousseau, n\d: {re.escape(headline[:100])}", message["Subject"])
    assert ": All clear. Resolved: " in mail.mails[1][2]["Subject"]
    loss, recovery = (message.get_content() for _, _, message in mail.mails)
    assert "n1 in zone z1 does not answer" in loss and "-> Start it again" in loss
    assert re.search("Resolved: n1 .* does not answer", recovery)


def test_mail_uses_starttls_and_never_clear_text(cluster, relays):
    starttls, plain = relays.values()
    wait_until(lambda: starttls.mails, ALERT_TIMEOUT, "the alert is mailed")
    assert "n1 in zone z1 does not answer" in starttls.mails[0][2].get_content()
    assert has_refused_clear_text(cluster)
    assert (plain.logins, plain.mails) == (0, [])


def test_discord_gets_its_own_format(discord):
    wait_until(lambda: discord.alerts, ALERT_TIMEOUT, "the alert is posted")
    alert = discord.alerts[0]
    assert "n1 in zone z1 does not answer" in alert["content"] and len(alert["content"]) <= 2000
    assert alert["allowed_mentions"] == {"parse": []}


def test_unknown_host_and_invalid_certificate_are_logged(outside):
    """The events stay queued."""
    with (
        Receiver(tls=outside.tls("other.example.test"), host="hook.example.test") as impostor,
        Home.start(
            webhooks=[f"imposter={impostor.url}", "missing=https://hook.example.invalid/"], options=outside.options
        ) as home,
    ):
        for hook, reason in (("imposter", "its certificate is invalid: .*name"), ("missing", "has no address")):
            home.s3.create_bucket(Bucket=hook)
            rules = notification_to(hook, "s3:ObjectCreated:*")
            home.s3.put_bucket_notification_configuration(Bucket=hook, NotificationConfiguration=rules)
            home.put("new", b"x", bucket=hook)
            expected = re.compile(f"webhook {hook}: .*{reason}")
            wait_until(lambda: expected.search(home.log()), 60, f"the log says: {reason}")
        assert impostor.request_count == 0
        assert not home.alarms()
