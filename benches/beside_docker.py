#!/usr/bin/env python3
"""Runs the same Compose files on Trousseau and on Debian's Docker, and prints start times, memory,
latency and throughput as a Markdown table. Needs root, and the Python environment of qemu-tests.

Ports are published on 127.0.0.1, where Docker uses its userland proxy. Docker has loaded the image
before the measurement, while each installation on Trousseau unpacks it."""

import argparse
import socket
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from statistics import median

from processes import process_tree

sys.path.append(str(Path(__file__).resolve().parents[1] / "qemu-tests/harness"))

from engines import Docker, Trousseau, box_image, check, docker, trousseau  # type: ignore[import-not-found]
from guests import compiled  # type: ignore[import-not-found]
from images import add  # type: ignore[import-not-found]

PAIR_PORT, FIRST_PORT = 8000, 8001
PASSES = 3
RESTARTS_MAX = 5
START_TIMEOUT_S = 120
# The processes of the last command end within this time.
SETTLE_S = 3
TRAFFIC_ROWS = ["round trip, µs", "new connection, µs", "download, MB/s"]

Figures = dict[str, float]


def write_project(work: Path, port: int, more_services: str = "") -> Path:
    project = work / f"app-{port}"
    project.mkdir(exist_ok=True)
    server = f"server: {{image: box, mem_limit: 64m, ports: ['127.0.0.1:{port}:80']}}"
    (project / "compose.yaml").write_text(f"services:\n  {server}\n  {more_services}\n")
    return project


def answers(port: int) -> bool:
    with suppress(OSError), socket.create_connection(("127.0.0.1", port), START_TIMEOUT_S) as server:
        server.sendall(b"e")
        return server.recv(1) == b"e"
    return False


def first_reply_ms(command: Callable[[Path], None], project: Path, port: int) -> float:
    """The time from the start of a command until the application answers."""
    with ThreadPoolExecutor() as threads:
        start = time.monotonic()
        running = threads.submit(command, project)
        while not answers(port):
            if running.done():
                running.result()
            if time.monotonic() - start > START_TIMEOUT_S:
                raise SystemExit(f"{project.name} does not answer")
            time.sleep(0.005)
        elapsed = time.monotonic() - start
        running.result()
    return elapsed * 1000


def memory_mib(pid: int) -> float:
    """The proportional set size of a process and its descendants, which excludes kernel memory."""
    time.sleep(SETTLE_S)
    kib = 0
    for member in process_tree(pid):
        with suppress(FileNotFoundError, ProcessLookupError):
            lines = Path(f"/proc/{member}/smaps_rollup").read_text().splitlines()
            kib += sum(int(line.split()[1]) for line in lines if line.startswith("Pss:"))
    return kib / 1024


def measure_traffic(engine: Docker | Trousseau, work: Path, seconds: float) -> Figures:
    project = write_project(work, PAIR_PORT, "client: {image: box}")
    first_reply_ms(engine.up, project, PAIR_PORT)

    def inside(service: str, script: str) -> str:
        check(result := engine.exec(project, service, script))
        return str(result.stdout)

    address = inside("server", "hostname -i").split()[0]
    clients: dict[str, Callable[[], str]] = {
        "published port": lambda: engine.network.run(work / "traffic", "127.0.0.1", PAIR_PORT, seconds),
        "between containers": lambda: inside("client", f"traffic {address} 80 {seconds}"),
    }
    figures = {}
    for path, client in clients.items():
        passes = [client().split() for _ in range(PASSES)]
        for index, row in enumerate(TRAFFIC_ROWS):
            figures[f"{path}: {row}"] = median(float(one[index]) for one in passes)
    engine.down(project)
    return figures


def measure(engine: Docker | Trousseau, work: Path, count: int, seconds: float) -> Figures:
    figures = {"memory without applications, MiB": memory_mib(engine.pid)}
    traffic = measure_traffic(engine, work, seconds)
    projects = [(write_project(work, port), port) for port in range(FIRST_PORT, FIRST_PORT + count)]
    installations = [first_reply_ms(engine.up, project, port) for project, port in projects]
    figures[f"memory with {count} idle applications, MiB"] = memory_mib(engine.pid)
    starts = []
    for project, port in projects[:RESTARTS_MAX]:
        engine.stop(project)
        starts.append(first_reply_ms(engine.start, project, port))
    figures["installation until the first reply, ms"] = median(installations)
    figures["start until the first reply, ms"] = median(starts)
    return figures | traffic


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("trousseau", type=Path, help="the program")
    parser.add_argument("--applications", type=int, default=50, help="the number of idle applications")
    parser.add_argument("--seconds", type=float, default=0.5, help="the duration of each pass of traffic")
    options = parser.parse_args()
    if options.applications < 1 or options.seconds <= 0:
        parser.error("--applications and --seconds must be positive")
    columns = []
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        program = compiled(Path(__file__).parent / "src/traffic.c", work).read_bytes()
        image = box_image(work / "box.tar", ["traffic"], lambda tar: add(tar, "bin/traffic", program))
        for started in trousseau(image, options.trousseau.resolve()), docker(image):
            with started as engine, engine.network.entered():
                columns.append(measure(engine, work, options.applications, options.seconds))
    ours, theirs = columns
    print("| | Trousseau | Docker | ratio |\n|---|---:|---:|---:|")
    for row, value in ours.items():
        print(f"| {row} | {value:,.0f} | {theirs[row]:,.0f} | {value / theirs[row]:.2f} |")


if __name__ == "__main__":
    main()
