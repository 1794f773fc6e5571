"""The built-in services that run only while they have clients."""

import socket

from home import START_TIMEOUT

SYSTEM_SERVICES = {"_config", "_disks", "_updater", "_apps"}
STOP_WHEN_IDLE = {
    "accounts", "backup", "backup-writer", "pages", "_identity", "_ldap", "_mailer", "_monitor",
    "_self-service", *SYSTEM_SERVICES,
}


def permanent_pids(services):
    """Name → pid for rows of `services --json`, without the services that come and go."""
    return {row["name"]: row["pid"] for row in services if row["name"] not in STOP_WHEN_IDLE}


def connect_to_backup(home):
    """A connection that `backup` has accepted. The service runs until it is closed, and for at
    least 10 s."""
    client = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    client.settimeout(START_TIMEOUT)
    client.connect(str(home.data / "run/backup.sock"))
    assert client.recv(1024)
    return client
