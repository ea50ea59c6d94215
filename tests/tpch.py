"""Imports the eight TPC-H tables, and compares the results of the 22 queries with DuckDB's, on one node and on six.

    tpch.py OVERLAY [--scale 1] [--format parquet|csv]

OVERLAY is the program; use a release build. The script needs the Python packages tpchgen-cli, pyarrow and duckdb==1.1.3,
whose built-in `tpch` extension supplies the text of the queries. It exits with 1 if a query fails or differs.
"""
import argparse
import contextlib
import decimal
import json
import math
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import duckdb
import pyarrow as pa

TABLES = "region nation supplier customer part partsupp orders lineitem".split()


@contextlib.contextmanager
def cluster(program, shipped, directory):
    """Starts the nodes of a shipped configuration without its dataset, and yields a function that runs a command."""
    config = json.loads((Path(__file__).resolve().parent.parent / "configs" / shipped).read_text())
    del config["dataset"]
    config["state_dir"] = "state"
    for process in config["processes"].values():
        process["port"] = 0
    directory.mkdir()
    (directory / "overlay.json").write_text(json.dumps(config))
    environment = {**os.environ, "OVERLAY_CONFIG": "overlay.json"}

    def run(*arguments):
        done = subprocess.run([program, *arguments], cwd=directory, env=environment, capture_output=True)
        if done.returncode:
            raise RuntimeError(done.stderr.decode())
        return done.stdout

    run("up", "--detach")
    try:
        yield run
    finally:
        run("down")


def is_same(ours, theirs):
    """Compares two values. The engines round quotients of decimals differently; everything else must be exact."""
    if isinstance(theirs, float) and isinstance(ours, (float, decimal.Decimal)):
        return math.isclose(ours, theirs, rel_tol=1e-9)
    return ours == theirs


def difference(table, expected):
    rows = list(zip(*(column.to_pylist() for column in table.columns)))
    if len(rows) != len(expected):
        return f"{len(rows)} rows instead of {len(expected)}"
    for ours, theirs in zip(rows, expected):
        if len(ours) != len(theirs) or not all(map(is_same, ours, theirs)):
            return f"{ours} instead of {theirs}"
    return None


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("overlay", type=os.path.abspath)
    parser.add_argument("--scale", default="1")
    parser.add_argument("--format", choices=["parquet", "csv"], default="parquet")
    arguments = parser.parse_args()
    failures = 0
    with tempfile.TemporaryDirectory(prefix="overlay-tpch-") as temporary:
        directory = Path(temporary)
        generator = Path(sys.executable).with_name("tpchgen-cli")
        subprocess.run([generator, arguments.format, "-s", arguments.scale, "--output-dir", directory], check=True)
        files = {table: directory / f"{table}.{arguments.format}" for table in TABLES}
        duck = duckdb.connect()
        for table, path in files.items():
            duck.execute(f"CREATE TABLE {table} AS FROM '{path}'")
        queries = duck.execute("SELECT query_nr, query FROM tpch_queries()").fetchall()
        expected = {number: duck.execute(sql).fetchall() for number, sql in queries}
        duck.close()

        for shipped in ("embedded.json", "one_host.json"):
            with cluster(arguments.overlay, shipped, directory / Path(shipped).stem) as run:
                start = time.perf_counter()
                for path in files.values():
                    run("import", path)
                print(f"{shipped}: imported {len(files)} tables in {time.perf_counter() - start:.1f} s")
                for number, sql in queries:
                    start = time.perf_counter()
                    try:
                        problem = difference(pa.ipc.open_stream(run("sql", sql, "--format", "arrow")).read_all(), expected[number])
                    except RuntimeError as error:
                        problem = str(error)
                    failures += problem is not None
                    print(f"  Q{number:<2} {time.perf_counter() - start:6.2f} s  {problem or 'correct'}", flush=True)
    sys.exit(failures > 0)


if __name__ == "__main__":
    main()
