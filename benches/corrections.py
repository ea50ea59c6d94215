#!/usr/bin/env python3
"""Measures deleting one series' day from a large table, and undoing that.

    python3 benches/analyst.py /tmp/decade --keep DIR --only history
    python3 benches/corrections.py DIR

DIR has the compacted table of `analyst.py`. Each round deletes another day, checks that it is gone, and restores it.
"""

import argparse
import json
import os
import random
from pathlib import Path

from nodes import Cluster, spread, timed


def partitions(node):
    rows = node.query("SELECT DISTINCT id FROM system.partitions WHERE table_name = 'observations'")
    return set(rows.split()[1:])


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", type=Path)
    parser.add_argument("--overlay", type=os.path.abspath, default="target/release/overlay")
    parser.add_argument("--rounds", type=int, default=9)
    arguments = parser.parse_args()
    config = json.loads((arguments.directory / "overlay.json").read_text())
    with Cluster(config, arguments.overlay, arguments.directory) as node:
        node.wait_until_loaded()
        total = node.count("observations")
        days = node.table("SELECT DISTINCT utc::date FROM observations ORDER BY 1").column(0).to_pylist()
        times = {"DELETE": [], "undo": []}
        for day in random.Random(1).sample(days, arguments.rounds):
            rows = f"observations WHERE parameter = 'PM2.5' AND utc >= '{day}' AND utc < DATE '{day}' + 1"
            rows += f" AND full_aqs_id = '{node.table(f'SELECT max(full_aqs_id) FROM {rows}')[0][0]}'"
            count = node.count(rows)
            before = partitions(node)
            assert before, "the table has no partitions"
            seconds, left = timed(lambda: node.run("sql", f"DELETE FROM {rows}") and node.count(rows))
            assert left == 0 and node.count("observations") == total - count < total
            print(f"{day}: deleted {count} of {total:,} rows; rewrote {len(before - partitions(node))} of {len(before)} partitions")
            times["DELETE"].append(seconds * 1e3)
            seconds, restored = timed(lambda: node.run("table", "undo", "observations") and node.count(rows))
            assert restored == count
            times["undo"].append(seconds * 1e3)
        for name, values in times.items():
            print(f"{name}: visible after {spread(values)} ms")


if __name__ == "__main__":
    main()
