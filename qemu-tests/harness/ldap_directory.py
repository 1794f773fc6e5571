"""Lets OpenLDAP's clients use the directory as an application sees it."""

import os
import socket
import subprocess
from contextlib import contextmanager

from clients import need
from console import console_options, fetch
from guests import app_install
from home import Home, wait_until
from logins import PASSWORD, new_user, post_signed
from ports import free_port
from replicated import output, shell_image

BASE = "dc=trousseau"
ANONYMOUS_BIND = bytes.fromhex("300c020101600702010304008000")
BIND_SUCCESS = bytes.fromhex("300c02010161070a010004000400")


def user_dn(name):
    return f"uid={name},ou=users,{BASE}"


def group_dn(name):
    return f"cn={name},ou=groups,{BASE}"


def confirmation(home, session):
    return post_signed(home, session, "confirm", {"method": "password", "user": session["user"], "password": PASSWORD})


def device_password(home, session, name="phone"):
    return post_signed(home, session, "add-device-password", confirmation(home, session) | {"name": name})


class LdapApplication:
    """An application that relays a port of the loopback interface to `ldap:389`."""

    def __init__(self, home, directory, name, groups):
        self.port, shell = free_port(), f"127.0.0.1:{free_port()}"
        image = shell_image(directory / f"{name}.tar", "nc -ll -p 8389 -e nc ldap 389 &")
        listeners = ["--listen", f"{shell}:8080", "--listen", f"127.0.0.1:{self.port}:8389"]
        app_install(home, name, image, "--ldap", groups, *listeners)
        self.dn, self.secret = output(shell, "echo $LDAP_BIND_DN $LDAP_BIND_PASSWORD").split()
        wait_until(lambda: self.bind("", "") == 0, 60, "the application relays LDAP")

    def run(self, tool, *args, input=""):
        """The exit status of these tools is LDAP's result code."""
        need(tool)
        command = [tool, "-x", "-H", f"ldap://127.0.0.1:{self.port}", *args]
        environment = os.environ | {"LDAPNOINIT": "1"}
        return subprocess.run(command, input=input, env=environment, capture_output=True, text=True, timeout=60)

    def bind(self, dn, password):
        return self.run("ldapwhoami", "-D", dn, "-w", password).returncode

    def search(self, *args, base=BASE, code=0):
        """The lines of the result."""
        done = self.run("ldapsearch", "-LLL", "-o", "ldif-wrap=no", "-b", base, *args)
        assert done.returncode == code, done.stderr
        return [line for line in done.stdout.splitlines() if line and not line.startswith("#")]

    def find(self, *args, **options):
        """The first value in the name of each result."""
        return [line.split(",")[0].split("=")[1] for line in self.search(*args, "1.1", **options)]

    @contextmanager
    def connection(self):
        """A socket on which the server has responded."""
        with socket.create_connection(("127.0.0.1", self.port), 60) as client:
            client.sendall(ANONYMOUS_BIND)
            if client.recv(100) != BIND_SUCCESS:
                raise ConnectionRefusedError
            yield client


@contextmanager
def login_services(directory, **options):
    """A node on which `_identity` and `_ldap` have served requests, and still run."""
    config = directory / "issuer.toml"
    config.write_text('[console]\nurl = "https://console.example.test"\n')
    with Home.start(options=["--config", str(config), *console_options()], **options) as home:
        session = new_user(home, "ana")
        home.run_json("user", "group", "create", "staff")
        home.run_json("user", "group", "add", "staff", "ana")
        mail = LdapApplication(home, directory, "mail", "staff")
        assert mail.bind(user_dn("ana"), device_password(home, session)["password"]) == 0
        assert mail.find("(uid=*)") == ["ana"]
        wait_until(lambda: fetch(home, "/oidc/keys")[0] == 200, 120, "the signing key is generated")
        with mail.connection():
            yield home


def exercise_login_services(learner, inside, directory):
    """The workload for the system-call profiles of `identity` and `ldap`. Returns the log."""
    with login_services(directory, built=learner / "trousseau", inside=inside) as home:
        assert home.stop(60) == 0
        return home.log()
