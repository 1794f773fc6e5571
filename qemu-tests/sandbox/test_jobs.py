"""Every process below init has a manifest and a filter, also while an operator changes the node."""

import os
import shutil
from contextlib import closing

import pytest

from guests import HTTPD, get, image
from home import program, wait_until
from ports import free_port
from process_watch import watching_below_init
from removable_disk import RemovableDisk
from ssh import Keys, SshHome, server_command

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a disk")


def replace_program(home):
    home.program = home.directory / "trousseau"
    os.rename(shutil.copy(program(), home.directory / "trousseau.new"), home.program)


def test_no_change_of_a_node_starts_an_unconfined_process(tmp_path):
    address = f"127.0.0.1:{free_port()}"
    with closing(RemovableDisk(256)) as disk, SshHome(keys=Keys(tmp_path)) as home:
        replace_program(home)
        home.run()
        with watching_below_init(home.launcher.pid) as seen:
            for version in "1", "2":
                file = image(tmp_path / "image.tar", f"echo -n {version} >/srv/note; {HTTPD}")
                server_command(home.ssh, f"install --name box --listen {address} --watch 0 --yes", file)
                assert get(address, "note") == version
            assert home.run_json("disk", "add", disk.path)["state"] == "active"
            home.run_json("config", "set", "s3.other_regions=moon")

            def has_seen_config():
                home.run_json("config", "show")
                return ("config-reader", True) in seen

            wait_until(has_seen_config, 120, "a sample has the short-lived job", interval_max=0.02)
            old = home.pid("init")
            replace_program(home)
            home.run_json("upgrade")
            wait_until(lambda: home.processes(60).get("init", old) != old, 60, "the node is back")
            home.wait_until_serving()
        assert [role for role, is_filtered in seen if not is_filtered] == []
        roles = {role for role, _ in seen}
        assert {"_apps", "_config", "_disks", "installer", "guest", "orchestrator"} <= roles
        for role in roles - {"guest"}:
            assert home.trousseau("caps", "--can", role, "network").returncode == 0, f"{role} has no manifest"
