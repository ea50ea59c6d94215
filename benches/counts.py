#!/usr/bin/env python3
"""Counts the allocations, thread switches and system calls of one short statement and of one write of one row.

    python3 benches/counts.py target/debug/overlay old/overlay

Requires Linux, `nm`, `perf`, `strace`, the permission to trace a process, and programs that have their symbols. One client sends the
requests of `live.py dashboards` one after the other, to a table with a tail. Each count comes from a pass of its own, because tracing
changes how threads interleave. The counts include the node's periodic work, which is why a slow build has a few more.
"""

import argparse
import contextlib
import functools
import itertools
import os
import random
import re
import signal
import subprocess
import tempfile
from pathlib import Path

from live import PANELS, History, Overlay, load, panel, read, write

ALLOCATING_FUNCTIONS = "mi_(?:malloc|zalloc|realloc)_aligned"


def allocator_addresses(program, pid):
    """Returns the addresses in the process of the functions that Rust's global allocator calls."""
    symbols = subprocess.run(["nm", "--no-sort", program], capture_output=True, text=True, check=True).stdout
    offsets = re.findall(rf"^(\w+) [Tt] {ALLOCATING_FUNCTIONS}$", symbols, re.M)
    if not offsets:
        raise SystemExit(f"{program} has no symbols; use a debug build, or build with strip = false")
    mapping = next(line for line in Path(f"/proc/{pid}/maps").read_text().splitlines() if line.endswith(program))
    return [int(mapping.partition("-")[0], 16) + int(offset, 16) for offset in offsets]


def count_events(pid, events, send):
    """Returns the sum of these perf events while `send` runs."""
    # perf starts the command after it has attached, and counts until the command ends.
    command = ["perf", "stat", "-x,", "-e", ",".join(events), "-p", str(pid), "--", "sh", "-c", "echo; cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as perf:
        perf.stdout.readline()
        send()
        _, report = perf.communicate()
    counts = re.findall(r"^(\d+),", report, re.M)
    if len(counts) != len(events):
        raise SystemExit(f"perf failed: {report}")
    return sum(map(int, counts))


def count_system_calls(pid, send):
    """Returns the number of calls by name while `send` runs, most frequent first, and their `total`."""
    with tempfile.NamedTemporaryFile("r") as report:
        command = ["strace", "-f", "-c", "-S", "calls", "-U", "name,calls", "-o", report.name, "-p", str(pid)]
        with subprocess.Popen(command, stderr=subprocess.PIPE) as strace:
            # The first line reports that it has attached.
            strace.stderr.readline()
            try:
                send()
            finally:
                strace.send_signal(signal.SIGINT)
                strace.communicate()
        return {name: int(calls) for name, calls in re.findall(r"^(\w+) +(\d+)$", report.read(), re.M)}


def measure(program, arguments, stack):
    random.seed(1)
    history = History(arguments)
    server = Overlay(stack, program)
    load([server], history)
    [pid] = server.pids
    keys = zip(itertools.cycle(history.sensors), itertools.count(history.end, 1000))
    breakpoints = [f"mem:{address:#x}:x" for address in allocator_addresses(program, pid)]

    def send(name, count):
        if name == "write":
            write(server, ((1, history.line("new", *key)) for key in itertools.islice(keys, count)), 1)
        else:
            read(server, (panel(name, history) for _ in range(count)))

    send("write", arguments.tail)
    requests = arguments.requests
    for name in [*arguments.panels, "write"]:
        send(name, 3)
        one_pass = functools.partial(send, name, requests)
        switches = count_events(pid, ["context-switches"], one_pass) / requests
        allocations = count_events(pid, breakpoints, one_pass) / requests
        calls = count_system_calls(pid, one_pass)
        total = calls.pop("total") / requests
        frequent = ", ".join(f"{call} {count / requests:.1f}" for call, count in calls.items() if count >= requests / 2)
        print(f"  {name:6} {allocations:6,.0f} allocations, {switches:4.1f} thread switches, {total:4.1f} system calls ({frequent})")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs="+", type=os.path.realpath, metavar="PROGRAM")
    parser.add_argument("--panels", nargs="+", choices=PANELS, default=["hour"], help="the statements (default: hour)")
    parser.add_argument("--requests", type=int, default=40, help="the requests in a pass (default: %(default)s)")
    parser.add_argument("--preload", type=int, default=50_000, help="the flushed rows (default: %(default)s)")
    parser.add_argument("--tail", type=int, default=300, help="the rows that are then written one by one (default: %(default)s)")
    parser.add_argument("--sensors", type=int, default=50, help="the number of sensors, at least 10 (default: %(default)s)")
    arguments = parser.parse_args()
    for program in arguments.programs:
        print(program)
        with contextlib.ExitStack() as stack:
            measure(program, arguments, stack)


if __name__ == "__main__":
    main()
