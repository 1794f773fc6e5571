"""The mesh address of a node, as seen by other nodes and by any other host on the network."""

import socket

import pytest

from home import USERS, Home


def services(home):
    return set(home.services())


def read_until_close(port, request):
    """Sends these bytes; returns what the node sends before it closes the connection."""
    with socket.create_connection(("127.0.0.1", port), timeout=60) as connection:
        connection.sendall(request)
        response = b""
        while part := connection.recv(4096):
            response += part
        return response


@pytest.mark.parametrize("user", USERS)
def test_mesh_address_rejects_connections_without_a_key(user):
    with Home.start(user=user, mesh=True) as home:
        assert "relay" in services(home)
        for request in (b"GET / HTTP/1.1\r\n\r\n", b"\x16\x03\x01\x00\x04\x02\x00\x00\x00", b"\x17\x03\x03\xff\xff"):
            try:
                response = read_until_close(home.mesh_port, request)
            except ConnectionResetError:
                response = b""
            assert len(response) < 20, "at most a TLS alert"
        home.put("k", b"it serves on")
        assert home.get("k") == b"it serves on"
        assert not home.alarms()
        missing = [what for what in home.run_json("status")["limits_missing"] if "kernel TLS" in what]
        in_kernel = "with TLS in the kernel" in home.log()
        assert in_kernel or len(missing) == 1, "the node reports whether the kernel or the relay encrypts"


def test_single_node_has_no_mesh_listener_and_no_relay():
    with Home.start() as home:
        assert "relay" not in services(home)
        assert not [what for what in home.run_json("status")["limits_missing"] if "kernel TLS" in what]
        assert "mesh" not in home.log()
