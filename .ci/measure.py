#!/usr/bin/env python3
"""Runs a command, writes the CPU seconds of all its processes to a file, and exits with the command's code.

    measure.py FILE COMMAND...

Unlike `time`, it includes the nodes of `overlay up --detach`, which outlive the process that started them.
"""

import ctypes
import os
import signal
import subprocess
import sys
from pathlib import Path

PR_SET_CHILD_SUBREAPER = 36

if sys.platform == "linux":
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
# The command gets these signals too, and needs time to stop its nodes.
for number in (signal.SIGINT, signal.SIGTERM):
    signal.signal(number, lambda *_: None)
command = subprocess.Popen(sys.argv[2:])
pid = None
while pid != command.pid:
    pid, status = os.wait()
times = os.times()
Path(sys.argv[1]).write_text(f"{times.children_user + times.children_system:.0f}\n")
code = os.waitstatus_to_exitcode(status)
sys.exit(code if code >= 0 else 128 - code)
