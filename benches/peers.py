#!/usr/bin/env python3
"""Compares Overlay with other engines on the same files in the same run.

    python3 -m pip install -r benches/requirements.txt ./python
    cargo build --profile dist
    python3 benches/peers.py datasets/2020-fire --overlay target/dist/overlay --rounds 7

Method:
- All engines read the same CSV files with declared types, and the same Parquet file (sorted by parameter and time, zstd).
- All engines use --threads threads (default 2). The machine should otherwise be idle.
- Each round draws a new range query and point query from --seed and runs them on every engine, so that a slowdown of the
  machine affects all engines equally. Round 0 is a warm-up and is not counted.
- A time counts only if the row count matches DuckDB's in the same round. For Overlay's range results and Parquet files, the
  sum of the concentrations in tenths is also compared.
- The peers run in process. Overlay runs as one node and as six, and its Python package queries them over Flight SQL.
  `cold_count` starts `overlay sql --local`, and `csv_to_parquet` starts `overlay-ingest`, which sorts and syncs its files.

Prints the median in milliseconds, the spread (minimum to maximum), and the ratio of the best peer's median to Overlay's.
"""

import argparse
import contextlib
import os
import pathlib
import platform
import random
import statistics
import subprocess
import sys
import tempfile
import time

from nodes import Cluster, dataset_config

THREADS = 2
SIX = "ours, six processes"
FLOATS = ("latitude", "longitude", "concentration", "raw_concentration")
SMALL = ("aqi", "category")
COLUMNS = (
    "latitude longitude utc parameter concentration unit raw_concentration aqi category site_name agency aqs_id "
    "full_aqs_id"
).split()
MAY_BE_MISSING = ("concentration", "raw_concentration", "aqi", "category")
TOTALS = "count(*), coalesce(cast(sum(round(concentration * 10)) AS BIGINT), 0)"
# The typical range of values for each parameter.
SPANS = {"PM2.5": (0, 60), "PM10": (0, 120), "OZONE": (5, 70), "NO2": (0, 40)}

# Statements that group, join and sort the in-memory table. Their row counts are compared. Each round uses a different
# literal, so that no engine can reuse a cached result or plan.
STATEMENTS = {
    "average by parameter": "SELECT parameter, count(*), avg(concentration) FROM observations WHERE concentration >= {literal} "
    "GROUP BY parameter",
    "maximum by site, one parameter": "SELECT full_aqs_id, max(concentration) FROM observations "
    "WHERE parameter = 'PM2.5' AND concentration >= {literal} GROUP BY full_aqs_id",
    "average by hour": "SELECT date_trunc('hour', utc) AS hour, avg(aqi) FROM observations WHERE concentration >= {literal} "
    "GROUP BY hour ORDER BY hour",
    "ten sites with the highest mean": "SELECT full_aqs_id, site_name, avg(concentration) AS mean FROM observations "
    "WHERE parameter = 'OZONE' AND concentration >= {literal} GROUP BY full_aqs_id, site_name ORDER BY mean DESC LIMIT 10",
    "by parameter and site": "SELECT parameter, full_aqs_id, avg(concentration) FROM observations "
    "WHERE concentration >= {literal} GROUP BY parameter, full_aqs_id",
    "sites by day": "SELECT date_trunc('day', utc) AS day, count(DISTINCT full_aqs_id) FROM observations "
    "WHERE concentration >= {literal} GROUP BY day ORDER BY day",
    "two parameters joined": "SELECT p.full_aqs_id, count(*) FROM observations p JOIN observations o ON o.full_aqs_id = p.full_aqs_id "
    "AND o.utc = p.utc WHERE p.parameter = 'PM2.5' AND o.parameter = 'OZONE' AND p.concentration > 100 + {literal} "
    "GROUP BY p.full_aqs_id",
}


def condition(query):
    name, low, high = query
    return f"parameter = '{name}' AND concentration BETWEEN {low} AND {high}"


class DuckDb:
    """DuckDB, which also provides the reference results."""

    name = "duckdb"

    def __init__(self, csv, parquet):
        import duckdb

        self.module, self.csv, self.parquet = duckdb, csv, parquet
        self.database = self.connect()

    def connect(self):
        return self.module.connect(config={"threads": THREADS})

    def csv_rows(self):
        kinds = {c: "DOUBLE" if c in FLOATS else "SMALLINT" if c in SMALL else "VARCHAR" for c in COLUMNS}
        kinds["utc"] = "TIMESTAMP"
        columns = ", ".join(f"'{c}': '{kind}'" for c, kind in kinds.items())
        missing = ", ".join(f"NULLIF({c}, -999) AS {c}" for c in MAY_BE_MISSING)
        return (
            f"SELECT * REPLACE ({missing}) FROM read_csv('{self.csv}', header = false, quote = '\"', "
            f"timestampformat = '%Y-%m-%dT%H:%M', columns = {{{columns}}})"
        )

    def write(self, path):
        order = "ORDER BY parameter, utc"
        self.connect().execute(f"COPY ({self.csv_rows()} {order}) TO '{path}' (FORMAT parquet, COMPRESSION zstd)")

    def load(self):
        self.database.execute(f"CREATE TABLE observations AS SELECT * FROM '{self.parquet}'")

    def truth(self, where="true"):
        return self.database.cursor().execute(f"SELECT {TOTALS} FROM observations WHERE {where}").fetchone()

    def csv_to_parquet(self, directory):
        self.write(f"{directory}/duckdb.parquet")

    def cold_count(self, query):
        rows = self.connect().execute(f"SELECT count(*) FROM '{self.parquet}' WHERE {condition(query)}")
        return rows.fetchone()[0]

    def warm_count(self, query):
        return self.database.cursor().execute(f"SELECT count(*) FROM observations WHERE {condition(query)}").fetchone()[0]

    def warm_sql(self, statement):
        return self.database.cursor().sql(statement).to_arrow_table().num_rows

    def warm_rows(self, query):
        return self.database.cursor().sql(f"SELECT * FROM observations WHERE {condition(query)}").to_arrow_table().num_rows


class Polars:
    name = "polars"

    def __init__(self, csv, parquet):
        import polars

        self.pl, self.csv, self.parquet = polars, csv, parquet

    def csv_rows(self):
        pl = self.pl
        kinds = {c: pl.Float64 if c in FLOATS else pl.Int16 if c in SMALL else pl.String for c in COLUMNS}
        missing = [pl.when(pl.col(c) != -999).then(pl.col(c)).alias(c) for c in MAY_BE_MISSING]
        rows = pl.scan_csv(self.csv, has_header=False, schema=kinds)
        return rows.with_columns(pl.col("utc").str.to_datetime("%Y-%m-%dT%H:%M"), *missing)

    def load(self):
        self.database = self.pl.read_parquet(self.parquet)

    def matches(self, query):
        name, low, high = query
        return (self.pl.col("parameter") == name) & self.pl.col("concentration").is_between(low, high)

    def csv_to_parquet(self, directory):
        self.csv_rows().sort("parameter", "utc").sink_parquet(f"{directory}/polars.parquet", compression="zstd")

    def cold_count(self, query):
        rows = self.pl.scan_parquet(self.parquet).filter(self.matches(query))
        return rows.select(self.pl.len()).collect().item()

    def warm_count(self, query):
        return self.database.lazy().filter(self.matches(query)).select(self.pl.len()).collect().item()

    def warm_rows(self, query):
        return self.database.lazy().filter(self.matches(query)).collect().height

    def warm_group(self, name, literal):
        """Returns the statement as a call to the DataFrame API, or None. Polars SQL lacks some of the functions."""
        pl = self.pl
        rows, mean = self.database.lazy().filter(pl.col("concentration") >= literal), pl.col("concentration").mean()
        build = {
            "average by parameter": lambda: rows.group_by("parameter").agg(pl.len(), mean),
            "maximum by site, one parameter": lambda: rows.filter(pl.col("parameter") == "PM2.5")
            .group_by("full_aqs_id")
            .agg(pl.col("concentration").max()),
            "average by hour": lambda: rows.group_by(pl.col("utc").dt.truncate("1h")).agg(pl.col("aqi").mean()).sort("utc"),
            "ten sites with the highest mean": lambda: rows.filter(pl.col("parameter") == "OZONE")
            .group_by("full_aqs_id", "site_name")
            .agg(mean)
            .top_k(10, by="concentration"),
            "by parameter and site": lambda: rows.group_by("parameter", "full_aqs_id").agg(mean),
            "sites by day": lambda: rows.group_by(pl.col("utc").dt.truncate("1d"))
            .agg(pl.col("full_aqs_id").n_unique())
            .sort("utc"),
        }.get(name)
        return build and (lambda: build().collect().height)


class StockDataFusion:
    name = "datafusion"

    def __init__(self, _csv, parquet):
        import datafusion

        self.module, self.parquet = datafusion, parquet

    def context(self):
        context = self.module.SessionContext(self.module.SessionConfig().with_target_partitions(THREADS))
        context.register_parquet("p", self.parquet)
        return context

    def load(self):
        self.database = self.context()
        self.database.register_record_batches("observations", [self.database.sql("SELECT * FROM p").collect()])

    def count(self, context, table, query):
        batches = context.sql(f"SELECT count(*) FROM {table} WHERE {condition(query)}").collect()
        return batches[0].column(0)[0].as_py()

    def cold_count(self, query):
        return self.count(self.context(), "p", query)

    def warm_count(self, query):
        return self.count(self.database, "observations", query)

    def warm_sql(self, statement):
        return sum(b.num_rows for b in self.database.sql(statement).collect())

    def warm_rows(self, query):
        return sum(b.num_rows for b in self.database.sql(f"SELECT * FROM observations WHERE {condition(query)}").collect())


class ClickHouse:
    name = "clickhouse"

    def __init__(self, _csv, parquet):
        from chdb import session

        self.parquet, self.database = parquet, session.Session()

    def execute(self, text):
        return str(self.database.query(f"{text} SETTINGS max_threads = {THREADS}")).strip()

    def load(self):
        self.database.query("CREATE DATABASE d")
        self.database.query(f"CREATE TABLE d.o ENGINE = Memory AS SELECT * FROM file('{self.parquet}', Parquet)")

    def warm_count(self, query):
        return int(self.execute(f"SELECT count() FROM d.o WHERE {condition(query)}"))


class OverlayCluster:
    """Running nodes of Overlay, and a connection to them."""

    def __init__(self, name, cluster, stack):
        import overlay_client

        self.name = name
        self.cluster = stack.enter_context(cluster)
        self.connection = stack.enter_context(overlay_client.connect(cluster.address))

    def load(self):
        self.cluster.wait_until_loaded()

    def table(self, statement):
        return self.connection.sql(statement).to_arrow()

    def warm_count(self, query):
        return self.table(f"SELECT count(*) FROM observations WHERE {condition(query)}").column(0)[0].as_py()

    def warm_sql(self, statement):
        return self.table(statement).num_rows

    def warm_rows(self, query):
        return self.warm_sql(f"SELECT * FROM observations WHERE {condition(query)}")


class OverlayFiles:
    """The commands of Overlay that need no node."""

    name = "ours"

    def __init__(self, cluster):
        self.cluster = cluster

    def load(self):
        self.cluster.ingest()

    def csv_to_parquet(self, _directory):
        self.cluster.ingest("--force")

    def cold_count(self, query):
        statement = f"SELECT count(*) FROM observations WHERE {condition(query)}"
        return int(self.cluster.run("sql", "--local", "--format", "csv", statement).split()[-1])


FLIGHT_SERVER = """
import sys, duckdb, pyarrow.flight as flight
engine = duckdb.connect(config={"threads": int(sys.argv[2])})
engine.execute(f"CREATE TABLE observations AS SELECT * FROM '{sys.argv[1]}'")
class Server(flight.FlightServerBase):
    computed = (None, None)
    columns = engine.sql("SELECT * FROM observations LIMIT 0").to_arrow_table().schema
    # The subset of Flight SQL that ADBC needs for SELECT *. The statement is the last field of the command. Prepared
    # statements are not supported.
    def get_flight_info(self, context, descriptor):
        _, begin, rest = descriptor.command.partition(b"SELECT * ")
        if not begin:
            raise NotImplementedError
        return flight.FlightInfo(Server.columns, descriptor, [flight.FlightEndpoint(b"run " + begin + rest, [])], -1, -1)
    def do_get(self, context, ticket):
        kind, text = ticket.ticket.decode().split(" ", 1)
        if kind == "cached":
            assert Server.computed[0] == text, "no cached result for this statement"
            return flight.RecordBatchStream(Server.computed[1])
        table = engine.cursor().sql(text).to_arrow_table()
        Server.computed = (text, table)
        # ADBC is 25% slower with a single large batch.
        return flight.RecordBatchStream(table.to_reader(8192))
server = Server("grpc://127.0.0.1:0")
print(server.port, flush=True)
server.serve()
"""


class Flight:
    """A C++ Arrow Flight server backed by DuckDB, in a separate process. It can also resend its last result."""

    def __init__(self, parquet):
        import pyarrow.flight

        self.flight = pyarrow.flight
        command = [sys.executable, "-c", FLIGHT_SERVER, parquet, str(THREADS)]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        self.address = f"grpc://127.0.0.1:{self.process.stdout.readline().strip()}"
        self.client = self.flight.connect(self.address)

    def get(self, kind, text):
        return self.client.do_get(self.flight.Ticket(f"{kind} {text}".encode())).read_all().num_rows

    def end(self):
        self.process.terminate()
        self.process.wait()


class Times:
    def __init__(self):
        self.samples = {}

    def measure(self, workload, system, expected, call, counts):
        start = time.perf_counter()
        got = call()
        ms = (time.perf_counter() - start) * 1e3
        if expected is not None and got != expected:
            sys.exit(f"{workload}: {system} returned {got}, expected {expected}")
        if counts:
            self.samples.setdefault(workload, {}).setdefault(system, []).append(ms)


def check_ours(label, rows, expected):
    """Exits with a message unless the DuckDB relation `rows` has the expected count and sum."""
    actual = rows.aggregate(TOTALS).fetchall()[0]
    if actual != expected:
        sys.exit(f"{label}: Overlay has {actual}, expected {expected}")


def main():
    global THREADS
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("dataset")
    parser.add_argument("--overlay", default="target/dist/overlay", help="the program (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--threads", type=int, default=2)
    parser.add_argument("--statements", type=pathlib.Path, help="a directory of additional .sql files to run")
    arguments = parser.parse_args()
    THREADS = arguments.threads
    # Polars reads this variable when it is first imported.
    os.environ["POLARS_MAX_THREADS"] = str(THREADS)
    rng = random.Random(arguments.seed)
    with tempfile.TemporaryDirectory(prefix="overlay-peers-") as directory, contextlib.ExitStack() as stack:
        csv, parquet = f"{arguments.dataset.rstrip('/')}/data/*/*.csv", f"{directory}/all.parquet"
        duck = DuckDb(csv, parquet)
        duck.write(parquet)
        cluster = lambda shipped: Cluster(dataset_config(shipped, arguments.dataset), arguments.overlay, RAYON_NUM_THREADS=str(THREADS))
        engines = [duck, Polars(csv, parquet), StockDataFusion(csv, parquet), ClickHouse(csv, parquet), OverlayFiles(cluster("embedded.json"))]
        engines += [OverlayCluster("ours", cluster("embedded.json"), stack), OverlayCluster(SIX, cluster("one_host.json"), stack)]
        for engine in engines:
            engine.load()
        flight = Flight(parquet)
        stack.callback(flight.end)
        times, sizes = measure(arguments, rng, directory, duck, engines, flight)
    show(arguments, times, sizes)


def measure(arguments, rng, directory, duck, engines, flight):
    times = Times()
    *_, files, one_node, six_nodes = engines
    polars = next(engine for engine in engines if engine.name == "polars")
    statements = dict(STATEMENTS)
    if arguments.statements:
        statements |= {path.stem: path.read_text() for path in sorted(arguments.statements.glob("*.sql"))}
    all_rows, all_tenths = duck.truth()
    sample = "SELECT full_aqs_id, parameter, strftime(utc, '%Y-%m-%dT%H:%M:%S') FROM observations USING SAMPLE 99 ROWS (reservoir, 7)"
    points = duck.database.execute(sample).fetchall()
    for round_index in range(arguments.rounds + 1):
        name = rng.choice(sorted(SPANS)) if round_index % 2 == 0 else "PM2.5"
        low, high = sorted(round(rng.uniform(*SPANS[name]), 1) for _ in range(2))
        query, point = (name, low, round(high + 4, 1)), rng.choice(points)
        rows, tenths = duck.truth(condition(query))
        counts = round_index > 0

        def run(workload, expected, *inputs):
            for engine in engines:
                call = getattr(engine, workload.split(" ")[0], None)
                if call:
                    times.measure(workload, engine.name, expected, lambda: call(*inputs), counts)

        run("csv_to_parquet", None, directory)
        times.measure("csv_to_parquet", "polars, unsorted", None, lambda: polars.csv_rows().sink_parquet(f"{directory}/unsorted.parquet"), counts)
        for workload in ("cold_count", "warm_count", "warm_rows"):
            run(workload, rows, query)
        literal = round(rng.uniform(0, 3), 2)
        expected_rows = {name: duck.warm_sql(sql.replace("{literal}", str(literal))) for name, sql in statements.items()}
        for name, statement in statements.items():
            run(f"warm_sql {name}", expected_rows[name], statement.replace("{literal}", str(literal)))
            for engine in engines:
                call = hasattr(engine, "warm_group") and engine.warm_group(name, literal)
                if call:
                    times.measure(f"warm_sql {name}", engine.name, expected_rows[name], call, counts)
        text = f"SELECT * FROM observations WHERE {condition(query)}"
        times.measure("remote_rows", "flight+duckdb", rows, lambda: flight.get("run", text), counts)
        times.measure("remote_rows", "flight, rows ready", rows, lambda: flight.get("cached", text), counts)
        one = f"SELECT * FROM observations WHERE full_aqs_id = '{point[0]}' AND parameter = '{point[1]}' AND utc = '{point[2]}'"
        times.measure("remote_point", "flight+duckdb", 1, lambda: flight.get("run", one), counts)
        times.measure("remote_rows", "ours", rows, lambda: six_nodes.warm_sql(text), counts)
        times.measure("remote_point", "ours", 1, lambda: six_nodes.warm_sql(one), counts)
        for engine in (one_node, six_nodes):
            check_ours(text, duck.database.from_arrow(engine.table(text)), (rows, tenths))
    paths = [str(path) for path in files.cluster.dir.glob("cache/**/*.parquet")]
    check_ours("csv_to_parquet", duck.database.read_parquet(paths), (all_rows, all_tenths))
    sizes = {"ours, Parquet bytes": sum(map(os.path.getsize, paths))}
    sizes["ours, bytes in memory per row"] = round(one_node.cluster.metric("data_bytes_held")[0] / all_rows)
    for peer in ("duckdb", "polars"):
        sizes[f"{peer}, Parquet bytes"] = os.path.getsize(f"{directory}/{peer}.parquet")
    used = duck.database.execute("SELECT sum(memory_usage_bytes) FROM duckdb_memory()").fetchone()[0]
    sizes["duckdb, bytes in memory per row"] = round(used / all_rows)
    sizes["polars, bytes in memory per row"] = round(polars.database.estimated_size() / all_rows)
    return times, sizes


def show(arguments, times, sizes):
    from importlib.metadata import version

    versions = ", ".join(f"{name} {version(name)}" for name in ("duckdb", "polars", "datafusion", "chdb", "pyarrow"))
    print(f"{platform.machine()}, {os.cpu_count()} cores, {THREADS} threads each; {versions}; seed {arguments.seed}")
    for workload, by_system in times.samples.items():
        print(f"\n{workload}")
        best = min((statistics.median(ms) for system, ms in by_system.items() if system not in ("ours", SIX)), default=None)
        for system, ms in sorted(by_system.items(), key=lambda item: statistics.median(item[1])):
            middle = statistics.median(ms)
            ratio = f"   {best / middle:.2f}x the best peer" if system == "ours" and best else ""
            if system == SIX:
                ratio = f"   target {1.5 * statistics.median(by_system['ours']) + 5:.2f} (1.5 times one process, plus 5 ms)"
            print(f"  {system:20s} {middle:10.2f} ms   ({min(ms):.2f} to {max(ms):.2f}){ratio}")
    if arguments.statements:
        names = [f"warm_sql {path.stem}" for path in arguments.statements.glob("*.sql")]
        for peer in ("duckdb", "datafusion"):
            ratios = [statistics.median(times.samples[name][peer]) / statistics.median(times.samples[name]["ours"]) for name in names]
            worst, name = min(zip(ratios, names))
            print(f"\n{peer} / ours over {len(names)} statements: geometric mean {statistics.geometric_mean(ratios):.2f}, "
                  f"minimum {worst:.2f} ({name})", end="")
        print()
    print()
    for label, value in sizes.items():
        print(f"{label}: {value}")


if __name__ == "__main__":
    main()
