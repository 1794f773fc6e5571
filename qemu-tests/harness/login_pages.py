"""Steps on the login and account pages of the web console, for a `ConsoleUser`."""


def open_invitation(home, user, name, *options):
    link = home.run_json("user", "invite", name, *options)["link"]
    link = link.replace("127.0.0.1", "localhost")
    user.page.goto(link)
    user.sees("Choose how you will log in")
    assert "token" not in user.page.url
    return link


def submit(scope, button, **fields):
    for label, value in fields.items():
        scope.get_by_label(label.replace("_", " "), exact=True).fill(value)
    scope.get_by_role("button", name=button, exact=True).click()


def open_account(user):
    user.page.get_by_title("Account").click()
    user.sees("How you log in")


def log_out(user):
    user.page.get_by_role("button", name="Log out").click()
    user.sees("forgotten password")


def add_authenticator(page):
    devtools = page.context.new_cdp_session(page)
    devtools.send("WebAuthn.enable")
    features = dict.fromkeys(["hasResidentKey", "hasUserVerification", "isUserVerified"], True)
    devtools.send(
        "WebAuthn.addVirtualAuthenticator", {"options": {"protocol": "ctap2", "transport": "internal", **features}}
    )


def log_in_again_with_passkey(user):
    log_out(user)
    user.click("Log in with a passkey")
    open_account(user)
    user.sees("Passkey, used")
