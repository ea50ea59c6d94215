"""Tables and queries for `benches/generated.py`: random sensor networks, wide or with lookup tables.

A query is in the SQL that PostgreSQL and DuckDB share. Its result is small unless it is a download, and depends on neither ties nor row order.
"""

import dataclasses
import datetime
import math
import random
import re

START = datetime.datetime(2024, 1, 1)


@dataclasses.dataclass
class Table:
    name: str
    # A DuckDB query.
    rows: str
    # The order in which the peers store the rows.
    order: str = ""


def noise(salt, count, row="i"):
    """Returns an expression for a pseudo-random integer below `count`."""
    return f"(hash({row}, {salt}) % {count})::BIGINT"


def one_to(salt, count, row="i"):
    """Returns an expression for a pseudo-random INTEGER from 1 to `count`, which is independent of those with other salts."""
    return f"(1 + hash({row} * 64 + {salt}) % {count})::INTEGER"


def log_uniform(rng, low, high):
    return round(math.exp(rng.uniform(math.log(low), math.log(high))))


class Network:
    """A table of readings with 14 columns, and a small table that describes its sensors."""

    def __init__(self, name, rng, rows):
        self.name = name
        self.rows = rows
        self.sensors = log_uniform(rng, 200, 20_000)
        self.days = rng.choice([30, 90, 365])
        self.is_regular = rng.random() < 0.4
        self.statuses = log_uniform(rng, 20, 200_000)
        self.requests = log_uniform(rng, 100_000, 5_000_000)
        self.null_percent = rng.choice([0, 2, 30])
        # Without rounding, all bits of a float are noise.
        self.decimals = rng.choice([1, 2, 3, None])
        self.float_type = rng.choice(["DOUBLE", "DOUBLE", "FLOAT"])
        self.integer_type = rng.choice(["INTEGER", "BIGINT"])

    def __str__(self):
        return ", ".join(f"{name}={value}" for name, value in vars(self).items())

    def tables(self):
        step_s = max(1, self.days * 86400 * self.sensors // self.rows)
        jitter = "0" if self.is_regular else noise(1, step_s)
        rounded = lambda value: value if self.decimals is None else f"round({value}, {self.decimals})"
        uniform = lambda salt: f"({noise(salt, 1 << 40)} + 1) / {1 << 40}"
        sensor = "printf('s%05d', s) AS sensor"
        readings = f"""
            SELECT TIMESTAMPTZ '{START}Z' + to_seconds(i // {self.sensors} * {step_s} + {jitter}) AS ts, {sensor},
                'site ' || s // 5 AS site, 'region ' || {noise(2, 12, 's')} AS region, 'model ' || {noise(3, 5, 's')} AS model,
                {rounded(f'-12 * ln({uniform(4)}) + s % 9')} AS pm,
                CASE WHEN {noise(5, 100)} >= {self.null_percent} THEN {rounded(f'35 * {uniform(6)} - 5')} END AS temp,
                ({rounded(f'100 * {uniform(7)}')})::{self.float_type} AS humidity,
                round(3 + {uniform(8)}, 2) AS battery, (-30 - {noise(9, 60)})::{self.integer_type} AS rssi,
                {noise(10, 6)}::{self.integer_type} AS level, {noise(11, 50)} > 0 AS ok, {noise(12, self.requests)} AS request,
                ['ok', 'warning', 'retry', 'error'][c % 4 + 1] || ' code ' || c AS status
            FROM (SELECT i, i % {self.sensors} AS s, {noise(13, self.statuses)} AS c FROM range({self.rows}) AS t(i))"""
        info = f"""SELECT {sensor}, 'owner ' || {noise(1, 40, 's')} AS owner, {noise(2, 300, 's')} AS height,
            1 + {noise(3, 100, 's')} / 200 AS gain FROM range({self.sensors}) AS t(s)"""
        return [Table(self.name, readings, "sensor, ts"), Table(f"{self.name}_info", info)]

    def query(self, rng):
        """Returns the name of a shape, and a random statement of that shape."""
        shapes = {self.grouping: 8, self.nested: 2, self.rollup: 1, self.window: 3, self.top: 2, self.join: 3, self.self_join: 1}
        [shape] = rng.choices([*shapes], [*shapes.values()])
        return shape.__name__, shape(rng)

    def period(self, rng, days):
        start = START + datetime.timedelta(days=rng.randrange(max(1, self.days - days)))
        return f"ts >= '{start}' AND ts < '{start + datetime.timedelta(days=days)}'"

    def where(self, rng, *required):
        sensor = lambda: f"'s{rng.randrange(self.sensors):05}'"
        conditions = [
            self.period(rng, 1),
            self.period(rng, self.days // rng.choice([2, 4, 12])),
            f"r.sensor = {sensor()}",
            f"r.sensor IN ({', '.join(sensor() for _ in range(rng.randint(2, 20)))})",
            f"region = 'region {rng.randrange(12)}'",
            f"model <> 'model {rng.randrange(5)}'",
            f"site LIKE '%{rng.randrange(10)}'",
            f"pm > {rng.choice([10, 35, 100])}.0001",
            f"temp BETWEEN {rng.randrange(10)}.0001 AND {rng.randrange(12, 30)}.0001",
            f"(temp IS NULL OR rssi < {rng.randrange(-88, -50)})",
            f"pm * battery > {rng.randrange(20, 200)}.00001",
            rng.choice(["ok", "NOT ok", f"level IN (1, {rng.randrange(2, 6)})"]),
            f"status LIKE '{rng.choice(['error%', '%retry%', '%7', '%code 1%'])}'",
            f"status = 'ok code {4 * rng.randrange(self.statuses // 4)}'",
            f"r.sensor IN (SELECT sensor FROM {self.name}_info WHERE height < {rng.choice([3, 30, 150])})",
            f"pm > (SELECT 2.00001 * avg(pm) FROM {self.name})",
        ]
        chosen = [*required, *rng.sample(conditions, rng.choice([0, 1, 1, 2]))]
        return f"WHERE {' AND '.join(chosen)}" if chosen else ""

    def keys(self, rng, count, *further):
        """Returns keys of which at most one has many values, so that the groups fit in the memory of every system."""
        few = ["region", "model", "level", "ok", "date_trunc('month', ts)", "extract(hour FROM ts)", "floor(pm / 25)", *further]
        few.append("CASE WHEN pm < 12 THEN 'good' WHEN pm < 35 THEN 'fair' ELSE 'poor' END")
        many = ["r.sensor", "site", "status", "date_trunc('day', ts)", "date_trunc('hour', ts)"]
        keys = rng.sample(few, count)
        return [rng.choice(many), *keys[1:]] if keys and rng.random() < 0.5 else keys

    def measures(self, rng, *further):
        value = lambda: rng.choice(["pm", "pm", "temp", "battery", "rssi", "pm * battery", "abs(temp - 20)", *further])
        simple = lambda: rng.choice(["count(*)", *(f"{name}({value()})" for name in ["avg", "avg", "sum", "min", "max", "count"])])
        other = lambda: rng.choice([
            f"stddev_samp({value()})",
            f"median({rng.choice(['pm', 'temp', 'battery'])})",
            f"count(DISTINCT {rng.choice(['r.sensor', 'site', 'status', 'request', 'rssi'])})",
            f"sum(CASE WHEN pm > {rng.randrange(10, 50)}.0001 THEN 1 ELSE 0 END)",
            "max(humidity)",
            "corr(pm, temp)",
        ])
        return [simple() if rng.random() < 0.75 else other() for _ in range(rng.randint(1, 3))]

    def grouping(self, rng):
        return grouped(rng, self.keys(rng, rng.choice([0, 1, 1, 2])), self.measures(rng), f"{self.name} r {self.where(rng)}")

    def join(self, rng):
        where = self.where(rng, *rng.choice([[], [f"owner = 'owner {rng.randrange(40)}'"], ["height > 200"]]))
        keys = rng.choice([["owner"], ["owner", *self.keys(rng, 1)], self.keys(rng, 1, "floor(height / 50)")])
        source = f"{self.name} r {rng.choice(['JOIN', 'JOIN', 'LEFT JOIN'])} {self.name}_info i ON r.sensor = i.sensor {where}"
        return grouped(rng, keys, self.measures(rng, "pm * gain"), source)

    def rollup(self, rng):
        keys = ", ".join(rng.sample(["region", "model", "site", "level"], 2))
        measures = self.measures(rng)
        sets = f"{rng.choice(['ROLLUP', 'CUBE'])} ({keys})"
        return summary(f"SELECT {keys}, {named(measures, 'm')} FROM {self.name} r {self.where(rng)} GROUP BY {sets}", len(measures))

    def nested(self, rng):
        tag = rng.choice(["sensor", "site", "region"])
        # The correlation of one row is NULL in some systems and NaN in others.
        measure = self.measures(rng)[0].replace("corr(", "covar_pop(")
        inner = f"SELECT {tag}, date_trunc('{rng.choice(['day', 'day', 'hour'])}', ts) AS t, {measure} AS v"
        inner += f" FROM {self.name} r {self.where(rng)} GROUP BY 1, 2"
        return summary(f"SELECT {tag}, max(v) AS m0, count(*) AS m1 FROM ({inner}) g GROUP BY 1", 2)

    def window(self, rng):
        key = rng.choice(["sensor", "sensor", "site", "region", "level"])
        order = f"PARTITION BY {key} ORDER BY ts" + ("" if key == "sensor" else ", sensor")
        function = rng.choice([
            f"pm - lag(pm) OVER ({order})",
            f"avg(pm) OVER ({order} ROWS BETWEEN {rng.choice([5, 23])} PRECEDING AND CURRENT ROW)",
            f"sum(rssi) OVER ({order} ROWS UNBOUNDED PRECEDING)",
            f"rank() OVER (PARTITION BY {key} ORDER BY pm DESC)",
            f"pm - avg(pm) OVER (PARTITION BY {key})",
        ])
        where = self.where(rng, *([] if key == "sensor" else [self.period(rng, self.days // 6)]))
        return f"SELECT count(w), max(w), min(w) FROM (SELECT {function} AS w FROM {self.name} r {where}) g"

    def top(self, rng):
        value = rng.choice(["pm", "battery", "request", "pm * battery", "ts"])
        others = ", ".join(rng.sample(["site", "status", "level", "pm"], 2))
        order = f"1 {rng.choice(['ASC', 'DESC'])}, sensor, ts"
        return f"SELECT {value} AS v, sensor, {others} FROM {self.name} r {self.where(rng)} ORDER BY {order} LIMIT {rng.choice([1, 10, 1000])}"

    def self_join(self, rng):
        tag = rng.choice(["sensor", "site", "region"])
        means = f"SELECT {tag} AS tag, avg(pm) AS mean FROM {self.name} GROUP BY 1"
        source = f"{self.name} r JOIN ({means}) m ON r.{tag} = m.tag {self.where(rng, 'pm > 2.00001 * mean')}"
        return grouped(rng, self.keys(rng, 1), ["count(*)", "avg(pm - mean)"], source)


class LongNetwork:
    """A long table with integer ids, and the lookup tables of its sensors, their sites and regions, and its parameters."""

    def __init__(self, name, rng, rows):
        self.name = name
        self.rows = rows
        self.sensors = log_uniform(rng, 100, 5_000)
        self.parameters = rng.choice([1, 4, 8])
        self.sites = self.sensors // rng.choice([1, 4, 10])
        self.regions = rng.choice([8, 50])
        self.days = rng.choice([30, 90, 365])
        self.decimals = rng.choice([1, 2, 3])
        self.integer_type = rng.choice(["INTEGER", "BIGINT"])

    __str__ = Network.__str__
    period = Network.period

    def tables(self):
        series = self.sensors * self.parameters
        step_s = max(1, self.days * 86400 * series // self.rows)
        key = lambda value, name: f"({value})::{self.integer_type} AS {name}"
        readings = f"""SELECT {key(f'i % {series} // {self.parameters}', 'sensor_id')}, {key(f'i % {self.parameters}', 'parameter_id')},
            TIMESTAMPTZ '{START}Z' + to_seconds(i // {series} * {step_s}) AS ts,
            round(-12 * ln(({noise(1, 1 << 40)} + 1) / {1 << 40}) + i % {series} % 9, {self.decimals}) AS reading,
            {key(f'{noise(2, 40)} // 37', 'quality')} FROM range({self.rows}) AS t(i)"""
        lookups = {
            "sensors": (self.sensors, f"""'sensor ' || i AS sensor, {key(noise(3, self.sites), 'site_id')},
                'model ' || {noise(4, 5)} AS model, 1 + {noise(5, 100)} / 200 AS gain"""),
            "sites": (self.sites, f"'site ' || i AS site, {key(noise(6, self.regions), 'region_id')}, {noise(7, 300)} AS height"),
            "regions": (self.regions, "'region ' || i AS region"),
            "parameters": (self.parameters, "'parameter ' || i AS parameter, 'unit ' || i % 3 AS unit"),
        }
        tables = [Table(self.name, readings, "sensor_id, parameter_id, ts")]
        for name, (count, columns) in lookups.items():
            tables.append(Table(f"{self.name}_{name}", f"SELECT {key('i', 'id')}, {columns} FROM range({count}) AS t(i)"))
        return tables

    def query(self, rng):
        """Returns the name of a shape, and a random statement of that shape."""
        shapes = {self.chosen_series: 6, self.joined_groups: 5, self.subquery: 3, self.percentiles: 2, self.distinct: 1, self.page: 2, self.download: 2}
        [shape] = rng.choices([*shapes], [*shapes.values()])
        return shape.__name__, shape(rng)

    def few_series(self, rng):
        names = ", ".join(f"'sensor {rng.randrange(self.sensors)}'" for _ in range(rng.randint(1, 8)))
        region = f"g.region = 'region {rng.randrange(self.regions)}'"
        return rng.choice([f"s.sensor IN ({names})", f"t.site = 'site {rng.randrange(self.sites)}'", region, f"{region} AND t.height < 100"])

    def conditions(self, rng):
        conditions = [
            self.period(rng, self.days // rng.choice([2, 4, 30])),
            f"p.parameter = 'parameter {rng.randrange(self.parameters)}'",
            f"s.model <> 'model {rng.randrange(5)}'",
            "quality = 0",
            f"reading > {rng.choice([10, 35])}.0001",
        ]
        return rng.sample(conditions, rng.choice([0, 1, 1, 2]))

    def source(self, rng, conditions, columns):
        """Returns what follows FROM, with the tables that the conditions and columns need, in any connected order."""
        names = {"r": "", "s": "_sensors", "t": "_sites", "g": "_regions", "p": "_parameters"}
        links = {"rs": "r.sensor_id = s.id", "st": "s.site_id = t.id", "tg": "t.region_id = g.id", "rp": "r.parameter_id = p.id"}
        paths = {"r": "r", "s": "s", "t": "st", "g": "stg", "p": "p"}
        used = re.findall(r"\b([stgp])\.", " ".join([*conditions, *columns]))
        remaining = sorted({alias for last in ["r", *used] for alias in paths[last]})
        style = rng.choice(["JOIN", "JOIN", "JOIN", "LEFT JOIN", ","])
        joined = [rng.choice(["r", "r" if style == "LEFT JOIN" else rng.choice(remaining)])]
        remaining.remove(joined[0])
        text = f"{self.name}{names[joined[0]]} {joined[0]}"
        while remaining:
            alias, link = rng.choice([(new, link) for pair, link in links.items() for new, old in (pair, pair[::-1]) if new in remaining and old in joined])
            text += f" {style} {self.name}{names[alias]} {alias}"
            if style == ",":
                conditions = [*conditions, link]
            else:
                text += f" ON {link}"
            remaining.remove(alias)
            joined.append(alias)
        return f"{text} WHERE {' AND '.join(conditions)}" if conditions else text

    def keys(self, rng):
        few = ["g.region", "s.model", "p.parameter", "p.unit", "date_trunc('month', ts)", "extract(hour FROM ts)"]
        return [rng.choice([*few[:3], "t.site", "s.sensor", "date_trunc('day', ts)"]), *rng.sample(few[3:], rng.choice([0, 1]))]

    def measures(self, rng):
        measures = ["count(*)", "avg(reading)", "max(reading)", "min(reading)", "sum(reading)", "stddev_samp(reading)", "avg(reading * s.gain)"]
        return rng.sample(measures, rng.randint(1, 3))

    def groups(self, rng, keys, measures, *required):
        return grouped(rng, keys, measures, self.source(rng, [*required, *self.conditions(rng)], [*keys, *measures]))

    def chosen_series(self, rng):
        return self.groups(rng, self.keys(rng), self.measures(rng), self.few_series(rng))

    def joined_groups(self, rng):
        return self.groups(rng, self.keys(rng), self.measures(rng))

    def subquery(self, rng):
        sensors = f"""FROM {self.name}_sensors s JOIN {self.name}_sites t ON s.site_id = t.id
            JOIN {self.name}_regions g ON t.region_id = g.id WHERE {self.few_series(rng)}"""
        condition = rng.choice([f"r.sensor_id IN (SELECT s.id {sensors})", f"EXISTS (SELECT 1 {sensors} AND s.id = r.sensor_id)"])
        key = rng.choice(["r.sensor_id", "r.parameter_id", "date_trunc('day', ts)"])
        return grouped(rng, [key], ["count(*)", "avg(reading)"], f"{self.name} r WHERE {condition}")

    def percentiles(self, rng):
        shares = sorted(rng.sample([0.05, 0.25, 0.5, 0.75, 0.95, 0.98], rng.randint(2, 4)))
        return self.groups(rng, self.keys(rng)[:1], [f"percentile_cont({share}) WITHIN GROUP (ORDER BY reading)" for share in shares])

    def distinct(self, rng):
        value = rng.choice(["reading", "ts", "r.sensor_id", "t.site"])
        return self.groups(rng, rng.choice([[], ["g.region"], ["s.model"]]), [f"count(DISTINCT {value})"])

    def selection(self, rng, *required):
        columns = ["r.sensor_id", "r.parameter_id", "reading", *rng.sample(["s.sensor", "t.site", "p.unit"], rng.randint(0, 2))]
        return f"SELECT {', '.join(columns)} FROM {self.source(rng, [*required, *self.conditions(rng)], columns)}"

    def page(self, rng):
        order = rng.choice(["reading DESC, ts", "ts DESC", "ts"])
        rows = self.selection(rng, *rng.choice([[], [self.few_series(rng)]]))
        return f"{rows} ORDER BY {order}, r.sensor_id, r.parameter_id LIMIT 100 OFFSET {rng.choice([100, 5_000, 100_000])}"

    def download(self, rng):
        return self.selection(rng, self.few_series(rng), self.period(rng, self.days // 6))


def named(expressions, prefix):
    return ", ".join(f"{expression} AS {prefix}{index}" for index, expression in enumerate(expressions))


def summary(query, measures):
    """Reduces a result, whose measures are `m0`, `m1` and so on, to one row."""
    # The correlation of a constant is NULL in some systems and NaN in others.
    totals = ", ".join(f"sum(CASE WHEN abs(m{index}) < 1e300 THEN m{index} ELSE 0 END)" for index in range(measures))
    return f"SELECT count(*), {totals} FROM ({query}) s"


def grouped(rng, keys, measures, source):
    query = f"SELECT {', '.join(filter(None, [named(keys, 'k'), named(measures, 'm')]))} FROM {source}"
    if keys:
        query += f" GROUP BY {', '.join(str(index + 1) for index in range(len(keys)))}{rng.choice(['', '', ' HAVING count(*) > 20'])}"
    return summary(query, len(measures))


def sensors(seed, tables, queries, rows, kinds):
    """Yields the description, the tables and the named queries of each network. `rows` is a range, and the `kinds` take turns."""
    for index in range(tables):
        rng = random.Random(f"{seed} {index}")
        network = kinds[index % len(kinds)](f"readings{index}", rng, rng.randint(*rows))
        yield str(network), network.tables(), [network.query(rng) for _ in range(queries // tables)]
