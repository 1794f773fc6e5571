#!/usr/bin/env python3
"""Divides the processor time of each operation by where it is spent. Needs perf, nm and root.

benches/profile.py BENCHES TROUSSEAU [OPTION OF BENCHES]...
"""

import json
import re
import subprocess
import sys
import tempfile
from bisect import bisect
from collections import Counter, defaultdict

# Each function counts for the first part that matches.
PARTS = {
    "kernel": "^kernel$",
    "hashes": "md5|blake3|sha2|crc_fast|xxh",
    "copies, allocator": "memmove|memset|malloc|realloc|^c?free|_int_free|unlink_chunk",
    "database, Raft": "fjall|lsm_tree|byteview|skiplist|crossbeam|quick_cache|interval_heap|openraft",
    "HTTP, event loop": r"\b(hyper|http|httparse|bytes|tokio|tokio_uring|mio)::",
    "rest": "",
}


def output(*command):
    return subprocess.check_output(command, text=True)


def function_at(program):
    """The names of functions by their offsets. perf cannot read the sealed copy that runs."""
    code = re.search(r"LOAD +(\S+) (\S+).* R E", output("readelf", "-lW", program))
    shift = int(code[2], 16) - int(code[1], 16)
    symbols = re.findall(r"(?m)^(\w+) [tTW] (.*)", output("nm", "-nC", program))
    starts = [int(address, 16) - shift for address, _ in symbols]
    return lambda offset: symbols[bisect(starts, offset) - 1][1]


def main(benches, program, *options):
    with tempfile.TemporaryDirectory() as directory:
        record = ["perf", "record", "-qg", "-F", "2000", "-o", f"{directory}/data"]
        report = json.loads(output(*record, benches, "--binary", program, "--json", *options))
        samples = output("perf", "script", "-i", f"{directory}/data", "-F", "comm,pid,ip", "--max-stack", "1")
    costs = {one["name"]: one["cpu_us"] for one in report["operations"]}
    name_of, counts, operation, client, since = function_at(program), defaultdict(Counter), None, None, []
    for thread, process, address in re.findall(r"(?m)^(\S.*?) +(\d+) *\n\s+(\w+)$", samples):
        if thread in costs:  # the client's threads have the name of their operation
            counts[thread].update(since if thread == operation else [])
            operation, client, since = thread, process, []
        elif process != client:
            since.append("kernel" if len(address) == 16 else name_of(int(address, 16)))
    print("| µs | all |", " | ".join(PARTS), "|\n|---" + "|---:" * (len(PARTS) + 1) + "|")
    for operation, functions in counts.items():
        parts = Counter()
        for name, count in functions.items():
            parts[next(part for part, names in PARTS.items() if re.search(names, name))] += count
        shares = [1] + [parts[part] / max(parts.total(), 1) for part in PARTS]
        print("|", operation, "|", " | ".join(f"{costs[operation] * share:.0f}" for share in shares), "|")
    for operation, functions in counts.items():
        print(f"\n{operation}")
        for name, count in functions.most_common(10):
            print(f"{count / functions.total():6.1%} {name[:100]}")


if __name__ == "__main__":
    main(*sys.argv[1:])
