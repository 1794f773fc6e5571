"""The LDAP directory of applications, with OpenLDAP's clients, and device passwords."""

import base64
import os
import re
import uuid
from contextlib import ExitStack

import pytest
from playwright.sync_api import expect

from console import ConsoleUser, browser_profile, console_options, launch_chromium
from home import Home, wait_until
from ldap_directory import ANONYMOUS_BIND, BASE, LdapApplication, confirmation, device_password, group_dn, user_dn
from login_pages import open_account, submit
from logins import PASSWORD, LoginRefused, log_in, new_user, post_signed

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="containers need root")

PROTOCOL_ERROR, SIZE_LIMIT, FALSE, TRUE, ADMIN_LIMIT, CRITICAL_EXTENSION = 2, 4, 5, 6, 11, 12
NO_SUCH_OBJECT, INVALID_CREDENTIALS, UNWILLING = 32, 49, 53
NOTICE_OF_DISCONNECTION = b"1.3.6.1.4.1.1466.20036"


@pytest.fixture(scope="module")
def home():
    with Home.start(options=console_options()) as home:
        home.run_json("user", "invite", "ana", "--display-name", "Ana Étienne", "--email", "ana@example.test")
        home.run_json("user", "invite", "ben")
        home.run_json("user", "invite", "eve", "--email", "eve@example.test")
        for group, users in {"staff": ["ana", "ben"], "board": ["ana"], "mail": ["ana", "eve"]}.items():
            home.run_json("user", "group", "create", group)
            home.run_json("user", "group", "add", group, *users)
        assert not {"_ldap", "_identity"} & home.services().keys()
        yield home
        assert not home.services()["_ldap"].get("denied")


@pytest.fixture(scope="module")
def wiki(home, tmp_path_factory):
    """No test changes the members of its groups."""
    return LdapApplication(home, tmp_path_factory.mktemp("wiki"), "wiki", "staff,board")


@pytest.fixture(scope="module")
def mail(home, tmp_path_factory):
    return LdapApplication(home, tmp_path_factory.mktemp("mail"), "mail", "mail")


def mail_user(home, name):
    session = new_user(home, name)
    home.run_json("user", "group", "add", "mail", name)
    return session


def test_entries_show_only_the_granted_groups(home, wiki, mail):
    name = base64.b64encode("Ana Étienne".encode()).decode()
    assert [line for line in wiki.search("(uid=ana)") if not line.startswith("objectClass")] == [
        f"dn: {user_dn('ana')}", "uid: ana", f"cn:: {name}", f"sn:: {name}", f"displayName:: {name}",
        "mail: ana@example.test", f"memberOf: {group_dn('board')}", f"memberOf: {group_dn('staff')}",
        f"entryUUID: {uuid.UUID(home.run_json('user', 'info', 'ana')['id'])}",
    ]
    assert mail.search("(uid=ana)", "x" * 300, "MEMBEROF")[1:] == [f"memberOf: {group_dn('mail')}"]
    members = [f"member: {user_dn(name)}" for name in ("ana", "ben")]
    assert wiki.search(f"(member={user_dn('ben')})", "member")[1:] == members
    assert wiki.search("-s", "base", "namingContexts", base="") == ["dn:", f"namingContexts: {BASE}"]
    for hidden in user_dn("eve"), user_dn("nobody"), user_dn("x" * 999), group_dn("mail"), wiki.dn, "dc=other":
        wiki.search(base=hidden, code=NO_SUCH_OBJECT)


def test_filters_and_scopes_select_entries(wiki):
    for text, expected in {
        "(objectClass=*)": "trousseau users ana ben groups board staff",
        "(&(objectclass=INETORGPERSON)(|(uid=Ben)(mail=ANA@example.test)(uid=ana)))": "ana ben",
        "(|(uid=eve)(mail=eve@example.test)(cn=mail)(userPassword=*)(mail=)(uid=))": "",
        "(mail=*@example.test)": "ana",
        "(cn=a*éti*E)": "ana",
        "(uid=an*na)": "",
        "(&(uid=*)(!(mail=*))(!(nsAccountLock=true)))": "ben",
        "(memberOf=CN=Board, OU=groups, DC=trousseau)": "ana",
        f"(memberOf={group_dn('mail')})": "",
        f"(&(objectClass=groupOfNames)(!(uniqueMember={user_dn('ben')})))": "board",
        "(!(uid:caseExactMatch:=ana))": "",
    }.items():
        assert wiki.find(text) == expected.split(), text
    assert wiki.find("-s", "one") == ["users", "groups"]
    assert wiki.find("-s", "children", base=f"ou=groups,{BASE}") == ["board", "staff"]
    assert wiki.find("-s", "base", base=user_dn("ben")) == ["ben"]
    for dn, assertion, code in [
        (group_dn("board"), f"member:{user_dn('ana')}", TRUE),
        (group_dn("board"), f"member:{user_dn('ben')}", FALSE),
        (user_dn("eve"), "uid:eve", NO_SUCH_OBJECT),
    ]:
        assert wiki.run("ldapcompare", dn, assertion).returncode == code


def test_pages_and_size_limits(wiki):
    everything, paged = wiki.find(), ["-E", "!pr=2/noprompt"]
    assert wiki.find(*paged) == wiki.find("-z", "7") == everything
    assert wiki.run("ldapsearch", "-b", BASE, *paged).stdout.count("result: 0 Success") == 4
    for options in [], paged:
        assert wiki.find("-z", "3", *options, code=SIZE_LIMIT) == everything[:3]


def test_application_binds_only_as_itself(wiki, mail):
    assert wiki.run("ldapwhoami", "-D", wiki.dn, "-w", wiki.secret).stdout == f"dn:{wiki.dn}\n"
    assert wiki.find("-D", wiki.dn, "-w", wiki.secret) == wiki.find()
    for dn, secret in (wiki.dn, mail.secret), (mail.dn, mail.secret), (mail.dn, wiki.secret), (wiki.dn, ""), ("", "x"):
        assert wiki.bind(dn, secret) == INVALID_CREDENTIALS


def test_writes_and_unsupported_requests_are_refused(wiki):
    for change in "add\nsn: x", "delete", "modify\nreplace: sn\nsn: x", "modrdn\nnewrdn: uid=x\ndeleteoldrdn: 1":
        assert wiki.run("ldapmodify", input=f"dn: {user_dn('ana')}\nchangetype: {change}\n").returncode == UNWILLING
    assert "read-only" in wiki.run("ldappasswd", "-s", "new", user_dn("ana")).stdout
    optional_tls = wiki.run("ldapwhoami", "-Z")
    assert "turn StartTLS off" in optional_tls.stderr and optional_tls.stdout == "anonymous\n"
    wiki.search("-P", "2", code=PROTOCOL_ERROR)
    wiki.search("-e", "!noop", code=CRITICAL_EXTENSION)
    wiki.search(f"(|{'(cn=a)' * 512})", code=ADMIN_LIMIT)


def test_invalid_requests_end_only_their_connection(wiki):
    with wiki.connection() as bystander:
        for request in b"\x04\x01x", b"\x30\x84\x7f\xff\xff\xff".ljust(32 * 1024):
            with wiki.connection() as client:
                client.sendall(request)
                assert client.makefile("rb").read().endswith(NOTICE_OF_DISCONNECTION)
        assert "too deeply nested" in wiki.run("ldapsearch", "(!" * 40 + "(cn=a)" + ")" * 40).stdout
        bystander.sendall(ANONYMOUS_BIND)
        assert bystander.recv(100)


def test_connections_are_limited_for_each_application(home, wiki, mail):
    with ExitStack() as stack:
        for _ in range(120):
            stack.enter_context(wiki.connection())
        with pytest.raises(ConnectionError):
            for _ in range(9):
                stack.enter_context(wiki.connection())
        assert mail.find("(uid=ana)") == ["ana"]
    wait_until(lambda: "refused a connection of wiki" in home.log(), 30, "the refusal is logged")
    wait_until(lambda: wiki.bind("", "") == 0, 30, "the connections are released")


def test_user_binds_only_with_a_device_password(home, wiki, mail):
    dn, password = user_dn("flo"), device_password(home, mail_user(home, "flo"))["password"]
    assert re.fullmatch(r"[a-z]{5}(-[a-z]{5}){3}", password)
    assert mail.bind(dn, password) == mail.bind(dn.upper(), password.upper().replace("-", "")) == 0
    for wrong in PASSWORD, "", "-", password[:-1], mail.secret:
        assert mail.bind(dn, wrong) == INVALID_CREDENTIALS
    assert mail.bind(user_dn("ana"), password) == wiki.bind(dn, password) == INVALID_CREDENTIALS
    with pytest.raises(LoginRefused):
        log_in(home, "flo", password)
    for end, restore in (["suspend"], ["resume"]), (["group", "remove", "mail"], ["group", "add", "mail"]):
        home.run_json("user", *end, "flo")
        assert mail.bind(dn, password) == INVALID_CREDENTIALS
        assert not mail.find("(uid=flo)") and not any(dn in line for line in mail.search())
        home.run_json("user", *restore, "flo")
        assert mail.bind(dn, password) == 0
    new_user(home, "flo")  # A recovery.
    assert mail.bind(dn, password) == INVALID_CREDENTIALS
    assert password not in home.log()


def test_namesake_cannot_bind_as_a_deleted_user(home, mail):
    old = device_password(home, mail_user(home, "gus"))
    home.run_json("user", "delete", "gus")
    new = device_password(home, mail_user(home, "gus"))
    assert mail.find("(uid=gus*)") == [new["login_name"]] and not mail.find("(uid=gus)")
    for name, device in (old, old), (old, new), (new, old):
        assert mail.bind(user_dn(name["login_name"]), device["password"]) == INVALID_CREDENTIALS
    assert mail.bind(user_dn(new["login_name"]), new["password"]) == 0


def test_device_passwords_are_confirmed_named_and_bounded(home, mail):
    session = new_user(home, "hal")
    confirmed = confirmation(home, session)

    def add(name, **fields):
        return post_signed(home, session, "add-device-password", confirmed | {"name": name} | fields)["password"]

    with pytest.raises(LoginRefused, match="none of your applications"):
        add("phone")
    home.run_json("user", "group", "add", "mail", "hal")
    with pytest.raises(LoginRefused, match="confirmation"):
        add("phone", confirmation="")
    passwords = [add(str(number)) for number in range(10)]
    for name, why in {" ": "one line", "a\nb": "one line", "x" * 41: "one line", "0": "already", "10": "limit"}.items():
        with pytest.raises(LoginRefused, match=why):
            add(name)
    post_signed(home, session, "remove-device-password", {"name": "1"})
    assert [mail.bind(user_dn("hal"), one) for one in passwords[:3]] == [0, INVALID_CREDENTIALS, 0]
    listed = post_signed(home, session, "methods")["device_passwords"]
    assert [one.keys() for one in listed] == [{"name", "created_ms"}] * 9


def test_account_page_shows_a_device_password_once(home, mail):
    with launch_chromium() as chromium, browser_profile(chromium) as profile:
        page = profile.new_page()
        page.goto(home.ready["console"])
        user = ConsoleUser(page)
        submit(user.main, "Log in", User_name=mail_user(home, "ida")["user"], Password=PASSWORD)
        open_account(user)
        user.click("New device password")
        submit(user.dialog, "Confirm", Current_password=PASSWORD)
        submit(user.dialog, "Create", Device="Ida's <b>phone")
        password = user.dialog.get_by_label("Password", exact=True).input_value()
        assert mail.bind(user_dn(user.dialog.get_by_label("User name").input_value()), password) == 0
        user.dialog.get_by_role("button", name="Done").click()
        user.check_view("device-passwords")
        user.main.get_by_role("row", name="Ida's <b>phone").get_by_role("button", name="Remove").click()
        user.dialog.get_by_role("button", name="Remove").click()
        expect(user.main).to_contain_text("No device passwords yet")
        assert mail.bind(user_dn("ida"), password) == INVALID_CREDENTIALS


def test_service_exits_when_idle_and_starts_again(home, wiki):
    wait_until(lambda: home.services()["_ldap"]["state"] == "idle", 60, "the service exits")
    assert wiki.find("(uid=ana)") == ["ana"]
