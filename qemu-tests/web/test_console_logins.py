"""Invitations, logins and the account page in Chromium."""

import pytest
from playwright.sync_api import expect

from console import ConsoleUser, browser_profile, command, launch_chromium
from home import Home
from identity_provider import IdentityProvider
from login_pages import add_authenticator, log_in_again_with_passkey, log_out, open_account, open_invitation, submit
from logins import PASSWORD, log_in, new_user
from ports import free_port
from variants import long

PORT = free_port()
CONSOLE = f"http://localhost:{PORT}"
PASSWORD_MANAGER = """alg => {
  const create = navigator.credentials?.create.bind(navigator.credentials);
  if (create) navigator.credentials.create = async ({publicKey}) => {
    const pubKeyCredParams = publicKey.pubKeyCredParams.filter(one => one.alg === alg);
    const {response} = await create({publicKey: {...publicKey, pubKeyCredParams}});
    if (response.getPublicKeyAlgorithm() !== alg) throw new Error("wrong algorithm");
    return {response: {clientDataJSON: response.clientDataJSON, attestationObject: response.attestationObject}};
  };
}"""
STORED_LOGIN = """async () => {
  const result = request => new Promise(done => { request.onsuccess = () => done(request.result); });
  if (!(await indexedDB.databases()).length) return null;
  const database = await result(indexedDB.open("trousseau"));
  const login = await result(database.transaction("session").objectStore("session").get("login"));
  return login ? [login.commandKey.extractable, login.s3Key.extractable] : null;
}"""


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    config = tmp_path_factory.mktemp("config") / "node.toml"
    with IdentityProvider([CONSOLE]) as provider:
        config.write_text(provider.section(name="Choir ID"))
        with Home.start(web_domains=[], options=["--config", str(config), "--console", f"127.0.0.1:{PORT}"]) as home:
            yield home


@pytest.fixture(scope="module")
def chromium():
    with launch_chromium() as chromium:
        yield chromium


@pytest.fixture
def user(chromium):
    with browser_profile(chromium) as context:
        yield ConsoleUser(context.new_page())


def test_user_accepts_stays_logged_in_and_manages_the_account(home, user):
    page, link = user.page, open_invitation(home, user, "ana", "--quota", "50MB")
    page.reload()
    user.sees("Welcome, ana")
    user.check_view("invitation")
    submit(page, "Set the password", New_password=PASSWORD, Repeat_the_password="something else")
    user.sees("The two passwords differ")
    submit(page, "Set the password", Repeat_the_password=PASSWORD)
    open_account(user)
    page.reload()
    user.sees("0 B of 50 MB")
    assert page.evaluate(STORED_LOGIN) == [False, False] and page.context.cookies() == []

    access_key, secret_key = user.do("New key", Name="laptop", Everything=True, read=["Access key", "Secret key"])
    home.client({"access_key": access_key, "secret_key": secret_key}).create_bucket(Bucket="anas")
    phone = log_in(home, "ana", user_agent="Mozilla/5.0 (Android 15) Firefox/140.0")
    page.reload()
    user.sees("Firefox, Android")
    user.check_view("account")
    user.do("End", row="Firefox")
    assert "denied" in command(home, phone, "whoami")
    user.do("Delete", row="laptop")
    user.sees("No keys yet")

    user.click("Change the password")
    submit(user.dialog, "Confirm", Current_password="not my password")
    expect(user.dialog).to_contain_text("password is wrong")
    user.check_view("confirmation")
    submit(user.dialog, "Confirm", Current_password=PASSWORD)
    submit(
        user.dialog, "Change the password", New_password="a better password", Repeat_the_password="a better password"
    )
    expect(user.dialog).to_have_count(0)
    user.settle()

    home.run_json("user", "session", "end", "ana", "--all")
    page.evaluate("dispatchEvent(new Event('refresh'))")
    user.sees("Your session has ended")
    user.check_view("login")
    submit(page, "Log in", User_name="ana", Password="a better password")
    user.sees("How you log in")
    other_tab = ConsoleUser(page.context.new_page())
    other_tab.page.goto(f"{CONSOLE}/#view=account")
    other_tab.sees("How you log in")
    log_out(user)
    other_tab.sees("forgotten password")
    assert home.run_json("user", "session", "list", "ana") == [] and page.evaluate(STORED_LOGIN) is None
    page.goto(link)
    user.sees("This link no longer works")


@pytest.mark.parametrize("algorithm", [-7, long(-8), long(-257)])
def test_passkey_needs_only_the_attestation_object(home, user, algorithm):
    add_authenticator(user.page)
    user.page.add_init_script(f"({PASSWORD_MANAGER})({algorithm})")
    open_invitation(home, user, f"user{algorithm}")
    user.click("Create a passkey")
    open_account(user)
    log_in_again_with_passkey(user)


def test_passkey_logs_in_and_a_web_site_gets_nothing(home, user):
    page = user.page
    add_authenticator(page)
    open_invitation(home, user, "ben")
    user.click("Create a passkey")
    open_account(user)
    user.click("Add a passkey")
    submit(user.dialog, "Use a passkey")
    submit(user.dialog, "Add a passkey")
    expect(user.dialog).to_contain_text("already has a passkey")

    # The same host name on another port: cookies would be shared, and passkeys are.
    home.put("index.html", b"<!doctype html><title>Site</title>", "localhost", ContentType="text/html")
    home.run_json("bucket", "website", "localhost", "--public")
    page.goto(f"http://localhost:{home.web_port}/")
    assert page.title() == "Site" and page.evaluate(STORED_LOGIN) is None
    assert page.evaluate("[document.cookie, localStorage.length, sessionStorage.length]") == ["", 0, 0]
    request = "url => fetch(url, {method: 'POST', headers: {'content-type': 'application/json'}, body: '{}'})"
    assert (
        page.evaluate(f"url => ({request})(url).then(() => 'read', () => 'blocked')", f"{CONSOLE}/login/challenge")
        == "blocked"
    )

    page.goto(CONSOLE)
    log_in_again_with_passkey(user)


def test_provider_logs_in_only_linked_users(home, user):
    page = user.page
    page.goto(f"{CONSOLE}/?state=planted&error=Call+this+number")
    user.sees("was not started in this tab")
    user.go("Continue")
    user.click("Continue with Choir ID")
    submit(page, "Continue", Account="cleo")
    user.sees("no user has this identity")
    open_invitation(home, user, "cleo")
    user.click("Continue with Choir ID")
    open_account(user)
    assert "code" not in page.url
    user.click("Set a password")
    submit(user.dialog, "Log in at Choir ID")
    submit(page, "Continue", Account="cleo")
    user.click("Set a password")
    submit(user.dialog, "Set a password", New_password=PASSWORD, Repeat_the_password=PASSWORD)
    user.sees("Change the password")
    log_out(user)
    user.click("Continue with Choir ID")
    open_account(user)
    user.sees("You are logged in as cleo")


def test_access_key_stays_only_on_request(home, user):
    page = user.page
    page.goto(CONSOLE)
    user.log_in(home.ready)
    expect(page.get_by_role("button", name="Log out")).to_be_visible()
    page.reload()
    page.get_by_label("Stay logged in").check()
    submit(page, "Log in", Access_key=home.ready["access_key"], Secret_key=home.ready["secret_key"])
    expect(page.get_by_role("button", name="Log out")).to_be_visible()
    page.reload()
    expect(page.get_by_role("button", name="Log out")).to_be_visible()

    # A recovery link replaces the login of this browser.
    new_user(home, "dan")
    open_invitation(home, user, "dan")
    user.sees("This replaces your password")
    with page.expect_event("load"):  # A change of the user reloads the page.
        submit(page, "Set the password", New_password=PASSWORD, Repeat_the_password=PASSWORD)
    open_account(user)
    user.sees("You are logged in as dan")
