"""The recipe `wordpress`, with Debian's WordPress and MariaDB."""

import io
import os
import re
import struct
import zipfile
import zlib
from urllib.parse import quote, urlencode

import pytest
from urllib3 import encode_multipart_formdata

from home import wait_until
from recipes import install
from recipes.wordpress import Client
from single_sign_on import LoginCluster, NotApproved, ScriptedBrowser

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="containers need a node that runs as root")

BUCKET = "wordpress-media"


def set_up(cluster, *options):
    cluster.member("founder", "members")
    install(cluster, "wordpress", *options)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with LoginCluster.start(tmp_path_factory.mktemp("wordpress")) as cluster:
        set_up(cluster)
        yield cluster


@pytest.fixture(scope="module")
def editor(cluster):
    return new_editor(cluster, "ana")


def new_editor(cluster, name):
    client = Client(cluster)
    client.log_in(name, cluster.member(name, "members"))
    return client


def app(cluster, subcommand, *arguments):
    result = cluster[0].trousseau("app", subcommand, "wordpress", *arguments, within=300)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def sql(cluster, statement):
    client = ["mariadb", "--socket=/tmp/socket", "--user=mysql", "wordpress"]
    app(cluster, "exec", "--container=db", "--", *client, "-e", statement)


def objects(cluster, word):
    rows = cluster[0].s3.list_objects_v2(Bucket=BUCKET).get("Contents", [])
    return [row["Key"] for row in rows if word in row["Key"]]


def png(side):
    def chunk(content):
        return struct.pack(">I", len(content) - 4) + content + struct.pack(">I", zlib.crc32(content))

    pixels = zlib.compress(b"".join(b"\0" + os.urandom(3 * side) for _ in range(side)))
    chunks = [b"IHDR" + struct.pack(">IIBB3x", side, side, 8, 2), b"IDAT" + pixels, b"IEND"]
    return b"\x89PNG\r\n\x1a\n" + b"".join(map(chunk, chunks))


def post_form(client, path, **fields):
    body, kind = encode_multipart_formdata(fields)
    return client.browser.request(f"{client.url}/wp-admin/{path}", body, {"Content-Type": kind})


def form_nonce(client, path):
    page = client.browser.request(f"{client.url}/wp-admin/{path}")
    return re.search(r'name="_wpnonce" value="(\w+)"', page.body.decode())[1]


def install_plugin(client):
    with zipfile.ZipFile(archive := io.BytesIO(), "w") as plugin:
        plugin.writestr("soup/soup.php", "<?php /* Plugin Name: Soup of the day */")
    nonce = form_nonce(client, "plugin-install.php?tab=upload")
    page = post_form(client, "update.php?action=upload-plugin", _wpnonce=nonce, pluginzip=("a.zip", archive.getvalue()))
    assert b"installed successfully" in page.body


def test_visitors_read_posts_and_find_no_wizard(cluster, editor):
    post = editor.call("posts", {"title": "Soup", "content": "leeks<script>stir()</script>", "status": "publish"})
    assert post["link"] == f"{editor.url}/soup/"
    page = cluster.request(post["link"]).body.decode()
    assert "Kitchen notes" in page and "leeks" in page and "<script>stir" not in page
    assert cluster.request(f"{editor.url}/wp-admin").headers["Location"] == f"{editor.url}/wp-admin/"
    for path in ("wp-admin/install.php", "wp-admin/setup-config.php", "xmlrpc.php", "wp-content/uploads/a.php"):
        assert cluster.request(f"{editor.url}/{path}").status == 403, path


def test_only_members_log_in_and_only_at_the_cluster(cluster, editor):
    login = f"{editor.url}/wp-login.php"
    assert editor.account["roles"] == ["editor"]
    with pytest.raises(NotApproved):
        ScriptedBrowser(cluster, cluster.member("outsider")).open(login)

    first, second = ScriptedBrowser(cluster), ScriptedBrowser(cluster)
    authorize = first.request(f"{login}?redirect_to=https://elsewhere.test/").headers["Location"]
    callback = cluster.approve(editor.browser.session, first.request(authorize).headers["Location"])["location"]
    assert second.request(callback).status == 403
    second.request(login)
    assert second.request(callback).status == second.request(f"{login}?state[]=1").status == 403
    assert first.request(callback).headers["Location"] == f"{editor.url}/wp-admin/"

    new_editor(cluster, "ben").call("users/me", {"password": "leeks"})
    form = urlencode({"log": "ben", "pwd": "leeks"})
    response = cluster.request(login, form, {"Content-Type": "application/x-www-form-urlencoded"})
    assert response.headers["Location"].startswith(cluster.issuer)


def test_namesakes_get_their_own_accounts(cluster):
    former = new_editor(cluster, "cleo")
    again = Client(cluster)
    again.log_in("cleo", former.browser.session)
    cluster[0].run_json("user", "delete", "cleo")
    assert again.account["id"] == former.account["id"] != new_editor(cluster, "cleo").account["id"]
    assert new_editor(cluster, "wordpress").account["id"] != 1


def test_media_and_thumbnails_are_in_the_bucket(cluster, editor):
    item = editor.upload("photo-суп.png", photo := png(200), "image/png")
    assert len(objects(cluster, "photo-суп")) == 2
    thumbnail = cluster.request(quote(item["media_details"]["sizes"]["thumbnail"]["source_url"], ":/"))
    assert struct.unpack(">II", thumbnail.body[16:24]) == (150, 150)
    whole = cluster.request(url := quote(item["source_url"], ":/"))
    assert (whole.body, whole.headers["Content-Type"]) == (photo, "image/png")
    part = cluster.request(url, headers={"Range": "bytes=1-3"})
    assert (part.status, part.body) == (206, b"PNG")
    assert cluster.request(url, headers={"If-None-Match": whole.headers["ETag"]}).status == 304
    assert cluster.request(url, method="DELETE").status == 405

    rotated = editor.call(f"media/{item['id']}/edit", {"src": item["source_url"], "rotation": 90})
    assert len(objects(cluster, "photo")) == 4
    for entry in (item, rotated):
        editor.call(f"media/{entry['id']}?force=true", method="DELETE")
    assert objects(cluster, "photo") == []
    assert cluster.request(url).status == 404


def test_uploads_of_one_name_do_not_replace_each_other(cluster, editor):
    first = editor.upload("menu.txt", b"leeks\n")
    fields = {"_wpnonce": form_nonce(editor, "media-new.php"), "async-upload": ("menu.txt", b"beans\n")}
    second = editor.call(f"media/{int(post_form(editor, 'async-upload.php', short='1', **fields).body)}")
    assert [cluster.request(item["source_url"]).body for item in (first, second)] == [b"leeks\n", b"beans\n"]


def test_upload_fails_if_the_bucket_refuses_it(cluster, editor):
    editor.write("stored")
    cluster[0].run_json("bucket", "quota", BUCKET, "--max-objects", 1)
    with pytest.raises(AssertionError, match="500"):
        editor.write("refused")
    cluster[0].run_json("bucket", "quota", BUCKET, "--max-objects", 1000)
    assert editor.read() == {"stored"}
    assert editor.call("media?search=refused") == []


@pytest.mark.long
def test_cron_publishes_a_scheduled_post(cluster, editor):
    post = editor.call("posts", {"title": "Later", "status": "future", "date_gmt": "2100-01-01T00:00:00"})
    sql(cluster, f"UPDATE wp_posts SET post_date_gmt = '2020-01-01' WHERE ID = {post['id']}")
    script = "require '/usr/src/wordpress/wp-load.php';"
    script += f"wp_schedule_single_event(1, 'publish_future_post', [{post['id']}]);"
    app(cluster, "exec", "--container=web", "--", "php", "-r", script)
    cluster[0].trousseau("app", "run", "wordpress", "--container=cron")  # Refused during a scheduled run.
    wait_until(lambda: editor.call(f"posts/{post['id']}")["status"] == "publish", 60, "the post is published")


@pytest.mark.long
def test_recovers_from_an_unfinished_setup_and_a_kill(tmp_path):
    with LoginCluster.start(tmp_path) as cluster:
        set_up(cluster, "--replicated")
        sql(cluster, "CREATE TABLE unfinished_setup (id INT); DROP TABLE wp_users")
        app(cluster, "restart")
        webmaster = new_editor(cluster, "webmaster")
        install_plugin(webmaster)
        webmaster.write("leeks")

        cluster[0].kill_tree()
        cluster[0].run()

        def is_serving():
            try:
                return cluster.request(webmaster.url).status == 200
            except OSError:
                return False

        wait_until(is_serving, 240, "WordPress serves again")
        assert webmaster.read() == {"leeks"}
        assert webmaster.call("plugins/soup/soup")["name"] == "Soup of the day"
        app(cluster, "set", "--env=ADMINS=founder", "--watch=1", "--yes")
        assert webmaster.call("users/me?context=edit")["roles"] == ["editor"]
