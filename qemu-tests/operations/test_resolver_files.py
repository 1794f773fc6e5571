"""A node follows the host's /etc/resolv.conf and /etc/hosts."""

from home import Home, wait_until
from internet import SERVERS, Internet
from outside import DOMAIN
from webhook import Receiver, notification_to


def test_changes_of_resolv_conf_and_hosts_apply_without_a_restart(tmp_path):
    resolv_conf, hosts = tmp_path / "resolv.conf", tmp_path / "hosts"
    resolv_conf.write_text("nameserver 127.0.0.9\n")
    hosts.write_text("127.0.0.1 nas first\n")
    script = f'mount --bind {resolv_conf} /etc/resolv.conf && mount --bind {hosts} /etc/hosts && exec "$@"'
    names = {"first": "first", "dns": f"hook.{DOMAIN}", "later": "later"}
    with Internet() as internet, internet.entered(), Receiver() as hook:
        internet.set_records("hook", "127.0.0.1")
        webhooks = [f"{name}=http://{host}:{hook.port}/" for name, host in names.items()]
        with Home.start(inside=["unshare", "--mount", "sh", "-c", script, "sh"], webhooks=webhooks) as home:

            def assert_delivery(name):
                home.put("before", bucket=name)
                home.s3.put_bucket_notification_configuration(
                    Bucket=name, NotificationConfiguration=notification_to(name, "s3:ObjectCreated:*")
                )
                home.put("key", bucket=name)
                wait_until(lambda: hook.events(name), 60, home.log)

            store = home.pid("metadata")
            assert_delivery("first")
            resolv_conf.write_text(f"nameserver {SERVERS}\n")
            hosts.write_text("127.0.0.1 later\n")
            assert_delivery("dns")
            assert_delivery("later")
            assert home.pid("metadata") == store
