"""Imports the eight TPC-H tables, and compares the results of the 22 queries with DuckDB's, on one node and on six,
with the tree and with the mesh.

    tpch.py OVERLAY [--scale 1] [--format parquet|csv]

OVERLAY is the program; use a release build. The script needs the Python packages tpchgen-cli, pyarrow and duckdb==1.1.3,
whose built-in `tpch` extension supplies the text of the queries. It exits with 1 if a query fails or differs.
"""
import argparse
import contextlib
import decimal
import functools
import itertools
import math
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import duckdb
import pyarrow as pa
from launcher import Cluster, shipped_config

TABLES = "region nation supplier customer part partsupp orders lineitem".split()


def configuration(shipped, exchange):
    """Returns a shipped configuration without its dataset and ports."""
    config = shipped_config(shipped, state_dir="state")
    config["strategies"]["exchange"] = exchange
    return config


@contextlib.contextmanager
def cluster(program, config, directory):
    """Starts the nodes of a configuration, and yields a function that runs a command."""
    with Cluster(config, program, directory, timeout=None) as nodes:
        yield functools.partial(nodes.run, text=False)


def generate(directory, scale, file_format):
    """Writes the tables unless they exist, and returns their files by name."""
    files = {table: directory / f"{table}.{file_format}" for table in TABLES}
    if not all(file.exists() for file in files.values()):
        generator = Path(sys.executable).with_name("tpchgen-cli")
        subprocess.run([generator, file_format, "-s", scale, "--output-dir", directory], check=True)
    return files


def queries(duck):
    return duck.execute("SELECT query_nr, query FROM tpch_queries()").fetchall()


def query(run, sql):
    return pa.ipc.open_stream(run("sql", sql, "--format", "arrow", "--timeout", "600")).read_all()


def exchange(run, sql):
    """Returns the exchange on which a statement starts, and the reason."""
    return query(run, f"EXPLAIN {sql}")["plan"][-1].as_py()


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
    parser.add_argument("overlay", type=os.path.abspath, nargs="?", default="target/release/overlay")
    parser.add_argument("--scale", default="1")
    parser.add_argument("--format", choices=["parquet", "csv"], default="parquet")
    parser.add_argument("--write", type=Path, metavar="DIR", help="only write the tables and queries, for benches/generated.py")
    arguments = parser.parse_args()
    if arguments.write:
        generate(arguments.write, arguments.scale, "parquet")
        for number, sql in queries(duckdb):
            (arguments.write / f"q{number:02}.sql").write_text(sql)
        return
    failures = 0
    with tempfile.TemporaryDirectory(prefix="overlay-tpch-") as temporary:
        directory = Path(temporary)
        files = generate(directory, arguments.scale, arguments.format)
        duck = duckdb.connect()
        for table, path in files.items():
            duck.execute(f"CREATE TABLE {table} AS FROM '{path}'")
        expected = [(number, sql, duck.execute(sql).fetchall()) for number, sql in queries(duck)]
        duck.close()

        for shipped, setting in itertools.product(["embedded.json", "one_host.json"], ["tree", "mesh"]):
            state = directory / Path(shipped).stem
            missing = [] if state.exists() else files.values()
            with cluster(arguments.overlay, configuration(shipped, setting), state) as run:
                for path in missing:
                    run("import", path)
                print(f"{shipped} with exchange {setting}")
                for number, sql, rows in expected:
                    start = time.perf_counter()
                    try:
                        problem = difference(query(run, sql), rows)
                    except RuntimeError as error:
                        problem = str(error)
                    failures += problem is not None
                    print(f"  Q{number:<2} {time.perf_counter() - start:6.2f} s  {problem or 'correct'}; {exchange(run, sql)}", flush=True)
    sys.exit(failures > 0)


if __name__ == "__main__":
    main()
