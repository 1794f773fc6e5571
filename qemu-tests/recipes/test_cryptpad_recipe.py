"""The rights of the recipe `cryptpad`. CryptPad itself does not run here."""

from recipes import RECIPES
from single_sign_on import LoginCluster


def test_cryptpad_gets_only_two_sites_and_the_login(tmp_path):
    with LoginCluster.start(tmp_path) as cluster:
        cluster[0].run_json("user", "group", "create", "staff")
        options = ["--name=pad", "--env=GROUP=staff", "--dry-run"]
        rights = cluster[0].run_json("app", "install", "--recipe", RECIPES / "cryptpad", *options)["rights"]
    site = "serve the web site {} to all visitors, from the container cryptpad, at its port {}"
    assert [right for right in rights if not right.startswith("read these files beside")] == [
        "run its own files and use 1 GiB of memory",
        "store 10 GiB of data",
        site.format("pad", 3000),
        site.format("pad-sandbox", 3000),
        "log in the users of these groups, and learn their names and email addresses: staff",
    ]
