#!/usr/bin/env python3
"""Serves a generated site with Trousseau, nginx and Caddy, and compares their CPU time per request
and the load time of a page in Chromium. Needs h2load, openssl, Chromium and Playwright.

All servers get the same files with their gzip variants, and the same certificate."""

import argparse
import asyncio
import gzip
import os
import re
import shutil
import socket
import statistics
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from playwright.sync_api import Browser, sync_playwright
from processes import cpu_seconds, free_port, run, start

HOST = "site.example.org"
ROUND_TRIP = 0.05
ROUNDS = 9
CLIENTS = 50
VISITS = 1000
TEXT = {".html", ".css", ".js", ".json", ".svg"}

NGINX = """daemon off; worker_processes auto; pid {work}/nginx.pid; error_log {work}/nginx.log; {user}
events {{ worker_connections 4096; }}
http {{
    types {{ text/html html; text/css css; text/javascript js; application/json json; image/png png; }}
    access_log off; sendfile on; gzip_static on; keepalive_requests 1000000;
    client_body_temp_path {work}/tmp; proxy_temp_path {work}/tmp; fastcgi_temp_path {work}/tmp;
    uwsgi_temp_path {work}/tmp; scgi_temp_path {work}/tmp;
    server {{
        listen 127.0.0.1:{port} ssl http2; root {work}/site;
        ssl_protocols TLSv1.3; ssl_certificate {work}/chain.pem; ssl_certificate_key {work}/key.pem;
    }}
}}
"""
CADDY = """{{
    admin off
    auto_https off
    servers {{
        protocols h1 h2
    }}
}}
https://:{port} {{
    bind 127.0.0.1
    tls {work}/chain.pem {work}/key.pem
    root * {work}/site
    file_server {{
        precompressed gzip
    }}
}}
"""


@dataclass
class Server:
    name: str
    port: int
    pid: int


def prepare(site: Path, work: Path) -> None:
    shutil.copytree(site, work / "site")
    for file in [file for file in (work / "site").rglob("*") if file.suffix in TEXT]:
        file.with_name(f"{file.name}.gz").write_bytes(gzip.compress(file.read_bytes()))
    request = f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={HOST}"
    extensions = ["-addext", f"subjectAltName=DNS:{HOST}", "-addext", "basicConstraints=CA:FALSE"]
    run("openssl", *request.split(), *extensions, "-keyout", work / "key.pem", "-out", work / "chain.pem")


def start_trousseau(stack: ExitStack, work: Path, program: Path) -> Server:
    port, node = free_port(), [program, "--data", work / "data"]
    addresses = ["--https", f"127.0.0.1:{port}"]
    for option in ("--s3", "--web", "--http"):
        addresses += [option, f"127.0.0.1:{free_port()}"]
    process = start(stack, work, *node, "up", "--json", "--web-domain", HOST.partition(".")[2], *addresses)
    if not process.stdout or not process.stdout.readline():
        raise SystemExit("the node did not start")
    (work / "both.pem").write_text((work / "chain.pem").read_text() + (work / "key.pem").read_text())
    run(*node, "certificate", "add", "--file", work / "both.pem")
    run(*node, "site", "deploy", work / "site", "--site", HOST.partition(".")[0])
    return Server("Trousseau", port, process.pid)


def start_nginx(stack: ExitStack, work: Path, program: Path) -> Server:
    port, config = free_port(), work / "nginx.conf"
    config.write_text(NGINX.format(work=work, port=port, user="" if os.geteuid() else "user root;"))
    return Server("nginx", port, start(stack, work, program, "-e", work / "nginx.log", "-c", config).pid)


def start_caddy(stack: ExitStack, work: Path, program: Path) -> Server:
    port, config = free_port(), work / "Caddyfile"
    config.write_text(CADDY.format(work=work, port=port))
    return Server("Caddy", port, start(stack, work, program, "run", "--config", config).pid)


def wait_for(server: Server) -> None:
    for _ in range(100):
        with suppress(OSError), socket.create_connection(("127.0.0.1", server.port)):
            return
        time.sleep(0.1)
    raise SystemExit(f"{server.name} accepts no connections")


def cpu_us_per_request(server: Server, paths: list[str], options: list[str]) -> float:
    requests, before = VISITS * len(paths), cpu_seconds(server.pid)
    common = ["-n", requests, "-H", "accept-encoding: gzip", f"--connect-to=127.0.0.1:{server.port}"]
    report = run("h2load", *common, *options, *(f"https://{HOST}:{server.port}{path}" for path in paths))
    used = cpu_seconds(server.pid) - before
    if not re.search(rf"status codes: {requests} 2xx", report):
        raise SystemExit(f"requests to {server.name} have failed:\n{report}")
    return used / requests * 1e6


async def delay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Forwards one direction of a connection, and delays each byte by half a round trip."""
    loop = asyncio.get_running_loop()
    with suppress(ConnectionError):
        while piece := await reader.read(1 << 20):
            loop.call_later(ROUND_TRIP / 2, writer.write, piece)
    loop.call_later(ROUND_TRIP / 2, writer.close)


def distant_port(port: int) -> int:
    """Starts a proxy that adds a round trip to the TCP handshake and to all later exchanges.
    It emulates neither a bandwidth limit nor slow start."""

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await asyncio.sleep(ROUND_TRIP)
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(delay(reader, far_writer), delay(far_reader, writer))

    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    proxy = asyncio.run_coroutine_threadsafe(asyncio.start_server(forward, "127.0.0.1", 0), loop).result()
    return int(proxy.sockets[0].getsockname()[1])


def load(browser: Browser, port: int, page_path: str) -> tuple[float, list[str]]:
    """A first visit: the milliseconds until the load event, and the paths that were fetched."""
    paths: list[str] = []
    with browser.new_context() as context:
        page = context.new_page()
        page.on("response", lambda response: paths.append(urlsplit(response.url).path) if response.ok else None)
        page.goto(f"https://{HOST}:{port}{page_path}")
        milliseconds = page.evaluate("performance.getEntriesByType('navigation')[0].loadEventStart")
        page.wait_for_load_state("networkidle")
    return float(milliseconds), paths


def row(title: str, servers: list[Server], measure: Callable[[Server], float]) -> None:
    """Prints the medians of several rounds, in which the servers take turns."""
    rounds = [[measure(server) for server in servers] for _ in range(ROUNDS)]
    medians = [statistics.median(values) for values in zip(*rounds, strict=True)]
    print(
        f"| {title} | {' | '.join(f'{value:.0f}' for value in medians)} | {medians[0] / medians[1]:.2f} |", flush=True
    )


def compare(servers: list[Server], browser: Browser, page: str) -> None:
    distant = {server.name: distant_port(server.port) for server in servers}
    _, paths = load(browser, servers[0].port, page)
    print(f"The page has {len(paths)} files: {' '.join(paths)}\n")
    print("| | Trousseau | nginx | Caddy | ratio to nginx |\n|---|---:|---:|---:|---:|")
    for title, options in {
        "HTTP/2, a connection per visit": f"-c {VISITS} -r 2 --rate-period 10ms -m {len(paths)}",
        "HTTP/2, open connections": f"-c {CLIENTS} -m {len(paths)}",
        "HTTP/1.1, open connections": f"-c {CLIENTS} --h1",
    }.items():
        row(f"CPU µs per request: {title}", servers, lambda server: cpu_us_per_request(server, paths, options.split()))
    row("ms until the load event", servers, lambda server: load(browser, distant[server.name], page)[0])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("trousseau", "nginx", "caddy"):
        parser.add_argument(name, type=Path, help="the program")
    parser.add_argument("site", type=Path, help="the directory that the generator has written")
    parser.add_argument("--page", default="/", help="the path of the page")
    options = parser.parse_args()
    with ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        prepare(options.site, work)
        servers = [
            start_trousseau(stack, work, options.trousseau),
            start_nginx(stack, work, options.nginx),
            start_caddy(stack, work, options.caddy),
        ]
        for server in servers:
            wait_for(server)
        flags = ["--ignore-certificate-errors", f"--host-resolver-rules=MAP {HOST} 127.0.0.1, MAP * ~NOTFOUND"]
        chromium = stack.enter_context(sync_playwright()).chromium
        compare(servers, chromium.launch(executable_path=shutil.which("chromium"), args=flags), options.page)


if __name__ == "__main__":
    main()
