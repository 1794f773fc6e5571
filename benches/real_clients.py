#!/usr/bin/env python3
"""Uploads and downloads files with real S3 clients over TLS, and prints the node's CPU time per
file and the rate as a Markdown table. Needs boto3.

The clients have their default settings, apart from the endpoint, the key and the node's private
certificate authority. The node runs with its default settings, too."""

import argparse
import filecmp
import json
import os
import shutil
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import boto3  # type: ignore[import-untyped]
from processes import cpu_seconds, free_port, run, start

BUCKET = "clients"
# The name, the size and the number of the files of each case. Some clients split the largest.
SIZES = [("4 KiB", 4 << 10, 500), ("1 MiB", 1 << 20, 100), ("64 MiB", 64 << 20, 3)]
# The size of boto3's default connection pool.
BOTO3_THREADS = 10
# The node's background work is attributed to a transfer for this many seconds after it.
SETTLE_S = 0.3

# Copies all files between a directory and a prefix of the bucket.
Copy = Callable[[Path, str], object]


@dataclass
class Node:
    pid: int
    url: str
    access_key: str
    secret_key: str
    region: str
    authority: Path


@dataclass
class Client:
    name: str
    upload: Copy
    download: Copy


@dataclass
class Sample:
    node_cpu_s: float
    client_cpu_s: float
    elapsed_s: float


def start_node(stack: ExitStack, work: Path, program: Path) -> Node:
    node, https = [program, "--data", work / "data"], f"127.0.0.1:{free_port()}"
    addresses = ["--https", https, "--s3", f"127.0.0.1:{free_port()}", "--http", f"127.0.0.1:{free_port()}"]
    process = start(stack, work, *node, "up", "--json", "--acme", "none", *addresses)
    if not process.stdout or not (line := process.stdout.readline()):
        raise SystemExit("the node did not start")
    ready, authority = json.loads(line), work / "authority.pem"
    authority.write_text(run(*node, "certificate", "authority"))
    run(*node, "bucket", "create", BUCKET)
    return Node(process.pid, f"https://{https}", ready["access_key"], ready["secret_key"], ready["region"], authority)


def aws_environment(node: Node) -> dict[str, str]:
    return {
        "AWS_ACCESS_KEY_ID": node.access_key,
        "AWS_SECRET_ACCESS_KEY": node.secret_key,
        "AWS_DEFAULT_REGION": node.region,
        "AWS_CA_BUNDLE": str(node.authority),
        "AWS_EC2_METADATA_DISABLED": "true",
    }


def boto3_client(node: Node) -> Client:
    """One PutObject or GetObject for each file; the AWS CLI covers boto3's transfer manager."""
    session = boto3.Session(node.access_key, node.secret_key, region_name=node.region)
    s3 = session.client("s3", endpoint_url=node.url, verify=str(node.authority))

    def upload(directory: Path, prefix: str) -> None:
        def put(file: Path) -> None:
            s3.put_object(Bucket=BUCKET, Key=f"{prefix}/{file.name}", Body=file.read_bytes())

        with ThreadPoolExecutor(BOTO3_THREADS) as pool:
            list(pool.map(put, directory.iterdir()))

    def download(directory: Path, prefix: str) -> None:
        def get(key: str) -> None:
            (directory / Path(key).name).write_bytes(s3.get_object(Bucket=BUCKET, Key=key)["Body"].read())

        pages = s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix=f"{prefix}/")
        with ThreadPoolExecutor(BOTO3_THREADS) as pool:
            list(pool.map(get, pages.search("Contents[].Key")))

    return Client("boto3", upload, download)


def command_client(name: str, command: list[object], remote: str, settings: dict[str, str]) -> Client:
    """A program that takes a source and a destination. `remote` precedes the bucket's name."""

    def copy(source: str, destination: str) -> None:
        run(*command, f"{source}/", f"{destination}/", environment={**os.environ, **settings})

    return Client(
        name,
        lambda directory, prefix: copy(str(directory), f"{remote}{BUCKET}/{prefix}"),
        lambda directory, prefix: copy(f"{remote}{BUCKET}/{prefix}", str(directory)),
    )


def all_clients(node: Node, options: argparse.Namespace) -> list[Client]:
    clients = [boto3_client(node)]
    if options.aws:
        command = [options.aws, "--endpoint-url", node.url, "s3", "cp", "--recursive", "--only-show-errors"]
        clients.append(command_client("AWS CLI", command, "s3://", aws_environment(node)))
    if options.rclone:
        settings = {
            "RCLONE_S3_PROVIDER": "Other",
            "RCLONE_S3_ENDPOINT": node.url,
            "RCLONE_S3_ACCESS_KEY_ID": node.access_key,
            "RCLONE_S3_SECRET_ACCESS_KEY": node.secret_key,
            "RCLONE_CA_CERT": str(node.authority),
        }
        clients.append(command_client("rclone", [options.rclone, "copy"], ":s3:", settings))
    if options.mc:
        host = node.url.replace("//", f"//{node.access_key}:{node.secret_key}@")
        settings = {"MC_HOST_node": host, "MC_UPDATE": "off", "SSL_CERT_FILE": str(node.authority)}
        clients.append(command_client("mc", [options.mc, "--quiet", "cp", "--recursive"], "node/", settings))
    return clients


def measure(node: Node, copy: Copy, directory: Path, prefix: str) -> Sample:
    # The first four times are the CPU times of this process and of its exited children.
    node_before, client_before, begin = cpu_seconds(node.pid), sum(os.times()[:4]), time.monotonic()
    copy(directory, prefix)
    elapsed, client_cpu = time.monotonic() - begin, sum(os.times()[:4]) - client_before
    time.sleep(SETTLE_S)
    return Sample(cpu_seconds(node.pid) - node_before, client_cpu, elapsed)


def round_trip(node: Node, client: Client, work: Path, size: int, count: int) -> dict[str, Sample]:
    """Uploads new random files, downloads them, and compares them."""
    sent, received, prefix = work / "sent", work / "received", os.urandom(8).hex()
    names = [f"{number:06}" for number in range(count)]
    sent.mkdir()
    received.mkdir()
    for name in names:
        (sent / name).write_bytes(os.urandom(size))
    samples = {"upload": measure(node, client.upload, sent, prefix)}
    samples["download"] = measure(node, client.download, received, prefix)
    filecmp.clear_cache()
    if filecmp.cmpfiles(sent, received, names, shallow=False)[0] != names:
        raise SystemExit(f"{client.name} downloaded other files than it uploaded")
    shutil.rmtree(sent)
    shutil.rmtree(received)
    return samples


def print_rows(node: Node, clients: list[Client], work: Path, options: argparse.Namespace) -> None:
    for size_name, size, full_count in SIZES:
        count = max(1, int(full_count * options.scale))
        rows: dict[str, dict[str, list[Sample]]] = defaultdict(lambda: defaultdict(list))
        for client in clients * options.passes:
            for direction, sample in round_trip(node, client, work, size, count).items():
                rows[direction][client.name].append(sample)
        for direction, by_client in rows.items():
            for name, samples in by_client.items():
                node_us = statistics.median(sample.node_cpu_s for sample in samples) / count * 1e6
                client_us = statistics.median(sample.client_cpu_s for sample in samples) / count * 1e6
                rate = count / statistics.median(sample.elapsed_s for sample in samples)
                cells = f"{node_us:,.0f} | {client_us:,.0f} | {rate:,.1f} | {rate * size / 2**20:,.1f}"
                print(f"| {direction} {count} of {size_name} | {name} | {cells} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("trousseau", type=Path, help="the program")
    for name in ("aws", "rclone", "mc"):
        parser.add_argument(f"--{name}", metavar="PATH", help="also measure this client")
    parser.add_argument("--passes", type=int, default=3, help="repetitions; the table shows medians")
    parser.add_argument("--scale", type=float, default=1, help="multiply the number of files")
    options = parser.parse_args()
    with ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        # No client may use the user's settings, credentials or proxy.
        path = os.environ["PATH"]
        os.environ.clear()
        os.environ.update(PATH=path, HOME=str(work))
        node = start_node(stack, work, options.trousseau)
        clients = all_clients(node, options)
        print("The clients take turns. Their CPU time and rate include the start of a command-line program.\n")
        print("| files | client | node's CPU µs per file | client's CPU µs per file | files per s | MiB/s |")
        print("|---|---|---:|---:|---:|---:|")
        print_rows(node, clients, work, options)


if __name__ == "__main__":
    main()
