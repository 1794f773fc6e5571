"""The recipe `postgresql`, as docs/recipes/postgresql.md describes it."""

import pytest
from pg8000.native import DatabaseError

from guests import app_install
from home import wait_until
from ports import free_port
from recipes import install
from recipes.postgresql import Client, images, run_database_script
from replicated import owner
from single_sign_on import LoginCluster

PORTS = {}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with LoginCluster.start(tmp_path_factory.mktemp("postgresql")) as cluster:
        PORTS[5432] = free_port()
        install(cluster, "postgresql", "--replicated", f"--listen=127.0.0.1:{PORTS[5432]}")
        yield cluster


def database(cluster, name):
    client = Client(cluster, PORTS)
    client.log_in(name, None)
    return client


def test_a_password_opens_only_its_own_database(cluster):
    wiki, shop = database(cluster, "wiki"), database(cluster, "shop")
    wiki.write("poêle")
    assert (wiki.read(), shop.read()) == ({"poêle"}, set())
    for login in ({"database": "shop"}, {"database": "postgres"}, {"user": "postgres"}, {"password": shop.password}):
        with pytest.raises(DatabaseError, match=r"pg_hba\.conf|password authentication failed"):
            wiki.connect(**login)


def test_a_password_changes_only_on_request(cluster):
    client = database(cluster, "select")
    assert database(cluster, "select").password == client.password
    new = run_database_script(cluster[0], "select", "--new-password").stdout.strip()
    with pytest.raises(DatabaseError, match="password authentication failed"):
        client.read()
    assert database(cluster, "select").password == new


@pytest.mark.parametrize("arguments", [[], ["postgres"], ["template1"], ["a'b"], ["a" * 64], ["wiki", "--drop"]])
def test_wrong_arguments_are_refused(cluster, arguments):
    result = run_database_script(cluster[0], *arguments)
    assert (result.returncode, result.stdout) == (2, "")


@pytest.mark.long
def test_another_application_connects_by_name(cluster):
    client = database(cluster, "blog")
    client.write("leeks")
    app_install(cluster[0], "blog", *images(), "--use=postgresql", "--local", "--no-start")
    url = f"postgresql://blog:{client.password}@postgresql/blog"
    query = ["psql", url, "-Atc", "table words"]
    result = cluster[0].trousseau("app", "run", "blog", "--no-entrypoint", "--", *query, within=120)
    assert result.stdout == "leeks\n", result.stderr


@pytest.mark.long
def test_a_commit_survives_a_power_cut(cluster):
    client = database(cluster, "ledger")
    client.write("onions")
    cluster[0].kill_tree()
    cluster.restart(0)
    owner(cluster, "postgresql", standbys=0)
    ready = ["app", "exec", "postgresql", "--", "pg_isready"]
    wait_until(lambda: cluster[0].trousseau(*ready).returncode == 0, 120, "the recovery ends")
    assert client.read() == {"onions"}


@pytest.mark.long
def test_an_interrupted_first_start_is_repeated(cluster):
    script = 'mv "$PGDATA" "$PGDATA.new" && rm -r "$PGDATA.new/global"'
    for command in (["stop"], ["run", "--no-entrypoint", "--", "sh", "-c", script], ["start"]):
        result = cluster[0].trousseau("app", command[0], "postgresql", *command[1:], within=300)
        assert result.returncode == 0, result.stderr
    assert database(cluster, "fresh").read() == set()
