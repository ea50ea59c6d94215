#!/usr/bin/env python3
"""Measures Unix sockets and the host cache, each against six nodes without it. Requires Linux and pyarrow.

    cargo build --release
    python3 benches/host_cache.py datasets/2020-fire

Three clusters run side by side and are queried in turn, over HTTP for Arrow. Each round queries a new range, and all results
must have the same rows and sum. Finally, 20 clients of `overlay bench` request more data than the cache can hold.
"""

import argparse
import contextlib
import json
import os
import time

import pyarrow.compute

from nodes import Cluster, dataset_config, spread, timed

CACHE_BYTES = 64 << 20
SETTINGS = {"tcp": {"unix_sockets": False}, "sockets": {}, "cached": {"host_cache": {"bytes_max": CACHE_BYTES}}}
VARIANTS = {"TCP": "tcp", "Unix sockets": "sockets", "cache miss": "cached", "cache hit": "cached"}
ROWS = "SELECT * FROM observations WHERE parameter = 'PM2.5' AND concentration BETWEEN 5 AND {}"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("dataset")
    parser.add_argument("--overlay", type=os.path.abspath, default="target/release/overlay", help="the program (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=31)
    arguments = parser.parse_args()
    with contextlib.ExitStack() as stack:
        configs = {name: dataset_config("one_host.json", arguments.dataset, **settings) for name, settings in SETTINGS.items()}
        clusters = {name: stack.enter_context(Cluster(config, arguments.overlay)) for name, config in configs.items()}
        clusters["cached"].wait_until_loaded()
        times = {variant: [] for variant in VARIANTS}
        for round_index in range(arguments.rounds + 1):
            totals = set()
            for variant, name in VARIANTS.items():
                # Let the previous query finish writing its cache entries.
                time.sleep(0.02)
                seconds, table = timed(lambda: clusters[name].table(ROWS.format(35 + round_index / 100)))
                times[variant].append(seconds * 1e3)
                totals.add((table.num_rows, round(pyarrow.compute.sum(table["concentration"]).as_py() * 10)))
            assert len(totals) == 1, f"the results differ: {totals}"
        for variant, ms in times.items():
            print(f"{variant:14}{spread(ms[1:])} ms")
        queries = [f"--query=PM2.5 5 {high}" for high in range(6, 66)]
        load = json.loads(clusters["cached"].run("bench", "--json", "--requests", "1000", "--concurrency", "20", *queries))
        cache = json.loads(clusters["cached"].run("cluster", "host-cache", "--json"))
        print(f"20 clients: {load['figures']['all']['ok']:,} correct results, {cache['evictions']:,} evictions, {cache['bytes'] >> 20} MiB in use")
        assert cache["bytes"] <= CACHE_BYTES


if __name__ == "__main__":
    main()
