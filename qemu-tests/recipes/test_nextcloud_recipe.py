"""The rights of the recipe `nextcloud`. Nextcloud itself does not run here."""

from recipes import RECIPES
from single_sign_on import LoginCluster


def test_only_the_web_server_reaches_the_internet(tmp_path):
    with LoginCluster.start(tmp_path) as cluster:
        cluster[0].run_json("user", "group", "create", "staff")
        options = ["--name=cloud", "--env=GROUP=staff", "--dry-run"]
        rights = cluster[0].run_json("app", "install", "--recipe", RECIPES / "nextcloud", *options)["rights"]
    assert [right for right in rights if not right.startswith(("read these files beside", "store ", "keep "))] == [
        "run its containers (cron, db, web) and use 2 GiB of memory",
        "serve the web site cloud to all visitors, from the container web, at its port 80",
        "log in the users of these groups, and learn their names and email addresses: staff",
        "receive logins at /index.php/apps/user_oidc/code",
        "list the users of these groups with LDAP, and check their device passwords: staff",
        "read and write these buckets, and use public ones: cloud-files",
        "connect to any web server on the internet and send it any data (no UDP)",
        "use --bucket only in these containers: cron, web",
        "use --internet only in these containers: web",
    ]
