"""Display names, email addresses, and links by email: docs/operations/users.md#email."""

import re
from urllib.parse import parse_qsl, urlsplit

import pytest
from playwright.sync_api import expect

from console import ConsoleUser, browser_profile, command, launch_chromium
from home import Home, wait_until
from login_pages import open_account, submit
from logins import PASSWORD, LoginRefused, invite, log_in, new_user, post, post_signed
from outside import MailRelay, Outside
from ports import free_port

PORT = free_port()
CONSOLE = f"http://localhost:{PORT}"
NEW_PASSWORD = {"add": {"method": "password", "password": "another long password"}}


@pytest.fixture(scope="module")
def outside():
    with Outside() as outside:
        yield outside


@pytest.fixture(scope="module")
def relay(outside):
    with MailRelay(outside) as relay:
        yield relay


@pytest.fixture(scope="module")
def home(outside, relay, tmp_path_factory):
    config = tmp_path_factory.mktemp("config") / "node.toml"
    config.write_text(f'[console]\nlisten = "127.0.0.1:{PORT}"\nurl = "{CONSOLE}"\n')
    options = ["--config", str(config), "--alert", "mail", *outside.options]
    with Home.start(web_domains=[], webhooks=[f"mail={relay.url}/operator@example.test"], options=options) as home:
        yield home
        assert not home.services()["_mailer"].get("denied")


def mails(relay, name):
    return [message.get_content() for _, to, message in relay.mails if f"{name}@example.test" in to]


def link(relay, name, number=1):
    wait_until(lambda: len(mails(relay, name)) >= number, 60, f"{name} has {number} mails")
    return re.search(f"{CONSOLE}/#\\S+", mails(relay, name)[number - 1])[0]


def parameters(url):
    return dict(parse_qsl(urlsplit(url).fragment))


def member(home, name, *options):
    session = new_user(home, name, *options)
    home.run_json("user", "set", name, "--email", f"{name}@example.test", "--display-name", name.title())
    return session


def profile(home, name):
    user = home.run_json("user", "show", name)
    return user["display_name"], user["email"]


def test_invitation_says_whether_it_was_sent(home, relay, monkeypatch):
    sent = home.run_json("user", "invite", "ana", "--email", "Ana@Example.test", "--display-name", "Ana García")
    assert sent["mailed"] and link(relay, "ana") == sent["link"]
    (row,) = home.run_json("user", "list", "--search", "ana")["users"]
    assert (row["display_name"], row["email"]) == ("Ana García", "ana@example.test")
    monkeypatch.setattr(relay, "handle_RCPT", refuse_recipient, raising=False)
    text = home.trousseau("user", "invite", "ana", "--email", "ana@example.test").stdout
    assert "Send them this link" in text and "no such mailbox" in text and len(mails(relay, "ana")) == 1


async def refuse_recipient(*_):
    return "550 no such mailbox"


def test_address_stays_reserved_until_it_is_reassigned(home):
    for name in "ben", "cleo":
        member(home, name)
    home.run_json("user", "set", "ben", "--email", "ben2@example.test")
    assert "reserved" in home.trousseau("user", "set", "cleo", "--email", "BEN@example.test").stderr
    assert "exists already" in home.trousseau("user", "invite", "ben", "--email", "newcomer@example.test").stderr
    home.run_json("user", "delete", "ben")
    assert "reserved" in home.trousseau("user", "invite", "ben", "--email", "ben2@example.test").stderr
    assert home.run_json("user", "invite", "ben")["created"] and profile(home, "ben") == (None, None)
    home.run_json("user", "set", "ben", "--email", "cleo@example.test", "--reassign-email")
    assert [profile(home, "ben"), profile(home, "cleo")] == [(None, "cleo@example.test"), ("Cleo", None)]
    home.run_json("user", "set", "ben", "--email", "")
    assert profile(home, "ben") == (None, None)
    for options in [], ["--email", "ben"], ["--display-name", "a\nb"]:
        assert home.trousseau("user", "set", "ben", *options).returncode == 2


def test_member_needs_the_link_and_their_session_to_change_the_address(home, relay):
    dan, eva = member(home, "dan"), member(home, "eva")
    assert "done" not in command(home, dan, "user", "set", "dan", "--email", "dan2@example.test")
    with pytest.raises(LoginRefused, match="confirmation"):
        post_signed(home, dan, "request-email", {"confirmation": "", "email": "dan2@example.test"})
    confirmation = post_signed(home, dan, "confirm", {"method": "password", "user": "dan", "password": PASSWORD})
    for name in "dan2", "eva":
        post_signed(home, dan, "request-email", confirmation | {"email": f"{name}@example.test"})
    proof = parameters(link(relay, "dan2"))
    for session, body, why in [
        (eva, proof, "expired"),
        (dan, proof | {"email": "other@example.test"}, "expired"),
        (dan, parameters(link(relay, "eva")), "another user"),
    ]:
        with pytest.raises(LoginRefused, match=why):
            post_signed(home, session, "confirm-email", body)
    assert profile(home, "dan") == ("Dan", "dan@example.test")
    post_signed(home, dan, "confirm-email", proof)
    assert profile(home, "dan") == ("Dan", "dan2@example.test") and "dan2@" in mails(relay, "dan")[0]


def test_member_recovers_and_edits_the_profile_in_a_browser(home, relay):
    member(home, "flo")
    with launch_chromium() as chromium, browser_profile(chromium) as context:
        user = ConsoleUser(context.new_page())
        user.page.goto(CONSOLE)
        user.click("Forgot your password?")
        submit(user.dialog, "Send a link", User_name_or_email_address="flo")
        expect(user.dialog).to_contain_text("on its way")
        user.page.keyboard.press("Escape")
        user.page.goto(link(relay, "flo"))
        submit(user.page, "Set the password", New_password=PASSWORD, Repeat_the_password=PASSWORD)
        open_account(user)
        user.click("Change the name")
        submit(user.dialog, "Change the name", Display_name="<b>Flo</b> Été")
        user.sees("<b>Flo</b> Été")
        user.click("Change the address")
        submit(user.dialog, "Confirm", Current_password=PASSWORD)
        submit(user.dialog, "Send the link", Email_address="flo+new@example.test")
        expect(user.dialog).to_contain_text("A link was sent")
        user.page.keyboard.press("Escape")
        user.page.goto(link(relay, "flo+new"))
        user.click("Confirm")
        user.sees("How you log in")
        user.check_view("profile")
        home.run_json("user", "role", "flo", "admin")
        user.page.goto(f"{CONSOLE}/#view=user&name=flo")
        user.page.reload()
        user.click("Edit the profile")
        submit(user.dialog, "Edit the profile", Display_name="Florence")
        user.sees("Florence · flo+new@example.test")


def test_recovery_works_once_and_spares_an_invitation(home, relay):
    session = member(home, "gus")
    invitation = invite(home, "gus")
    post(home, "recover", {"user": " GUS@example.test"}, origin="https://other.example.test")
    recovery = parameters(link(relay, "gus"))
    for refusal, undo in [(["role", "gus", "admin"], ["role", "gus", "none"]),
                          (["set", "gus", "--email="], ["set", "gus", "--email=gus@example.test"])]:
        home.run_json("user", *refusal)
        with pytest.raises(LoginRefused, match="expired"):
            post(home, "invitation", recovery)
        home.run_json("user", *undo)
    post(home, "invitation", recovery | NEW_PASSWORD)
    log_in(home, "gus", NEW_PASSWORD["add"]["password"])
    with pytest.raises(LoginRefused, match="expired"):
        post(home, "invitation", recovery)
    with pytest.raises(LoginRefused, match="session has ended"):
        post_signed(home, session, "methods")
    assert post(home, "invitation", invitation)["is_recovery"]


def test_address_of_a_thief_does_not_undo_a_recovery(home, relay):
    stolen = member(home, "vic")
    confirmation = post_signed(home, stolen, "confirm", {"method": "password", "user": "vic", "password": PASSWORD})
    post_signed(home, stolen, "request-email", confirmation | {"email": "thief@example.test"})
    post_signed(home, stolen, "confirm-email", parameters(link(relay, "thief")))
    new_user(home, "vic")
    post(home, "recover", {"user": "vic"})
    wait_until(lambda: "vic cannot recover" in home.trousseau("logs", "accounts").stdout, 60, "the refusal")
    assert len(mails(relay, "thief")) == 1


def test_recovery_is_limited_and_reveals_no_account(home, relay):
    member(home, "boss", "--role", "inspect")
    home.kill("accounts")  # It has counted the requests of earlier tests.
    member(home, "hal")
    member(home, "last")
    invite(home, "new")
    home.run_json("user", "set", "new", "--email", "new@example.test")
    for name in "nobody", "boss", "new", *["hal"] * 4, "last":
        assert post(home, "recover", {"user": name}) == {}
    link(relay, "last")  # Requests are served in order.
    assert [len(mails(relay, name)) for name in ("boss", "new", "hal")] == [0, 0, 3]
    with pytest.raises(LoginRefused, match="429"):
        for _ in range(11):
            post(home, "recover", {"user": "nobody"})


def test_directory_declares_profiles(home, tmp_path):
    member(home, "ida")
    home.run_json("export", tmp_path)
    assert not home.run_json("plan", tmp_path)["differs"]
    file = tmp_path / "cluster.toml"
    file.write_text(file.read_text().replace('"Ida"', '"Ida B."').replace('email = "ida@example.test"', ""))
    assert 'display_name: "Ida" -> "Ida B."' in home.trousseau("plan", tmp_path).stdout
    home.run_json("apply", tmp_path, "--yes")
    assert profile(home, "ida") == ("Ida B.", "ida@example.test")


def test_restore_returns_profiles_and_reservations(home, tmp_path):
    for name in "jo", "kim", "leaver":
        member(home, name)
    home.run_json("user", "delete", "leaver")
    home.run_json("backup", tmp_path / "backup")
    for name in "jo", "kim":
        home.run_json("user", "delete", name)
    invite(home, "heir", "--email", "kim@example.test", "--reassign-email")
    home.run_json("restore", tmp_path / "backup", "--with-keys")
    assert [profile(home, "jo"), profile(home, "kim")] == [("Jo", "jo@example.test"), ("Kim", None)]
    with Home.start() as new:
        new.run_json("restore", tmp_path / "backup")
        assert profile(new, "kim") == ("Kim", "kim@example.test")
        assert "reserved" in new.trousseau("user", "set", "jo", "--email", "leaver@example.test").stderr
        unsent = new.run_json("user", "invite", "max", "--email", "max@example.test")
        assert not unsent["mailed"] and "mail relay" in unsent["mail_error"]
