#!/usr/bin/env bash
# Polars 2.2.0: after it is imported, Ctrl-C no longer interrupts Python's main thread while that waits on a queue, an
# event or a lock. KeyboardInterrupt is raised only when the wait finishes, which may be never. Polars installs a signal
# handler ahead of Python's, and with it the system restarts interrupted calls. adbc-driver-manager imports Polars if it
# is installed, so ADBC users are also affected. Workaround: wait in short intervals.
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
python3 -m venv "$work_dir/env"
"$work_dir/env/bin/pip" install --quiet polars==2.2.0
cat > "$work_dir/wait.py" <<'END'
import os
import queue
import signal
import sys
import threading
import time

if sys.argv[1] == "with":
    import polars
results = queue.SimpleQueue()
threading.Timer(0.5, lambda: os.kill(os.getpid(), signal.SIGINT)).start()
threading.Timer(3, lambda: results.put(None)).start()
started = time.monotonic()
try:
    results.get()
except KeyboardInterrupt:
    pass
print("immediate" if time.monotonic() - started < 2 else "delayed", flush=True)
os._exit(0)
END
for mode in without with; do
    actual="${actual:-}$mode: $("$work_dir/env/bin/python" "$work_dir/wait.py" $mode) "
done
recorded='without: immediate with: delayed '
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
