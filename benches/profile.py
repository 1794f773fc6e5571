#!/usr/bin/env python3
"""Breaks down the CPU time of each operation by where it is spent. Needs perf, nm and root.

benches/profile.py BENCHES TROUSSEAU [--compare REPORT] [BENCHES OPTION]...

Supports the default benchmark, also with --nodes, and --objects.

REPORT is a file with the output of BENCHES for the same options and --garage. The table then breaks
down the costs in that file, which are free of sampling, and shows an upper bound for each ratio.
"""

import re
import subprocess
import sys
import tempfile
from bisect import bisect
from collections import Counter, defaultdict
from pathlib import Path

# A kernel sample is attributed to the innermost matching function on its stack.
KERNEL = {
    "new pages": re.compile("^(post_alloc_hook|clear_page|clear_huge_page|folio_zero_user)"),
    "TCP": re.compile("^(tcp_|inet_|net_rx_action|do_sendfile)"),
    "files": re.compile("^(ext4_|xfs_|btrfs_|filemap_|blk_|do_fsync|do_sys_open|io_wq_|__do_sys_io_uring)"),
}
OTHER_KERNEL = "messages, wake-ups"
# A user-space function is attributed to the first category that matches.
PROGRAM = {
    "hashes": "md5|blake3|sha2|crc_fast|xxh",
    "encryption": "ring_core|aes_|aesni|gcm_|[Cc]ha[Cc]ha20|rustls",
    "database, Raft": "fjall|lsm_tree|byteview|skiplist|crossbeam|quick_cache|interval_heap|memcmp|openraft",
    "HTTP, XML, event loop": r"\b(hyper|http|httparse|bytes|tokio|tokio_uring|mio|s3_wire::xml)::|write_iso8601",
    "copies, allocator": "memmove|memset|malloc|realloc|^c?free|_int_|unlink_chunk|runtime::heap",
    "rest": "",
}
PARTS = [*KERNEL, OTHER_KERNEL, *PROGRAM]
# All other parts follow from S3 and from the design.
AVOIDABLE = ["copies, allocator", "rest"]
# Background work is attributed to an operation for this many seconds after it, as in the benchmark.
SETTLE_S, OBJECTS_SETTLE_S = 0.3, 3
# Linux truncates the name of a thread to this length.
THREAD_NAME_MAX = 15


def output(*command):
    return subprocess.check_output(command, text=True)


def symbolizer(program):
    """Returns a lookup from offset to symbol, because perf cannot read the running sealed copy."""
    code = re.search(r"LOAD +(\S+) (\S+).* R E", output("readelf", "-lW", program))
    shift = int(code[2], 16) - int(code[1], 16)
    symbols = re.findall(r"(?m)^(\w+) [tTW] (.*)", output("nm", "-nC", program))
    starts = [int(address, 16) - shift for address, _ in symbols]
    return lambda offset: symbols[bisect(starts, offset) - 1][1]


def parse_costs(report, heading="CPU µs"):
    """The CPU time of each operation, from the column of the first table with this heading."""
    rows = [line.strip("| ").split(" | ") for line in re.search(r"(?m)(^\|.*\n)+", report)[0].splitlines()]
    column = next((number for number, title in enumerate(rows[0]) if title.startswith(heading)), None)
    if column is None:
        sys.exit(f"the first table of the report has no column {heading!r}")
    return {row[0]: float(row[column]) for row in rows[2:]}


def samples(data):
    """Thread, process, time and stack of each sample. A stack has addresses and names."""
    for sample in output("perf", "script", "-i", data, "-F", "comm,pid,time,ip,sym").split("\n\n"):
        head, *stack = sample.strip().split("\n")
        if stack:
            thread, process, time = head.rsplit(maxsplit=2)
            yield thread, process, float(time.rstrip(":")), [frame.split()[:2] for frame in stack]


def classify(stack, name_of):
    """Returns the category of a sample, and the name of its function."""
    address, _ = stack[0]
    if len(address) < 16:
        name = name_of(int(address, 16))
        return next(part for part, names in PROGRAM.items() if re.search(names, name)), name
    parts = (part for _, name in stack for part, names in KERNEL.items() if names.match(name))
    part = next(parts, OTHER_KERNEL)
    return part, f"kernel: {part}"


def ratios(cost: float, garage_cost: float, count: Counter[str]) -> list[str]:
    """The ratio to Garage, and what it would be if the avoidable parts cost nothing."""
    required = 1 - sum(count[part] for part in AVOIDABLE) / count.total()
    ratio = garage_cost / cost
    return [f"{ratio:.1f}", f"{ratio / required:.1f}"]


def print_table(costs, counts, columns, garage_costs=None):
    titles = ["all", *columns, *(["ratio", "ratio at most"] if garage_costs else [])]
    print("\n| µs |", " | ".join(titles), "|\n|---" + "|---:" * len(titles) + "|")
    for operation, count in counts.items():
        shares = [1] + [count[column] / count.total() for column in columns]
        cells = [f"{costs[operation] * share:.0f}" for share in shares]
        if garage_costs:
            cells += ratios(costs[operation], garage_costs[operation], count)
        print("|", operation, "|", " | ".join(cells), "|")


def main(benches, program, *options):
    compared_costs, garage_costs = {}, {}
    if options[:1] == ("--compare",):
        comparison, options = Path(options[1]).read_text(), options[2:]
        compared_costs, garage_costs = (parse_costs(comparison, name) for name in ("Trousseau", "Garage"))
    name_of, operation, client, last_seen = symbolizer(program), None, None, 0
    parts, threads, functions = (defaultdict(Counter) for _ in range(3))
    with tempfile.TemporaryDirectory() as directory:
        per_second, settle_s = ("250", OBJECTS_SETTLE_S) if "--objects" in options else ("2000", SETTLE_S)
        record = ["perf", "record", "-qg", "-F", per_second, "-o", f"{directory}/data"]
        report = output(*record, benches, "--binary", program, *options)
        print(report, end="", flush=True)
        costs = parse_costs(report)
        if compared_costs and (missing := costs.keys() - compared_costs.keys()):
            sys.exit(f"the report to compare with has no row for: {'; '.join(sorted(missing))}")
        # Client threads are named after their operation. A warm-up belongs to no operation.
        clients = {name[:THREAD_NAME_MAX].strip(): name for name in costs} | {"warm-up": None}
        for thread, process, time, stack in samples(f"{directory}/data"):
            if thread in clients:
                operation, client, last_seen = clients[thread], process, time
            elif operation and process != client and time - last_seen < settle_s:
                part, function = classify(stack, name_of)
                parts[operation][part] += 1
                threads[operation][re.sub(r"-\d+$", "", thread)] += 1
                functions[operation][function] += 1
    costs = compared_costs or costs
    print_table(costs, parts, PARTS, garage_costs)
    print_table(costs, threads, [name for name, _ in sum(threads.values(), Counter()).most_common(10)])
    for operation, count in functions.items():
        print(f"\n{operation}: {len(count)} functions")
        for name, number in count.most_common(10):
            print(f"{number / count.total():6.1%} {name[:100]}")


if __name__ == "__main__":
    main(*sys.argv[1:])
