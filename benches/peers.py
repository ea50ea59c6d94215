#!/usr/bin/env python3
"""Compares Overlay with other engines on the same files in the same run.

    python3 -m pip install -r benches/requirements.txt
    cargo build --profile dist --workspace
    python3 benches/peers.py datasets/2020-fire --overlay target/dist/overlay --rounds 7

Method:
- All engines read the same CSV files with declared types, and the same Parquet file (sorted by parameter and time, zstd).
- All engines use --threads threads (default 2). The machine should otherwise be idle.
- Each round draws a new range query and point query from --seed and runs them on every engine, so that a slowdown of the
  machine affects all engines equally. Round 0 is a warm-up and is not counted.
- A time counts only if the result matches DuckDB's in the same round. The row count is compared and, for queries that
  return rows, also the sum of the concentrations in tenths.
- Overlay is measured by `overlay-devbench engine`, in a new process each round. crates/devbench/ documents its workloads.

Prints the median in milliseconds, the spread (minimum to maximum), and the ratio of the best peer's median to Overlay's.
"""

import argparse
import json
import os
import pathlib
import platform
import random
import statistics
import subprocess
import sys
import tempfile
import time

THREADS = 2
SIX = "ours, six processes"
FLOATS = ("latitude", "longitude", "concentration", "raw_concentration")
SMALL = ("aqi", "category")
COLUMNS = (
    "latitude longitude utc parameter concentration unit raw_concentration aqi category site_name agency aqs_id "
    "full_aqs_id"
).split()
MAY_BE_MISSING = ("concentration", "raw_concentration", "aqi", "category")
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
        sums = "count(*), coalesce(cast(sum(round(concentration * 10)) AS BIGINT), 0)"
        return self.database.cursor().execute(f"SELECT {sums} FROM observations WHERE {where}").fetchone()

    def csv_to_memory(self):
        connection = self.connect()
        connection.execute(f"CREATE TABLE t AS {self.csv_rows()}")
        return connection.execute("SELECT count(*) FROM t").fetchone()[0]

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

    def csv_to_memory(self):
        return self.csv_rows().collect().height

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


def ours(binary, dataset, query, point, statements, literal):
    program = pathlib.Path(binary)
    command = [os.fspath(program.with_stem("overlay-devbench").absolute()), "engine", "--dataset", dataset, "--json"]
    command += ["--range", ",".join(map(str, query)), "--point", ",".join(point)]
    command += [f"--literal={literal}"] + ["--sql=" + statement for statement in statements.values()]
    environment = {**os.environ, "RAYON_NUM_THREADS": str(THREADS)}
    done = subprocess.run(command, capture_output=True, text=True, env=environment)
    if done.returncode:
        sys.exit(f"{' '.join(command)} failed:\n{done.stderr}")
    return json.loads(done.stdout)


def check_ours(report, duck, all_rows, all_tenths, reference):
    """Exits with a message if any Overlay result is wrong. Returns the total size of its Parquet files."""
    rows, tenths = reference
    expected = {name: (rows, None) for name in ("cold_count", "warm_count", "warm_count_scan")}
    expected |= {name: (rows, tenths) for name in ("warm_rows", "remote_rows")}
    expected |= {"csv_to_memory": (all_rows, all_tenths), "csv_to_parquet": (all_rows, None), "remote_point": (1, None)}
    for name, (rows, tenths) in expected.items():
        result = report.get(name)
        if result is None:
            continue
        if result["rows"] != rows or (tenths is not None and result.get("tenths") != tenths):
            sys.exit(f"{name}: Overlay returned {result}, expected {rows} rows and {tenths} tenths")
    files = [str(path) for path in pathlib.Path(report["csv_to_parquet"]["path"]).glob("**/*.parquet")]
    sums = "count(*), cast(sum(round(concentration * 10)) AS BIGINT)"
    back = duck.database.cursor().execute(f"SELECT {sums} FROM read_parquet({files})").fetchone()
    if back != (all_rows, all_tenths):
        sys.exit(f"csv_to_parquet: Overlay's files contain {back}, expected {(all_rows, all_tenths)}")
    return sum(os.path.getsize(path) for path in files)


def main():
    global THREADS
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("dataset")
    parser.add_argument("--overlay", default="target/dist/overlay", help="the overlay program; overlay-devbench must be in the same directory (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--threads", type=int, default=2)
    parser.add_argument("--statements", type=pathlib.Path, help="a directory of additional .sql files to run")
    arguments = parser.parse_args()
    THREADS = arguments.threads
    # Polars reads this variable when it is first imported.
    os.environ["POLARS_MAX_THREADS"] = str(THREADS)
    rng = random.Random(arguments.seed)
    with tempfile.TemporaryDirectory(prefix="overlay-peers-") as directory:
        csv, parquet = f"{arguments.dataset.rstrip('/')}/data/*/*.csv", f"{directory}/all.parquet"
        duck = DuckDb(csv, parquet)
        duck.write(parquet)
        engines = [duck, Polars(csv, parquet), StockDataFusion(csv, parquet), ClickHouse(csv, parquet)]
        for engine in engines:
            engine.load()
        flight = Flight(parquet)
        try:
            times, sizes = measure(arguments, rng, directory, duck, engines, flight)
        finally:
            flight.end()
    show(arguments, times, sizes)


def measure(arguments, rng, directory, duck, engines, flight):
    times, sizes = Times(), {}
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
                call = getattr(engine, workload.removesuffix("_scan").split(" ")[0], None)
                if call:
                    times.measure(workload, engine.name, expected, lambda: call(*inputs), counts)

        run("csv_to_memory", all_rows)
        run("csv_to_parquet", None, directory)
        for workload in ("cold_count", "warm_count", "warm_count_scan", "warm_rows"):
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

        report = ours(arguments.overlay, arguments.dataset, query, point, statements, literal)
        sizes["ours, Parquet bytes"] = check_ours(report, duck, all_rows, all_tenths, (rows, tenths))
        sizes["ours, resident bytes per row"] = report.pop("resident_bytes_per_row", None)
        for workload, system in (("warm_sql", "ours"), ("remote_sql", SIX)):
            for (name, expected), result in zip(expected_rows.items(), report.pop(workload)):
                if result["rows"] != expected:
                    sys.exit(f"{workload} {name}: Overlay returned {result['rows']} rows, expected {expected}")
                if counts:
                    times.samples[f"warm_sql {name}"].setdefault(system, []).append(result["ms"])
        for workload, result in report.items():
            if counts:
                times.samples.setdefault(workload, {}).setdefault("ours", []).append(result["ms"])
    for peer in ("duckdb", "polars"):
        sizes[f"{peer}, Parquet bytes"] = os.path.getsize(f"{directory}/{peer}.parquet")
    used = duck.database.execute("SELECT sum(memory_usage_bytes) FROM duckdb_memory()").fetchone()[0]
    sizes["duckdb, bytes in memory per row"] = round(used / all_rows)
    polars = next(engine for engine in engines if engine.name == "polars")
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
