#!/usr/bin/env python3
"""Runs a command, writes the CPU seconds of all its processes to a file, and exits with the command's code.

    measure.py FILE LOG LIMIT_S COMMAND...

After LIMIT_S seconds, which may be `inf`, it kills the command and every process that the command has started.
Unlike `time`, it includes the nodes of `overlay up --detach`, which outlive the process that started them.
The command's output and errors go to LOG, and from there to standard output. A node that is left running would keep a pipe open.
"""

import ctypes
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

PR_SET_CHILD_SUBREAPER = 36


def children():
    found = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            if int(stat.read_bytes().rpartition(b")")[2].split()[1]) == os.getpid():
                found.append(int(stat.parent.name))
    return found


def kill_descendants():
    """Kills one generation after the other, as this process inherits the orphans."""
    while pids := children():
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)


if sys.platform == "linux":
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
# The command gets these signals too, and needs time to stop its nodes.
for number in (signal.SIGINT, signal.SIGTERM):
    signal.signal(number, lambda *_: None)
with open(sys.argv[2], "ab") as writer, open(sys.argv[2], "rb") as reader:
    deadline = time.monotonic() + float(sys.argv[3])
    command = subprocess.Popen(sys.argv[4:], stdout=writer, stderr=writer)
    pid = None
    while pid != command.pid:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if pid == 0 and time.monotonic() > deadline:
            kill_descendants()
            os.write(writer.fileno(), f"\nkilled, because it had not ended after {sys.argv[3]} s\n".encode())
            pid, status = command.pid, signal.SIGKILL
        sys.stdout.buffer.write(reader.read())
        sys.stdout.buffer.flush()
        if pid == 0:
            time.sleep(0.02)
times = os.times()
Path(sys.argv[1]).write_text(f"{times.children_user + times.children_system:.0f}\n")
code = os.waitstatus_to_exitcode(status)
sys.exit(code if code >= 0 else 128 - code)
