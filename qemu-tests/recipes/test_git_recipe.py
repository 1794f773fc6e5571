"""The recipe `git`, as docs/recipes/git.md describes it."""

import hashlib
import json
import os
import subprocess

import pytest

from home import wait_until
from ports import free_port
from recipes import install
from recipes.git import Client, basic, submit
from replicated import owner
from single_sign_on import LoginCluster, NotApproved, ScriptedBrowser


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with LoginCluster.start(tmp_path_factory.mktemp("git")) as cluster:
        cluster.member("founder", "members")
        cluster.ssh_port = free_port()
        install_git(cluster)
        yield cluster


def install_git(cluster):
    port = cluster.ssh_port
    install(cluster, "git", "--replicated", f"--env=SSH_PORT={port}", f"--listen=127.0.0.1:{port}:2222")


def member(cluster, name, *options):
    client = Client(cluster)
    client.session = cluster.member(name, "members", options=options)
    client.log_in(name, client.session)
    return client


@pytest.fixture(scope="module")
def ana(cluster):
    return member(cluster, "ana", "--email", "ana@example.org")


def execute(cluster, *command):
    result = cluster[0].trousseau("app", "exec", "git", "--", *command)
    assert result.returncode == 0, result.stderr
    return result.stdout.strip()


def cut_power(cluster):
    """The replicated volume loses what has not been synced."""
    cluster[0].kill_tree()
    cluster.restart(0)
    owner(cluster, "git", standbys=0)


def test_a_member_pushes_and_clones_over_https(cluster, ana):
    ana.push("leeks", within=120)
    assert "leeks" in ana.read()
    assert cluster.request(f"{ana.url}/ana/words/info/refs?service=git-upload-pack").status == 401


def test_only_members_get_an_account(cluster, ana):
    with pytest.raises(NotApproved):
        ana.open_session("eve", cluster.member("eve"))
    visitor, url = ScriptedBrowser(cluster), f"{ana.url}/user/sign_up"
    fields = {"user_name": "eve", "email": "eve@example.org", "password": "long enough", "retype": "long enough"}
    assert submit(visitor, visitor.open(url), url, fields).status == 403
    assert visitor.open(f"{ana.url}/ana").status == 404
    assert member(cluster, "no-address").api("user")["login"] == "no-address"


def test_only_the_generated_account_administers(cluster, ana):
    login = basic("administrator", execute(cluster, "printenv", "ADMIN_PASSWORD"))
    users = json.loads(cluster.request(f"{ana.url}/api/v1/admin/users", headers=login).body)
    assert [user["login"] for user in users if user["is_admin"]] == ["administrator"]


def test_lfs_objects_and_attachments_are_in_the_bucket(cluster, ana):
    content = os.urandom(200_000)
    digest = hashlib.sha256(content).hexdigest()
    headers = ana.authorization | dict.fromkeys(["Accept", "Content-Type"], "application/vnd.git-lfs+json")

    def transfer(operation, method, body=None):
        batch = json.dumps({"operation": operation, "objects": [{"oid": digest, "size": len(content)}]})
        reply = cluster.request(f"{ana.url}/ana/words.git/info/lfs/objects/batch", batch, headers)
        action = json.loads(reply.body)["objects"][0]["actions"][operation]
        return cluster.request(action["href"], body, {"Authorization": action["header"]["Authorization"]}, method)

    assert transfer("upload", "PUT", content).status == 200
    assert transfer("download", "GET").body == content
    assert cluster[0].get(f"lfs/{digest[:2]}/{digest[2:4]}/{digest[4:]}", "git-media") == content

    form = '--x\r\nContent-Disposition: form-data; name="attachment"; filename="a.txt"\r\n\r\nsoup\r\n--x--\r\n'
    headers = ana.authorization | {"Content-Type": "multipart/form-data; boundary=x"}
    name = json.loads(cluster.request(f"{ana.url}/api/v1/repos/ana/words/issues/1/assets", form, headers).body)["uuid"]
    assert cluster[0].get(f"attachments/{name[0]}/{name[1]}/{name}", "git-media") == b"soup"


@pytest.mark.long
def test_pushes_over_ssh_survive_a_power_cut(cluster, ana, tmp_path):
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", tmp_path / "key"], check=True)
    ana.api("user/keys", {"title": "laptop", "key": (tmp_path / "key.pub").read_text()})
    options = f"-oHostName=127.0.0.1 -oUserKnownHostsFile={tmp_path}/hosts -oStrictHostKeyChecking=accept-new"
    ana.git("config", "core.sshCommand", f"ssh -F none -i {tmp_path}/key -oIdentitiesOnly=yes {options}")
    remote = ana.api("repos/ana/words")["ssh_url"]
    execute(cluster, "touch", "repositories/ana/words.git/refs/heads/after.lock")
    ana.push("first", remote, within=120)  # This can set the default branch, which syncs, too.
    ana.push("before", remote, within=120)
    cut_power(cluster)
    # This needs the same host key, and the removal of the lock.
    ana.push("after", remote, within=120)
    assert {"before", "after"} <= ana.read()


@pytest.mark.long
def test_a_new_repository_and_a_comment_survive_a_power_cut(cluster):
    ben = member(cluster, "ben")
    ben.api("repos/ben/words/issues/1/comments", {"body": "onions"})
    cut_power(cluster)
    assert ben.read() == {"onions"}
    # Empty hooks would disable the protection of branches.
    assert "pre-receive" in execute(cluster, "cat", "repositories/ben/words.git/hooks/pre-receive.d/gitea")


@pytest.mark.long
def test_a_renamed_branch_survives_a_power_cut(cluster):
    dan = member(cluster, "dan")
    for name in ("default", "draft"):
        dan.push(name, within=120)
    wait_until(lambda: len(dan.api("repos/dan/words/branches")) == 2, 60, "Gitea knows both branches")
    dan.api("repos/dan/words/branches/draft", {"name": "final"}, "PATCH")
    cut_power(cluster)
    assert "refs/heads/final" in dan.git("ls-remote", f"{dan.url}/dan/words", within=120)


@pytest.mark.long
@pytest.mark.parametrize(("name", "damage"), [("empty", ": >"), ("missing", "rm ")])
def test_a_start_repairs_the_hooks_of_a_fork(cluster, ana, name, damage):
    ana.api("user/repos", {"name": name, "private": False, "auto_init": True})
    carl = member(cluster, name)
    carl.api(f"repos/ana/{name}/forks", {"name": "copy"})
    hook = f"repositories/{name}/copy.git/hooks/pre-receive.d/gitea"
    # What a power cut leaves of it depends on timing.
    execute(cluster, "sh", "-c", f"{damage}{hook} && sync -f .")
    cut_power(cluster)
    assert carl.api(f"repos/{name}/copy")["fork"]
    assert "pre-receive" in execute(cluster, "cat", hook)


@pytest.mark.long
def test_the_login_follows_a_new_client_secret(cluster, ana):
    secret = execute(cluster, "printenv", "OIDC_CLIENT_SECRET")
    cluster[0].run_json("app", "uninstall", "git")
    install_git(cluster)
    assert execute(cluster, "printenv", "OIDC_CLIENT_SECRET") != secret
    assert ana.open_session("ana", ana.session).open(f"{ana.url}/ana/words/issues/1").status == 200
