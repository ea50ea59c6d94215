"""Checks that hourly summaries are used and rebuilt, and that they never change a result.

One node and a cluster of three receive the same random changes. Between those, each generated statement runs on one of
them, and in DuckDB on the tables of air_quality/model.py. `OVERLAY_STATEMENT_COUNT` is the number of statements, and
`OVERLAY_SEED` repeats a run that had the same number.
"""

import itertools
import json
import math
import os
import random
import urllib.error
import urllib.parse
import urllib.request
from datetime import UTC, datetime
from typing import NamedTuple

import launcher
import pyarrow as pa
import pyarrow.parquet
import pytest
from air_quality import model
from air_quality.model import DAY, HOUR, Declaration, Flag, Place, Readings, Site
from air_quality.support import connect

pytestmark = pytest.mark.step("summaries")

STATEMENTS = int(os.environ.get("OVERLAY_STATEMENT_COUNT", 60))
SEED = int(os.environ.get("OVERLAY_SEED", random.randrange(1 << 32)))
# The readings span two monthly partitions, and the end of daylight saving time in the US.
NOVEMBER = int(datetime(2024, 11, 1, tzinfo=UTC).timestamp())
START = NOVEMBER - 2 * DAY
END = NOVEMBER + 3 * DAY
# Positions with their standard offsets in seconds. A sensor moves within one list.
WHOLE_HOURS = [(34.05, -118.25, -28800), (37.34, -121.89, -28800), (39.74, -104.99, -25200)]
# The model does not compare neighbours, so at most three sensors share a list.
OTHER_WHOLE_HOURS = [(45.52, -122.68, -28800), (47.61, -122.33, -28800), (40.76, -111.89, -25200)]
HALF_HOURS = [(28.6, 77.2, 19800), (26.9, 75.8, 19800), (34.53, 69.17, 16200)]
QUARTER_HOURS = [(27.7, 85.3, 20700), (28.2, 84.0, 20700)]
ZONES = ["UTC", "UTC", "America/Los_Angeles", "Asia/Kolkata", "Asia/Kathmandu"]
DAMAGES = ["truncate", "flip", "delete", "swap"]


class Sensor(NamedTuple):
    interval_s: int
    positions: list
    jitter_ms: int = 0
    resolution_ms: int = 1
    start: int = START
    end: int = END


SENSORS = {
    # It gives each partition the 32,768 rows that summaries need, and `air_recent` its 65,536.
    "fast": Sensor(1, WHOLE_HOURS, jitter_ms=900, start=NOVEMBER - 10 * HOUR, end=NOVEMBER + 10 * HOUR),
    "steady": Sensor(120, WHOLE_HOURS),
    "jittering": Sensor(120, WHOLE_HOURS, jitter_ms=25_000),
    "rounded": Sensor(80, OTHER_WHOLE_HOURS, resolution_ms=60_000),
    "half": Sensor(150, HALF_HOURS, jitter_ms=4000),
    "quarter": Sensor(300, QUARTER_HOURS, jitter_ms=8000, resolution_ms=1000),
    # It continues into December, because the newest month is not compacted.
    "hourly": Sensor(HOUR, HALF_HOURS, end=NOVEMBER + 33 * DAY),
}


def text(time):
    return datetime.fromtimestamp(time, UTC).isoformat()


def generate(rng, sensor, start, end):
    """Returns the rows of a sensor whose state changes at random times."""
    faults = ["lossy", "silent", "slower", "bursts", "stuck", "errors", "no a", "no b", "no humidity", "disagreeing", "smoke"]
    rows = {}
    state_end = start
    for step, time in enumerate(range(start, end, sensor.interval_s)):
        if time >= state_end:
            state = rng.choice(["healthy"] * 8 + faults)
            hours_max = 0.2 if sensor.interval_s == 1 else rng.choice([8, 40]) if state in ("stuck", "no b") else rng.choice([1, 8])
            state_end = time + rng.uniform(0, hours_max) * HOUR
            constant = rng.choice([1.0, 7.3, 150.1])
        if state == "silent" or state == "lossy" and rng.random() < 0.27 or state == "slower" and step % 3:
            continue
        a = round(rng.uniform(2, 40) * (30 if state == "smoke" else 1), 1)
        b = round(a + rng.uniform(-1, 1) + (80 if state == "disagreeing" else 0), 1)
        row = [a, b, int(101 * rng.random())]
        if state == "stuck":
            row[:2] = constant, constant
        elif state == "errors" and rng.random() < 0.8:
            index = rng.randrange(3)
            row[index] = rng.choice([-1, 255, None] if index == 2 else [-1.5, 999.9, 1999.9, 2000.0, 3333.0, None])
        elif state.startswith("no "):
            row[["no a", "no b", "no humidity"].index(state)] = None
        time_ms = 1000 * time + int(sensor.jitter_ms * rng.random())
        for delay_ms in [0, 300, 2000] if state == "bursts" else [0]:
            rows[(time_ms + delay_ms) // sensor.resolution_ms * sensor.resolution_ms] = tuple(row)
    return rows


class Cluster(launcher.Cluster):
    def __init__(self, nodes, **variables):
        super().__init__(launcher.linked_config(nodes, replicas=min(2, len(nodes))), timeout=120, **variables)
        self.nodes = nodes

    def request(self, path, body=None, **parameters):
        """Returns the first response that is not a temporary failure."""
        headers = {"overlay-key": (self.dir / ".overlay/cluster.key").read_text().strip()}
        url = f"http://{self.state('A')}{path}?{urllib.parse.urlencode(parameters)}"
        request = urllib.request.Request(url, None if body is None else body.encode(), headers)
        bodies = []

        def attempt():
            try:
                with urllib.request.urlopen(request, timeout=self.timeout) as response:
                    bodies.append(response.read())
            except urllib.error.HTTPError as response:
                print(response.read().decode())
                if response.code != 503:
                    raise
            return bodies

        launcher.wait_until(attempt)
        return bodies[0]

    def query(self, sql, zone="UTC"):
        body = urllib.parse.urlencode({"sql": sql, "tz": zone, "format": "arrow"})
        return pa.ipc.open_stream(self.request("/api/v1/query", body)).read_all()

    def load(self, table):
        pyarrow.parquet.write_table(table, self.dir / "air.parquet")
        self.run("import", "air.parquet", "--key", "sensor", "--granularity", "month")
        self.declare()

    def declare(self, *options):
        self.run(*"table declare air --site sensor --value pm25_a --value pm25_b --value humidity".split(), *options)

    def summaries(self):
        return sorted(self.dir.glob(".overlay/nodes/*/copies/*/*.summary"))

    def restart_damaged(self, rng, damages, **limits):
        """Restarts with `limits`, after one of `damages` to each summary. Returns the earlier content of each file."""
        self.run("down")
        contents = {file: file.read_bytes() for file in self.summaries()}
        for file, content in contents.items():
            damage = rng.choice(damages)
            others = [other for other in contents.values() if other != content]
            print(damage, file.relative_to(self.dir))
            if damage == "truncate" and content:
                file.write_bytes(content[: rng.randrange(len(content))])
            elif damage == "flip" and content:
                flipped = bytearray(content)
                flipped[rng.randrange(len(content))] ^= 1 << rng.randrange(8)
                file.write_bytes(flipped)
            elif damage == "swap" and others:
                file.write_bytes(rng.choice(others))
            else:
                file.unlink()
        (self.dir / "overlay.json").write_text(json.dumps(self.config | {"limits": limits}))
        self.run("up", "--detach")
        return contents


class Version(NamedTuple):
    """The table after a SQL write to one site. `numbers` has its number in each cluster."""

    numbers: dict
    time: datetime
    sites: dict
    replaced: Site


class Network:
    """The table `air` in the clusters and in the model. Each method that takes no argument is a step."""

    def __init__(self, clusters, rng):
        self.clusters = clusters
        self.rng = rng
        self.sites = {}
        self.versions = []
        self.is_on_disk = False
        # The times at which something has changed. Statements and further changes prefer them.
        self.edges = [NOVEMBER]
        for name, sensor in SENSORS.items():
            self.sites[name] = Site(name, Readings(name, generate(rng, sensor, sensor.start, sensor.end)), places=())
        for cluster in clusters:
            cluster.load(pa.concat_tables(site.readings.table for site in self.sites.values()))
        for name, sensor in SENSORS.items():
            self.add_place(self.sites[name], Place(0, "outdoor", *sensor.positions[0]))

    def execute(self, sql):
        print(sql)
        return {cluster: cluster.query(sql)["version"][0].as_py() for cluster in self.clusters}

    def post(self, path, body, **parameters):
        print(path, body.partition("\n")[0])
        for cluster in self.clusters:
            cluster.request(path, body, **parameters)

    def change(self, site, **fields):
        self.sites = self.sites | {site.id: site._replace(**fields)}

    def choose_time(self, start, end):
        time = self.rng.randrange(start, end)
        edge = self.rng.choice(self.edges[-6:]) + self.rng.choice([0, self.rng.randrange(-HOUR, HOUR)])
        if start <= edge < end and self.rng.random() < 0.4:
            return edge
        return time - time % self.rng.choice([1, 1, 120, 900, HOUR])

    def choose_period(self, readings_max):
        """Returns a site, and the start and the end of some of its time."""
        name = self.rng.choice([*SENSORS])
        sensor = SENSORS[name]
        start = self.choose_time(sensor.start, min(sensor.end, END))
        length_s = self.rng.choice([self.rng.randrange(1, HOUR), self.rng.randrange(1, 12 * HOUR), HOUR, DAY])
        end = start + min(length_s, readings_max * sensor.interval_s)
        self.edges += [start, end]
        return self.sites[name], start, end

    def write_rows(self, site, start, end):
        """Writes rows to the tail. An omitted field of an existing row keeps its value."""
        rows = dict(site.readings.rows)
        existing = [time for time in rows if 1000 * start <= time < 1000 * end]
        written = generate(self.rng, SENSORS[site.id], start, end) | {1000 * start: (9.5, 9.0, 50)}
        if existing and self.rng.random() < 0.5:
            written = dict(zip(existing, written.values()))
        lines = []
        for time, row in written.items():
            fields = [form.format(value) for form, value in zip(["pm25_a={}", "pm25_b={}", "humidity={}i"], row) if value is not None]
            lines.append(f"air,sensor={site.id} {','.join(fields)} {time}")
            rows[time] = tuple(old if new is None else new for new, old in zip(row, rows.get(time, row)))
        self.post("/write", "\n".join(lines), precision="ms")
        self.change(site, readings=Readings(site.id, rows))

    def write_late(self):
        self.write_rows(*self.choose_period(readings_max=200))

    def append(self):
        site, start, end = self.choose_period(readings_max=200)
        first = max(site.readings.rows) // 1000 + SENSORS[site.id].interval_s
        self.edges.append(first)
        self.write_rows(site, first, first + end - start)

    def flush(self):
        for cluster in self.clusters:
            cluster.run("table", "list")

    def correct(self):
        """Updates or deletes some rows."""
        site, start, end = self.choose_period(readings_max=500)
        writes = {
            "DELETE FROM air": lambda *_: None,
            "UPDATE air SET pm25_b = NULL": lambda a, _, humidity: (a, None, humidity),
            "UPDATE air SET pm25_a = NULL, pm25_b = NULL, humidity = NULL": lambda *_: (None, None, None),
            "UPDATE air SET pm25_a = 150.1, pm25_b = 150.1, humidity = 101": lambda *_: (150.1, 150.1, 101),
        }
        sql, write = self.rng.choice([*writes.items()])
        rows = {time: write(*row) if 1000 * start <= time < 1000 * end else row for time, row in site.readings.rows.items()}
        if rows == site.readings.rows:
            return self.correct()
        numbers = self.execute(f"{sql} WHERE sensor = '{site.id}' AND time >= '{text(start)}' AND time < '{text(end)}'")
        written = datetime.now(UTC)
        self.change(site, readings=Readings(site.id, {time: row for time, row in rows.items() if row}))
        self.versions.append(Version(numbers, written, self.sites, site))

    def undo(self):
        """Undoes the last SQL write after which its site has had no other."""
        for numbers, _, sites, replaced in reversed(self.versions):
            site = self.sites[replaced.id]
            if site.readings is sites[site.id].readings:
                for cluster, number in numbers.items():
                    print(cluster.run("table", "undo", "air", str(number)))
                return self.change(site, readings=replaced.readings)
        self.correct()
        self.undo()

    def flag(self):
        site, start, end = self.choose_period(readings_max=10_000)
        parameter, channel = self.rng.choice([(None, None), ("RHUM", None), ("PM2.5", None), ("PM2.5", "pm25_a"), (None, "pm25_b")])
        values = [f"'{value}'" if value else "NULL" for value in (site.id, parameter, text(start), text(end), channel)]
        self.execute("CREATE TABLE IF NOT EXISTS air_flags (site_id TEXT, parameter TEXT, from_utc TIMESTAMPTZ, to_utc TIMESTAMPTZ, channel TEXT)")
        self.execute(f"INSERT INTO air_flags VALUES ({', '.join(values)})")
        self.change(site, flags=(*site.flags, Flag(start, end, parameter, channel)))

    def unflag(self):
        flagged = [site for site in self.sites.values() if site.flags]
        if not flagged:
            return self.flag()
        site = self.rng.choice(flagged)
        start = self.rng.choice(site.flags).start
        self.execute(f"DELETE FROM air_flags WHERE site_id = '{site.id}' AND from_utc = '{text(start)}'")
        self.change(site, flags=tuple(flag for flag in site.flags if flag.start != start))

    def add_place(self, site, place):
        edit = {"site_id": site.id, "position": [place.latitude, place.longitude], "status": place.status}
        self.post("/api/v1/edit-site/air", json.dumps(edit | {"from": text(place.start) if place.start else None}))
        self.change(site, places=tuple(sorted([place, *(other for other in site.places if other.start != place.start)])))

    def move(self):
        site, start, _ = self.choose_period(readings_max=1)
        self.add_place(site, Place(start, self.rng.choice(["outdoor", "indoor"]), *self.rng.choice(SENSORS[site.id].positions)))

    def calibrate(self):
        site, start, _ = self.choose_period(readings_max=1)
        self.execute("""CREATE TABLE IF NOT EXISTS air_calibrations (site_id TEXT PRIMARY KEY, parameter TEXT, from_utc TIMESTAMPTZ,
            to_utc TIMESTAMPTZ, model TEXT, intercept FLOAT8, slope FLOAT8, humidity_slope FLOAT8, raw_max FLOAT8)""")
        self.execute(f"INSERT INTO air_calibrations VALUES ('{site.id}', 'PM2.5', '{text(start)}', NULL, 'linear', 1, 0.5, 0.01, NULL)")
        self.change(site, calibrated_from=start)

    def declare(self):
        low, high = self.rng.choice([(0, 2000), (0, 1000), (3, 38), (-5, 5000)])
        error_value = self.rng.choice([None, 7.3, 2000])
        interval_s = self.rng.choice([None, None, None, 120, 600])
        options = [f"--range=PM2.5={low}:{high}"]
        options += [f"--error-value=PM2.5={error_value}"] if error_value else []
        options += [f"--interval={interval_s}s"] if interval_s else []
        print(*options)
        for cluster in self.clusters:
            cluster.declare(*options)
        for site in self.sites.values():
            self.change(site, declaration=Declaration((low, high), error_value, interval_s))

    def restart(self):
        """Damages the summaries. After every second restart, no partition fits in memory."""
        self.is_on_disk = not self.is_on_disk
        for cluster in self.clusters:
            # The number of files depends on timing, and must not affect the later steps.
            cluster.restart_damaged(random.Random(self.rng.random()), DAMAGES, data_bytes_max=1 if self.is_on_disk else "1GiB")

    def await_compaction(self):
        launcher.wait_until(lambda: all("compacted" in cluster.log("A") for cluster in self.clusters), seconds=150, interval=0.25)


class Statements:
    """Generates statements about one state of the network. Each comes with its equivalent for DuckDB."""

    def __init__(self, network, db):
        self.network = network
        self.rng = rng = network.rng
        self.db = db
        # The model is slow, so the statements share these choices.
        self.version = rng.choice(network.versions[-3:] or [None])
        self.hours_min = rng.choice([18, 18, 9])
        self.hours = rng.choice([1, 4, 24, 72, 72, 100])
        self.at = network.choose_time(rng.choice([START, NOVEMBER + 8 * HOUR]), rng.choice([NOVEMBER + 12 * HOUR, END + HOUR]))
        self.loaded = set()

    def check(self, cluster):
        """Compares the results of one statement."""
        kind = self.rng.choice([self.plain] * 4 + [self.checked] * 3 + [self.daily, self.daily, self.hourly, self.recent, self.sites])
        zone = self.rng.choice(ZONES) if kind == self.plain else "UTC"
        self.db.execute(f"SET TimeZone = '{zone}'")
        is_past = self.version is not None and self.rng.random() < 0.2
        sql, model_sql = kind(self.version.numbers[cluster] if is_past else None)
        try:
            assert_same_rows(cluster.query(sql, zone), pa.table(self.db.sql(model_sql)))
        except Exception as error:
            error.add_note(f"OVERLAY_SEED={SEED} OVERLAY_STATEMENT_COUNT={STATEMENTS}, nodes {cluster.nodes}, time zone {zone}:\n{sql}")
            raise

    def load(self, view, number, *arguments):
        """Returns the DuckDB table that has a view of the model, for the earlier version if there is a `number`."""
        name = f"{'past' if number else 'present'}_{view.__name__}"
        if name not in self.loaded:
            sites = self.network.sites.values()
            if number:
                sites = [site._replace(readings=past.readings, declaration=past.declaration) for site, past in zip(sites, self.version.sites.values())]
            self.db.register("computed", pa.concat_tables([view(site, *arguments) for site in sites]))
            self.db.execute(f"CREATE OR REPLACE TABLE {name} AS FROM computed")
            self.loaded.add(name)
        return name

    def where(self, site, time=None, others=()):
        rng = self.rng
        first, second = rng.sample([*SENSORS], 2)
        terms = [rng.choice([f"{site} = '{first}'", f"{site} IN ('{first}', '{second}')", f"{site} <> '{first}'"])]
        terms += [rng.choice(others)] if others else []
        terms = [term for term in terms if rng.random() < 0.4]
        bounds = sorted(self.network.choose_time(START - HOUR, END + HOUR) for _ in range(2))
        for bound, operator in zip(bounds, [rng.choice([">=", ">"]), rng.choice(["<", "<="])]):
            if time and rng.random() < 0.6:
                bound += rng.choice([0, 0, 0, 0.5]) if time == "time" else 0
                terms.append(f"{time} {operator} '{text(bound)[:10] if time == 'day' else text(bound)}'")
        return f"WHERE {' AND '.join(terms)}" if terms else ""

    def aggregate(self):
        rng = self.rng
        call = f"{rng.choice(['count', 'sum', 'avg', 'min', 'max'])}({rng.choice([*model.PARAMETERS])})"
        call = rng.choice([call] * 8 + ["count(*)", "count(*)", "min(time)", "max(time)"])
        filters = ["sensor = 'fast'", "sensor <> 'half'", "pm25_a > 35", "pm25_b IS NOT NULL", f"time >= '{text(self.at)}'"]
        return f"{call} FILTER (WHERE {rng.choice(filters)})" if rng.random() < 0.1 else call

    def plain(self, number):
        rng = self.rng
        unit = rng.choice(["hour", "day", "week", "month"])
        zone = rng.choice(ZONES)
        width_s = rng.choice([900, HOUR, HOUR, 5400, 6 * HOUR, DAY])
        origin = START - 10 * DAY + rng.choice([0, 0, 1800, HOUR])
        spellings = {
            # DuckDB merges the two hours that have the same name when daylight saving time ends. PostgreSQL does not.
            f"date_trunc('{unit}', time)": "to_timestamp(epoch(time) - 60 * minute(time))" if unit == "hour" else None,
            f"date_trunc('{unit}', time AT TIME ZONE '{zone}')": None,
            f"date_trunc('day', time, '{zone}')": f"date_trunc('day', time AT TIME ZONE '{zone}') AT TIME ZONE '{zone}'",
            f"date_bin('{width_s} seconds', time, '{text(origin)}')": f"to_timestamp(epoch(time) - (epoch(time) - {origin}) % {width_s})",
            f"floor(extract(epoch FROM time) / {width_s}) * {width_s}": None,
            "time::date": None,
            "extract(hour FROM time)": None,
        }
        bucket = rng.choice([*spellings])
        keys = rng.choice([["sensor", "{bucket}"]] * 3 + [["{bucket}"], ["sensor"], []])
        aggregates = [f"{self.aggregate()} AS a{index}" for index in range(rng.randint(1, 4))]
        where = self.where("sensor", "time", rng.choice([[], ["pm25_a < 500", "humidity IS NOT NULL"]]))
        sql = f"SELECT {', '.join(keys + aggregates)} FROM {{table}} {where} {['', 'GROUP BY 1', 'GROUP BY 1, 2'][len(keys)]}"
        table = rng.choice([f'"air@{number}"', f"air AS OF TIMESTAMP '{self.version.time}'"]) if number else "air"
        # DuckDB's time zones are slow, so it computes the bucket once for each quarter of an hour.
        readings = self.load(model.table, number)
        quarters = f"SELECT quarter, to_timestamp(quarter * 900) AS time FROM {readings} GROUP BY quarter"
        joined = f"{readings} JOIN (SELECT quarter, {spellings[bucket] or bucket} AS bucket FROM ({quarters})) USING (quarter)"
        return sql.format(bucket=bucket, table=table), sql.format(bucket="bucket", table=joined)

    def of_view(self, sql, view, number, call="", *arguments):
        name = f'"air@{number}_{view.__name__}"' if number else f"air_{view.__name__}"
        return sql.format(name + call), sql.format(self.load(view, number, *arguments))

    def columns(self, names):
        """Returns all of `names` or a few, because the plan may depend on which are needed."""
        names = names.split()
        return ", ".join(self.rng.choice([names, names, self.rng.sample(names, 2)]))

    def of_hours(self, keys, columns, time="utc"):
        where = self.where("site_id", time, ["parameter = 'PM2.5'", "parameter = 'RHUM'", "value IS NOT NULL"])
        if self.rng.random() < 0.75:
            return f"SELECT {keys}, {self.columns(f'value readings flagged {columns}')} FROM {{}} {where}"
        key = self.rng.choice(["site_id", "date_trunc('day', utc)", "date_trunc('month', utc)"])
        return f"SELECT {key}, parameter, count(*), count(value), avg(value), max(value), sum(readings) FROM {{}} {where} GROUP BY 1, 2"

    def checked(self, number):
        sql = self.of_hours("site_id, parameter, utc", f"status raw expected channel_a channel_b {model.PLACE_COLUMNS}")
        return self.of_view(sql, model.checked, number)

    def hourly(self, number):
        return self.of_view(self.of_hours("site_id, parameter, variant, utc", model.PLACE_COLUMNS), model.hourly, number)

    def recent(self, _):
        sql = self.of_hours("site_id, parameter, utc", "status raw expected channel_a channel_b hours_ago last_utc", time=None)
        return self.of_view(sql, model.recent, None, f"(hours => {self.hours}, at => '{text(self.at)}')", self.hours, self.at)

    def daily(self, number):
        columns = self.columns("max(hours) bool_or(complete) count(value) max(value) max(mean) max(aqi) sum(flagged)")
        where = self.where("site_id", "day", ["parameter = 'PM2.5'", "parameter = 'RHUM'"])
        sql = f"SELECT site_id, parameter, day, {columns} FROM {{}} {where} GROUP BY 1, 2, 3"
        call = "" if self.hours_min == 18 else f"(hours_min => {self.hours_min})"
        return self.of_view(sql, model.daily, number, call, self.db, self.hours_min)

    def sites(self, number):
        columns = self.columns("first_utc last_utc last_seen readings flagged latitude site_status")
        return self.of_view(f"SELECT site_id, {columns} FROM {{}} {self.where('site_id')}", model.sites, number)


def sorted_rows(table):
    """Returns the rows with times as text. Their first columns must be a key, so that rounding does not affect the order."""
    columns = []
    for column in table.columns:
        if pa.types.is_timestamp(column.type):
            column = column.cast(pa.timestamp("ms")).cast(pa.string())
        elif pa.types.is_dictionary(column.type):
            column = column.cast(pa.string())
        elif pa.types.is_decimal(column.type):
            column = column.cast(pa.float64())
        columns.append(column.to_pylist())
    return sorted(zip(*columns))


def is_same_row(actual, expected):
    if actual is None or expected is None:
        return False
    return all(
        a == b or isinstance(a, float) and isinstance(b, float) and math.isclose(a, b, rel_tol=1e-10, abs_tol=1e-10)
        for a, b in zip(actual, expected, strict=True)
    )


def assert_same_rows(actual, expected):
    pairs = itertools.zip_longest(sorted_rows(actual), sorted_rows(expected))
    differences = [f"actual   {a}\nexpected {b}" for a, b in pairs if a != b and not is_same_row(a, b)]
    if differences:
        counts = f"{len(actual)} rows, {len(expected)} expected, {len(differences)} differ"
        raise AssertionError("\n".join([counts, *differences[:5]]))


def plan_steps(network, rounds):
    """Returns each kind of step at least once, in a random order."""
    rules = [network.flag, network.flag, network.unflag, network.move, network.calibrate, network.declare]
    steps = [*rules, network.append, network.write_late, network.flush, network.correct, network.undo, network.restart]

    def shuffled(steps):
        return network.rng.sample(steps, len(steps))

    if not rounds:
        return shuffled(steps)
    # Compaction begins after a minute without a restart or a change of rows, so only long runs have it.
    return [*shuffled(steps * rounds), network.flush, *shuffled(rules * 2 * rounds), network.await_compaction, *shuffled(steps * rounds)]


def test_generated_statements_equal_the_model():
    print(f"OVERLAY_SEED={SEED}")
    with Cluster("A") as one, Cluster("ABC") as three, connect() as db:
        db.execute("SET threads = 1")
        network = Network([one, three], random.Random(SEED))
        clusters = itertools.cycle(network.clusters)
        steps = plan_steps(network, rounds=STATEMENTS // 2500)
        for index, step in enumerate(steps):
            print(f"step {index}: {step.__name__}")
            step()
            statements = Statements(network, db)
            for _ in range(index, STATEMENTS, len(steps)):
                statements.check(next(clusters))


def regular_readings(start, end, interval_s):
    sql = f"""SELECT 'roof' AS sensor, to_timestamp(n) AS time, 5 + n % 7 / 10 AS pm25_a, 5 + n % 11 / 10 AS pm25_b, 40 + n % 13 AS humidity
        FROM range({start}, {end}, {interval_s}) AS times(n)"""
    with connect() as db:
        return pa.table(db.sql(sql))


@pytest.fixture(scope="module")
def node():
    """Runs a node with two partitions that have the same numbers of rows and hours."""
    with Cluster("A") as node:
        node.load(regular_readings(NOVEMBER - 2 * DAY, NOVEMBER + 2 * DAY, 5))
        yield node


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT * FROM air_checked",
        "SELECT * FROM air_daily",
        "SELECT * FROM air_hourly",
        "SELECT * FROM air_sites",
        "SELECT * FROM air_recent(hours => 96, at => '2024-11-03 00:00Z')",
        "SELECT sensor, date_trunc('month', time), count(*), avg(pm25_a), max(humidity) FROM air GROUP BY 1, 2",
        "SELECT date_bin('1 day', time, '2024-01-01'), sum(pm25_a) FROM air WHERE time > '2024-10-30 01:23Z' GROUP BY 1",
        "SELECT floor(extract(epoch FROM time) / 3600) * 3600, min(pm25_a) FROM air WHERE sensor = 'roof' GROUP BY 1",
    ],
)
def test_explain_shows_summaries(node, sql):
    node.run("sql", f"EXPLAIN {sql}", message="summaries")


def test_explain_shows_no_summaries_for_a_median(node):
    assert "summaries" not in node.run("sql", "EXPLAIN SELECT sensor, median(pm25_a) FROM air GROUP BY 1")


@pytest.mark.parametrize("damage", DAMAGES)
def test_damaged_summaries_are_rewritten(node, damage):
    print(f"OVERLAY_SEED={SEED}")
    statements = [
        "SELECT parameter, utc, status, value, readings, expected FROM air_checked",
        "SELECT date_trunc('hour', time), count(*), avg(pm25_a), min(pm25_b), sum(humidity) FROM air GROUP BY 1",
    ]
    results = {sql: node.query(sql) for sql in statements}
    launcher.wait_until(lambda: len({file.parent for file in node.summaries()}) == 2)
    contents = node.restart_damaged(random.Random(SEED), [damage])
    for sql, expected in results.items():
        assert_same_rows(node.query(sql), expected)
    launcher.wait_until(lambda: all(file.exists() and file.read_bytes() == content for file, content in contents.items()))


def test_week_of_one_fast_sensor_fits_a_small_machine():
    now = int(datetime.now(UTC).timestamp())
    with Cluster("A", OVERLAY_MEMORY="512MiB") as node:
        node.load(regular_readings(now - 7 * DAY, now, 1))
        node.run("site", "air", "roof", "--position", "42.2,-122.6")
        assert sorted_rows(node.query("SELECT sum(readings) FROM air_checked WHERE parameter = 'PM2.5'")) == [(7 * DAY,)]
        node.run("report", "air", "-o", "report.html")
        node.run("alert", "add", "smoke", "--table", "air", "--aqi", "101")
        node.run("publish", "air")
        assert node.request("/api/v1/public/air/hourly.csv").count(b"PM2.5") >= 24


# Three sites report every 15 seconds, with outages. Their time zones have whole, half and quarter hours.
FREQUENT_ROWS = f"""SELECT n, n % 3 AS site, n // 3 % 6 + 1 AS turn, to_timestamp({NOVEMBER} + n // 3 * 15) AS time, 5 + n * n % 307 / 10 AS x,
    [34.05, 28.6, 27.7][site + 1]::DOUBLE AS lat, [-118.25, 77.2, 85.3][site + 1]::DOUBLE AS lon
    FROM range(35000) AS numbers(n) WHERE n % 5000 > 200"""
# The columns, the key and the declaration of each table. `{}` stands for the value.
LAYOUTS = {
    "long": (
        """site::TEXT AS site, lat, lon, ['pm25', 'PM10', 'NOISE', 'PRECIP', 'WD', 'WS'][turn] AS parameter,
        ['MG/M3', 'ug/m3', 'dB', 'mm', 'DEGREES', 'M/S'][turn] AS unit, if(turn = 1 AND n % 101 > 0, x / 1000, x) AS v""",
        "site,parameter,unit",
        "--value={} --parameter=parameter --unit=unit",
    ),
    "end_stamped_float32": (
        "site, lat, lon, (CASE n % 701 WHEN 0 THEN 'NaN' WHEN 100 THEN 'Infinity' WHEN 200 THEN 999 ELSE x END)::FLOAT AS v",
        "site",
        "--value={}=PM2.5 --stamp=end --duration=1m --error-value=999",
    ),
    "changing_fields": (
        """site::TEXT AS site, if(n < 20011, lat, 26.9) + n % 7 / 1e5 AS lat, if(n < 20011, lon, 75.8) AS lon, if(n % 7 > 0, x, NULL) AS v,
        if(site = 1 AND n % 9000 > 4000, 600, NULL) AS hold_s, if(n % 11000 > 9000, 'indoor', 'outdoor') AS placement""",
        "site",
        "--value={}=PM2.5 --site-status=placement",
    ),
}


def import_query(node, table, sql, key):
    with connect() as db:
        db.sql(sql).write_parquet(str(node.dir / f"{table}.parquet"))
    node.run("import", f"{table}.parquet", "--key", key, "--granularity", "month")


@pytest.mark.parametrize("table", LAYOUTS)
def test_views_from_summaries_equal_those_from_rows(table):
    columns, key, options = LAYOUTS[table]
    statements = [
        f"SELECT site_id, parameter, utc, status, raw, value, readings, expected, flagged, latitude, site_status FROM {table}_checked",
        f"SELECT site_id, parameter, utc, value, readings, flagged FROM {table}_hourly",
        f"SELECT site_id, parameter, day, hours, value, aqi FROM {table}_daily",
        f"SELECT site_id, parameter, last_utc, status, raw, value, latest FROM {table}_current(at => '2024-11-02 21:47:11Z')",
        f"SELECT site_id, first_utc, last_seen, readings, flagged, latitude FROM {table}_sites",
    ]
    declare = f"table declare {table} --site=site --latitude=lat --longitude=lon {options}"
    with Cluster("A") as node:
        import_query(node, table, f"SELECT time, {columns} FROM ({FREQUENT_ROWS})", key)
        node.run(*declare.format("v").split())
        node.run(*f"flag {table} --site=1 --from=2024-11-01T10:17:00Z --to=2024-11-01T13:43:00Z --reason=service".split())
        node.run("sql", f"EXPLAIN {statements[0]}", message="summaries")
        results = {sql: node.query(sql) for sql in statements}

        # An expression is computed from rows.
        node.run(*declare.format("v*1").split())
        assert "summaries" not in node.run("sql", f"EXPLAIN {statements[0]}")
        for sql, actual in results.items():
            assert len(actual) > 0
            assert_same_rows(actual, node.query(sql))


def test_views_of_a_long_series_equal_those_of_its_short_ranges():
    """Uses several times the 2,048 rows that are reduced at once, with outages and stuck values."""
    days = 210
    readings = f"""SELECT 'roof' AS site, to_timestamp({NOVEMBER} + n * {HOUR}) AS time, n * n % 89 AS o3_ppb,
        if(n % 100 < 70, 17, n * n % 401 / 10) AS pm25 FROM range({days * 24}) AS hours(n) WHERE n % 777 > 30"""
    dates = [text(NOVEMBER + day * DAY)[:10] for day in range(0, days + 50, 50)]
    with Cluster("A") as node:
        import_query(node, "air", readings, "site")
        node.run(*"table declare air --site=site --value=pm25 --value=o3_ppb --time-zone=America/Los_Angeles".split())
        for view, time, columns in [("checked", "utc", "status, expected"), ("hourly", "utc", "readings"), ("daily", "day", "hours, complete")]:
            sql = f"SELECT parameter, {time}, value, {columns} FROM air_{view}"
            ranges = [node.query(f"{sql} WHERE {time} >= '{start}' AND {time} < '{end}'") for start, end in itertools.pairwise(dates)]
            assert_same_rows(node.query(sql), pa.concat_tables(ranges))
