"""`--login` and `--ldap` as rights of applications: docs/operations/single-sign-on.md."""

import json
import subprocess
from urllib.parse import urlencode

import pytest

from guests import image
from home import wait_until
from ports import free_port
from single_sign_on import LoginCluster

SERVER = '[ -z "$CRASH" ] || exit 1; echo $OIDC_CLIENT_SECRET >/srv/index.html; exec busybox httpd -f -p 8080 -h /srv'
COMPOSE = """services:
  web: {image: "box:1", environment: {COPY: "${OIDC_CLIENT_SECRET:?}", LDAP_PORT: "1", CRASH: "${CRASH:-}"}}
"""
NOW = "--yes", "--watch", "0"


@pytest.fixture(scope="module")
def box(tmp_path_factory):
    path = tmp_path_factory.mktemp("image") / "box.tar"
    image(path, SERVER, name="box:1", Env=["OIDC_CLIENT_ID=image"])
    return path


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with LoginCluster.start(tmp_path_factory.mktemp("cluster")) as cluster:
        add_users(cluster[0])
        yield cluster
        assert "filter violation" not in cluster[0].log()


def add_users(node):
    for user, group in ("ana", "staff"), ("ben", "board"):
        node.run_json("user", "invite", user)
        node.run_json("user", "group", "create", group)
        node.run_json("user", "group", "add", group, user)


def run(node, *words, fails=False):
    result = node.trousseau(*words, within=180)
    assert (result.returncode != 0) == fails, result.stdout + result.stderr
    return result.stdout + result.stderr


def install(node, name, *options, fails=False):
    return run(node, "app", "install", *options, "--name", name, "--site", name, *NOW, fails=fails)


def variables(node, name):
    lines = run(node, "app", "exec", name, "--", "busybox", "env").splitlines()
    return dict(line.split("=", 1) for line in lines if "=" in line)


def secret_of(node, name):
    return variables(node, name)["OIDC_CLIENT_SECRET"]


def accepts(cluster, name, secret):
    body = urlencode({"client_id": name, "client_secret": secret, "token": "none"})
    form = {"Content-Type": "application/x-www-form-urlencoded"}
    return {200: True, 401: False}[cluster.request(f"{cluster.issuer}/oidc/introspect", body, form).status]


def admitted(node, name):
    return [one for one in ("ana", "ben") if name in [row["name"] for row in node.run_json("user", "app", "list", one)]]


def test_unusable_options_are_refused(cluster, box):
    site = "--site bad --login staff"
    for options, expected in {
        "--site bad --login staff,nobody": "there is no group nobody",
        "--ldap nobody --dry-run": "there is no group nobody",
        "--site bad --login staff,": "expected names of groups",
        "--ldap " + ",".join("abcdefghijklmnopq"): "at most 16",
        "--login staff": "--login needs --site",
        "--site bad --require-login": "--require-login needs --login",
        "--login-public": "--login-public needs --login",
        f"{site} --login-exempt /api": "--login-exempt needs --require-login",
        f"{site} --require-login --login-exempt /": "expected a path",
        f"{site} --login-redirect http://example.org/": "an https URI",
        f"{site} --require-login --listen 127.0.0.1:{free_port()}": "would bypass --require-login",
    }.items():
        assert expected in run(cluster[0], "app", "install", box, "--name", "bad", *options.split(), *NOW, fails=True)
    assert admitted(cluster[0], "bad") == []


def test_secret_outlives_updates_but_not_the_application(cluster, box, tmp_path):
    node, compose = cluster[0], tmp_path / "compose.yaml"
    compose.write_text(COMPOSE)
    report = install(node, "wiki", compose, box, "--login", "staff", "--ldap", "staff")
    assert "email addresses: staff" in report and "has no effect" not in report
    found = variables(node, "wiki")
    secret = found["OIDC_CLIENT_SECRET"]
    expected = {"COPY": secret, "LDAP_BIND_PASSWORD": secret, "LDAP_PORT": "1", "OIDC_CLIENT_ID": "wiki"}
    expected |= {"OIDC_ISSUER": cluster.issuer, "OIDC_REDIRECT_URI": cluster.url("wiki") + "/oauth2/callback"}
    assert {name: found[name] for name in expected} == expected
    assert {"name": "wiki", "url": cluster.url("wiki")} in node.run_json("user", "app", "list", "ana")
    assert secret not in report + run(node, "app", "show", "wiki", "--json") + run(node, "logs", "--audit")
    assert "up to date" in run(node, "app", "update", "wiki", *NOW)

    run(node, "app", "set", "wiki", "--login=board", "--ldap=board", "--env=CRASH=1", "--wait=2", *NOW, fails=True)
    assert admitted(node, "wiki") == ["ana"]
    run(node, "app", "set", "wiki", "--login=board", "--ldap=board", *NOW)
    assert admitted(node, "wiki") == ["ben"] and accepts(cluster, "wiki", secret)
    assert "app withdraw wiki --login board" in run(node, "user", "group", "delete", "board", fails=True)
    run(node, "app", "withdraw", "wiki", "--ldap")
    run(node, "app", "rollback", "wiki", *NOW)
    assert admitted(node, "wiki") == ["ana"] and accepts(cluster, "wiki", secret)
    assert "LDAP_URL" not in variables(node, "wiki")

    run(node, "app", "uninstall", "wiki")
    assert admitted(node, "wiki") == [] and not accepts(cluster, "wiki", secret)
    redirects = "--login-redirect=/back", f"--login-redirect={cluster.url('wiki')}/other"
    install(node, "wiki", compose, box, "--login", "staff", *redirects)
    assert accepts(cluster, "wiki", variables(node, "wiki")["COPY"]) and not accepts(cluster, "wiki", secret)
    run(node, "app", "withdraw", "wiki", "--site")
    assert node.run_json("app", "show", "wiki")["redirect_uris"] == []
    run(node, "app", "uninstall", "wiki")


def test_withdrawal_never_opens_a_site(cluster, box):
    def is_open():
        return cluster.request(cluster.url("pad") + "/index.html").status == 200

    node = cluster[0]
    options = "--login=staff,board", "--require-login", "--login-exempt=/index.html", "--single-user"
    report = install(node, "pad", box, *options, "--listen", f"127.0.0.1:{free_port()}:22")
    assert "only after a login" in report and "does not protect --listen" in report
    wait_until(is_open, 30, "the exempt path is served")
    secret = cluster.request(cluster.url("pad") + "/index.html").body.decode().strip()
    run(node, "app", "withdraw", "pad", "--login-exempt", "/index.html")
    run(node, "app", "withdraw", "pad", "--login", "board")
    assert admitted(node, "pad") == ["ana"] and accepts(cluster, "pad", secret)
    run(node, "app", "withdraw", "pad", "--login", "board", fails=True)
    run(node, "app", "withdraw", "pad", "--login")
    assert not is_open() and not accepts(cluster, "pad", secret)
    assert "to all visitors" in run(node, "app", "set", "pad", "--no-require-login", *NOW)
    wait_until(is_open, 30, "the site is open")
    run(node, "app", "set", "pad", "--login=staff", "--require-login", "--restart-all", *NOW)
    run(node, "app", "rollback", "pad", *NOW)
    assert not is_open()
    run(node, "app", "uninstall", "pad")


def test_interrupted_trial_leaves_no_right(cluster, box):
    node = cluster[0]
    words = "app", "install", box, "--name=mail", "--ldap=board", "--login=staff", "--site=mail", "--yes", "--watch=99"
    with subprocess.Popen([node.program, "--data", node.data, *words]) as command:
        try:
            wait_until(lambda: admitted(node, "mail") == ["ben"], 60, "only LDAP works during the trial")
            node.kill_tree()
        finally:
            command.kill()
    node.run()
    wait_until(lambda: admitted(node, "mail") == [], 60, "the right is gone")


def test_plan_shows_who_gains_a_login(cluster, box, tmp_path):
    def rights():
        return {(one["who"], one["right"]): one["gained"] for one in node.run_json("plan", tmp_path)["rights"]}

    node, file = cluster[0], tmp_path / "cluster.toml"
    (tmp_path / "apps/blog").mkdir(parents=True)
    (tmp_path / "apps/blog/box.tar").write_bytes(box.read_bytes())
    declared = '[app.blog]\nsources = ["box.tar"]\nsite = ["blog"]\n'
    declared += 'login = ["press"]\nrequire_login = true\nwatch = 0\n'
    file.write_text(declared)
    assert "there is no group press yet" in run(node, "plan", tmp_path)
    file.write_text(declared := declared + '[group.press]\nmembers = ["ben"]\n')
    assert rights()["user ben", "log in to blog"]
    run(node, "apply", tmp_path, "--yes")
    assert admitted(node, "blog") == ["ben"] and node.run_json("plan", tmp_path)["changes"] == []
    secret = secret_of(node, "blog")
    run(node, "export", tmp_path / "exported")
    exported = (tmp_path / "exported/cluster.toml").read_text()
    assert "require_login = true" in exported and secret not in exported

    file.write_text(declared.replace("require_login = true", ""))
    assert rights() == {("everybody", "visit blog without a login"): True}
    run(node, "apply", tmp_path, "--yes")
    assert accepts(cluster, "blog", secret)
    run(node, "app", "uninstall", "blog")


@pytest.mark.long
@pytest.mark.parametrize("storage", ["--local", "--replicated"])
def test_restore_keeps_the_secret_and_renews_the_addresses(cluster, box, tmp_path, storage):
    node, name, usb = cluster[0], storage.strip("-"), tmp_path / "usb"
    install(node, name, box, "--login=staff", storage, "--disk=128MiB")
    secret = secret_of(node, name)
    run(node, "backup", "--server", name)
    run(node, "backup", usb)
    run(node, "app", "uninstall", name)
    assert not accepts(cluster, name, secret)
    with LoginCluster.start(tmp_path) as new:
        run(new[0], "restore", usb)
        assert admitted(new[0], name) == []
        run(new[0], "app", "restore", name, "--from", usb, *NOW)
        assert admitted(new[0], name) == ["ana"] and accepts(new, name, secret)
        assert variables(new[0], name)["OIDC_ISSUER"] == new.issuer


@pytest.mark.long
def test_application_follows_a_new_console_url(box, tmp_path):
    with LoginCluster.start(tmp_path) as cluster:
        add_users(node := cluster[0])
        install(node, "wiki", box, "--login=staff")
        run(node, "config", "unset", "console.url")
        assert "console.url has changed" in run(node, "app", "show", "wiki")
        assert "needs an https address" in install(node, "pad", box, "--login=staff", fails=True)
        run(node, "config", "set", "console.url=" + json.dumps(cluster.url("login")))
        run(node, "app", "set", "wiki", "--restart-all", *NOW)
        assert variables(node, "wiki")["OIDC_ISSUER"] == cluster.url("login")


@pytest.mark.long
def test_name_has_one_login_in_the_cluster(box, tmp_path):
    with LoginCluster.start(tmp_path, nodes=2) as cluster:
        first, second = cluster
        add_users(first)
        install(first, "wiki", box, "--login=staff", "--local")
        assert "has a login, on n0" in install(second, "wiki", box, "--login=board", "--local", fails=True)
        run(second, "app", "uninstall", "wiki", fails=True)
        assert admitted(second, "wiki") == ["ana"]

        install(first, "pad", box, "--login=staff", "--replicated", "--disk=128MiB")
        secret = secret_of(first, "pad")
        run(second, "app", "set", "pad", "--login=board", *NOW)
        wait_until(lambda: admitted(second, "pad") == ["ben"], 10, "the new group is admitted")
        assert accepts(cluster, "pad", secret)
        run(second, "app", "uninstall", "pad")
        assert not accepts(cluster, "pad", secret)
