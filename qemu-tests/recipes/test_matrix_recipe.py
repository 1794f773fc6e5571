"""The recipe `matrix` on one node. cluster/test_matrix.py tests failover and federation."""

from pathlib import Path

import pytest

from guests import app_install
from outside import DOMAIN
from recipes import install
from recipes.matrix import CLIENT, Client, images
from replicated import owner
from single_sign_on import LoginCluster, NotApproved

pytestmark = pytest.mark.long


@pytest.fixture
def cluster(tmp_path):
    with LoginCluster.start(tmp_path) as cluster:
        yield cluster


def member(cluster, session):
    client = Client(cluster)
    client.log_in(None, session)
    return client


def upload(client, content):
    """Returns the path of the download."""
    uri = client.api("POST", "/_matrix/media/v3/upload", content)["content_uri"]
    return uri.replace("mxc://", "/_matrix/client/v1/media/download/")


def test_members_chat_and_lose_nothing_in_a_power_cut(cluster):
    session = cluster.member("ana", "members")
    install(cluster, "matrix", "--replicated")
    ana = member(cluster, session)
    assert ana.user == f"@ana:{DOMAIN}"
    with pytest.raises(NotApproved):
        member(cluster, cluster.member("eve"))
    assert Client(cluster).request("POST", f"{CLIENT}/register", {"username": "eve", "password": "x"}).status == 403

    file = upload(ana, b"soup")
    ana.write("leeks")
    cluster[0].kill_tree()
    cluster.restart(0)
    owner(cluster, "matrix", standbys=0)
    assert ana.read() == {"leeks"}
    assert ana.request("GET", file).body == b"soup"


def test_the_former_example_is_updated_to_the_recipe(cluster, tmp_path):
    home, example = cluster[0], tmp_path / "matrix.yaml"
    example.write_text(Path(__file__).with_name("matrix-example.yaml").read_text().replace(":15-", ":15.20-"))
    home.run_json("bucket", "create", "matrix-media")
    options = ["--site=matrix", "--bucket=synapse=matrix-media", f"--env=SERVER_NAME={DOMAIN}"]
    app_install(home, "matrix", example, *images(), *options)

    def register(name):
        command = ["register_new_matrix_user", "-c", "/config/homeserver.yaml", "-u", name, "-p", "secret", "-a"]
        result = home.trousseau("app", "exec", "matrix", "--container=synapse", "--", *command, within=120)
        assert result.returncode == 0, result.stdout + result.stderr
        client = Client(cluster)
        client.enter({"type": "m.login.password", "user": name, "password": "secret"})
        return client

    ana = register("ana")
    ana.write("leeks")
    file, keys = upload(ana, b"soup"), ana.api("GET", "/_matrix/key/v2/server")["verify_keys"]

    session = cluster.member("ana", "members")
    install(cluster, "matrix", "--name=matrix", "--watch=1")
    assert ana.read() == {"leeks"}
    assert ana.request("GET", file).body == b"soup"
    assert ana.api("GET", "/_matrix/key/v2/server")["verify_keys"] == keys

    administrator = register("cook")
    assert member(cluster, cluster.member("cook", "members")).user == f"@cook1:{DOMAIN}"
    link = {"auth_provider": "oidc-trousseau", "external_id": home.run_json("user", "show", "ana")["id"]}
    administrator.api("PUT", f"/_synapse/admin/v2/users/{ana.user}", {"external_ids": [link]})
    assert member(cluster, session).user == ana.user
