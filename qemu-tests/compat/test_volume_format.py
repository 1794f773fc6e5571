"""A volume of release 0.3 gets its index while it is written, and keeps its data."""

import os

import pytest

from guests import install
from home import Home, program, wait_until
from replicated import output, shell_image
from stored import RELEASE_0_3, released_program

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a volume")

CHECKSUM = "md5sum /srv/table"


def scatter(first):
    """A script that overwrites 64 KiB of each 256 KiB."""
    write = "dd if=/dev/urandom of=/srv/table bs=64k seek=$at count=1 conv=notrunc 2>/dev/null"
    return f"for at in $(seq {first} 4 127); do {write}; done; sync; {CHECKSUM}"


def test_volume_is_converted_without_rewriting_its_chunks(tmp_path):
    def run(script):
        return output(f"127.0.0.1:{home.web_port}", script, host="table.localhost")

    def objects(prefix):
        listing = home.s3.list_objects_v2(Bucket="trousseau-app-db-volume", Prefix=f"data/{prefix}/")
        return {(item["Key"], item["ETag"]) for item in listing.get("Contents", [])}

    def crash():
        home.kill_tree()
        home.program = program()
        home.run()

    old_program = released_program(RELEASE_0_3)
    with Home.start(built=old_program, web_domains=[]) as home:
        install(home, "db", shell_image(tmp_path / "db.tar"), "--site", "table", "--replicated", "--disk", 128)
        run("dd if=/dev/urandom of=/srv/table bs=1M count=8 conv=fsync")
        expected = run(f"{scatter(0)}; dd if=/dev/null of=/srv/table conv=notrunc,fsync 2>/dev/null")
        crash()
        assert run(CHECKSUM) == expected
        chunks = objects("chunk")
        run(scatter(0))
        wait_until(lambda: objects("index"), 90, "a checkpoint")
        expected, pages = run(scatter(1)), objects("index")
        wait_until(lambda: objects("index") != pages, 90, "the next checkpoint")
        assert len(chunks & objects("chunk")) > len(chunks) / 2
        assert any(not etag.endswith('-1"') for _, etag in objects("log")), "no record has several frames"

        home.switch_program(old_program, await_ready=False)
        wait_until(lambda: "has format 9" in home.log(), 30, home.log)
        crash()
        assert run(CHECKSUM) == expected
        home.run_json("backup", tmp_path / "usb")
        assert run(scatter(2)) != expected
        home.run_json("app", "restore", "db", "--from", tmp_path / "usb", "--yes", "--watch", 0)
        assert run(CHECKSUM) == expected
