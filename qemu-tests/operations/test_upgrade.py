"""`trousseau upgrade` starts the installed program on one node. test_year.py covers a cluster."""

import shutil

import boto3
import pytest

from cluster import Writers
from home import USERS, Home, program, wait_until

RESTART_TIMEOUT = 60


def with_own_program(home):
    """Gives a node its own copy of the program, which the test can replace. Call it before the node
    starts."""
    home.program = home.directory / "trousseau"
    install(home, program())
    return home


def install(home, source):
    """Replaces the program as a package manager does: with a new file of the same name."""
    new = home.directory / "trousseau.new"
    shutil.copy(source, new)
    new.rename(home.program)


def default_client(home):
    """A client with its default settings, apart from the address and the key."""
    return boto3.client(
        "s3", endpoint_url=home.url, region_name="us-east-1",
        aws_access_key_id=home.ready["access_key"], aws_secret_access_key=home.ready["secret_key"],
    )


def upgrade(home):
    """Upgrades a single node; returns when its new processes serve requests."""
    old_pid = home.pid("init")
    result = home.trousseau("upgrade")
    assert result.returncode == 0, result.stderr
    wait_until(lambda: home.processes(10).get("init", old_pid) != old_pid, RESTART_TIMEOUT, "the node is back")
    home.wait_until_serving()


@pytest.mark.parametrize("user", USERS)
def test_upgrade_starts_the_new_program_or_rolls_back(user):
    with with_own_program(Home(user)) as home:
        home.run()
        home.put("kept", b"bytes")
        refused = home.trousseau("upgrade")
        assert refused.returncode == 1 and "already running the installed version" in refused.stderr, refused
        client = default_client(home)

        def write(_, iteration):
            client.put_object(Bucket="home", Key=f"{iteration}", Body=b"meanwhile")
            assert client.get_object(Bucket="home", Key=f"{iteration}")["Body"].read() == b"meanwhile"

        for _ in range(2):  # In the first upgrade, the original process becomes the supervisor of the new one.
            install(home, program())
            assert "`trousseau cluster upgrade` starts it" in home.run_json("status")["upgrade"]
            with Writers(1, write):  # No client request may fail.
                upgrade(home)
            assert "upgrade" not in home.run_json("status")
            assert home.get("kept") == b"bytes"
        install(home, shutil.which("false"))
        # The commands need a program that works.
        working, home.program = home.program, program()
        if user == "nobody":
            home.program = shutil.copy(program(), home.directory / "working")
        upgrade(home)
        message = home.run_json("status")["upgrade"]
        assert "rolled back, because" in message and "exit status: 1" in message, message
        assert home.get("kept") == b"bytes"
        home.program = working
        install(home, program())
        upgrade(home)
        assert "upgrade" not in home.run_json("status")
        assert home.launcher.poll() is None, "the original process has exited"
        assert home.stop() == 0
        assert home.log().count("the node has stopped") == 5
