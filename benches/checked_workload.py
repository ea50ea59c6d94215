"""Defines the readings, flags, calibrations and statements of `checked.py`."""

import dataclasses
import random
from datetime import datetime, timezone

import duckdb

INTERVAL_S = 120
DAY_S = 86400
DECLARE = """table declare air --site sensor --value pm25_a --value pm25_b --value humidity --latitude latitude --longitude longitude
    --correction epa"""
#: A reading depends only on its sensor `s` and its `step`, of which a day has 720. Times are Unix seconds.
READINGS = """
    SELECT step * {interval_s} + s * 37 % 113 + noise % 7 AS time, 's' || (1000 + s) AS sensor,
        {latitude} + s // 10 / 100 AS latitude, {longitude} + s % 10 / 100 AS longitude,
        -- An error value, about twice a month.
        if(noise % 10007 = 0, 999.9, floor(level * (90 + noise % 211 / 10)) / 100) AS pm25_a,
        -- Channel B fails in one week of 50.
        floor(if(week % 50 = 0, 4 * level + 20, level) * (92 + noise % 199 / 10)) / 100 AS pm25_b,
        (30 + abs(step % 720 - 360) // 8 + s % 9 + noise % 3)::DOUBLE AS humidity
    FROM (SELECT i // {sensors} AS step, {first_sensor} + i % {sensors} AS s,
            (hash(step * 10000 + s) >> 1)::BIGINT AS noise, (hash(step // 5040 * 10000 + s) >> 1)::BIGINT AS week,
            -- A daily cycle, the weather, and four days of smoke in every 90.
            (1 + abs(step % 720 - 360) / 90 + abs(step % 7900 - 3950) / 400 + greatest(0, 1440 - abs(step % 64800 - 1440)) / 6)
                * (0.7 + s % 13 / 20) AS level
        FROM range({first_step} * {sensors}, {end_step} * {sensors}) AS t(i))
    -- 2% of the readings are lost, and one week of 11 ends with an outage of up to three days.
    WHERE noise % 50 > 0 AND (week % 11 > 0 OR step % 5040 < 5040 - week % 2161) AND time >= {from_s} AND time < {to_s}"""
LINE = "format('air,sensor={} latitude={},longitude={},pm25_a={},pm25_b={},humidity={} {}', sensor, latitude, longitude, pm25_a, pm25_b, humidity, time)"

#: The checked hours for DuckDB, after docs/analyse/checks.md. It has less to do than Overlay: it knows the interval and the time zone,
#: looks for no stuck or missing channel, and may assume at most one flag and one calibration for each site.
EXACT_HOURS = """
    WITH readings AS (
        SELECT sensor, {hour} AS utc, humidity,
            from_utc IS NULL OR time < from_utc OR time >= to_utc AS is_kept,
            CASE WHEN is_kept AND pm25_a BETWEEN 0 AND 2000 AND pm25_a <> 999.9 THEN pm25_a END AS a,
            CASE WHEN is_kept AND pm25_b BETWEEN 0 AND 2000 AND pm25_b <> 999.9 THEN pm25_b END AS b
        FROM (FROM {readings}) LEFT JOIN air_flags ON sensor = site_id),
    means AS (
        SELECT sensor, utc, avg(a) AS a, avg(b) AS b, least(count(a), count(b)) AS n, avg(humidity) AS rh FROM readings GROUP BY ALL),
    terms AS (
        SELECT *, (a + b) / 2 AS x,
            least(1, greatest(0, (x - 30) / 20)) AS haze, least(1, greatest(0, (x - 210) / 50)) AS smoke FROM means),
    hours AS (
        SELECT sensor AS site_id, utc, CASE
            WHEN n < 23 OR abs(a - b) > greatest(5, 0.7 * x) THEN NULL
            WHEN utc >= from_utc THEN greatest(0, intercept + slope * x + humidity_slope * rh)
            ELSE greatest(0, (1 - smoke) * ((0.524 + 0.262 * haze) * x - 0.0862 * rh + 5.75) + smoke * (0.000884 * x * x + 0.69 * x + 2.966))
            END AS value
        FROM terms LEFT JOIN air_calibrations ON sensor = site_id)"""
#: Checks only completeness and the channels, so its values differ from Overlay's.
BASIC_HOURS = """
    WITH means AS (
        SELECT sensor, {hour} AS utc, avg(pm25_a) AS a, avg(pm25_b) AS b, count(*) AS n FROM {readings} GROUP BY ALL),
    hours AS (
        SELECT sensor AS site_id, utc, CASE WHEN n >= 23 AND abs(a - b) <= greatest(5, 0.35 * (a + b)) THEN (a + b) / 2 END AS value FROM means)"""
DAYS = """,
    days AS (
        SELECT site_id, (utc + to_seconds({offset_s}))::DATE AS day, count(value) AS hours, count(value) >= 18 AS complete,
            trunc(avg(value) * 10 + 1e-8) / 10 AS value FROM hours GROUP BY 1, 2)
    """
DUCKDB_VIEWS = {"DuckDB, exact": EXACT_HOURS + DAYS, "DuckDB, basic": BASIC_HOURS + DAYS}
#: Each statement has its numbers of days and of sites, where `None` means all. {hours}, {days} and {readings} end with a WHERE clause.
VIEWS = {
    "one site's week": (7, 1, "SELECT utc, value FROM {hours} ORDER BY utc"),
    "one site's year": (365, 1, "SELECT utc, value FROM {hours} ORDER BY utc"),
    "one site's days since the start": (None, 1, "SELECT day, hours, value FROM {days} AND complete ORDER BY day"),
    "five sites' quarter": (91, 5, "SELECT site_id, utc, value FROM {hours}"),
    "the network's week": (7, None, "SELECT utc, avg(value), count(value) FROM {hours} GROUP BY 1 ORDER BY 1"),
    "a month of days": (30, None, "SELECT site_id, day, value FROM {days} AND complete"),
    "a month's completeness": (30, None, "SELECT site_id, count(*), count(value) FROM {hours} GROUP BY 1"),
    "a quarter's daily cycle": (91, None, "SELECT extract(hour FROM utc), avg(value) FROM {hours} GROUP BY 1 ORDER BY 1"),
    "a year's ranking": (365, None, "SELECT site_id, avg(value) FROM {hours} GROUP BY 1 ORDER BY 2 DESC"),
    "a year's worst hours": (365, None, "SELECT site_id, utc, value FROM {hours} AND value > 5 ORDER BY 3 DESC, 1, 2 LIMIT 20"),
    "a year's exceedances": (365, None, "SELECT site_id, count(*) FILTER (WHERE value > 35.45) FROM {days} AND complete GROUP BY 1"),
    "a year's 98th percentiles": (365, None, "SELECT site_id, percentile_cont(0.98) WITHIN GROUP (ORDER BY value) FROM {days} AND complete GROUP BY 1"),
    "monthly means since the start": (None, None, "SELECT date_trunc('month', utc), avg(value) FROM {hours} GROUP BY 1 ORDER BY 1"),
    "all days since the start": (None, None, "SELECT site_id, day, value FROM {days} AND complete"),
}
PLAIN = {
    "hourly means": (365, None, "SELECT date_trunc('hour', time), avg(pm25_a) FROM {readings} GROUP BY 1 ORDER BY 1"),
    "one sensor's hourly means": (365, 1, "SELECT date_trunc('hour', time), avg(pm25_a), avg(pm25_b) FROM {readings} GROUP BY 1 ORDER BY 1"),
    "daily extremes by sensor": (365, None, "SELECT sensor, date_trunc('day', time), min(pm25_a), max(pm25_a) FROM {readings} GROUP BY 1, 2"),
    "monthly totals by sensor": (365, None, "SELECT sensor, {month}, count(*), sum(pm25_b), avg(humidity) FROM {readings} GROUP BY 1, 2"),
    "Grafana: $__timeGroup, 1d": (365, None, "SELECT floor({epoch}/86400)*86400, sensor, avg(pm25_a) FROM {panel} GROUP BY 1, 2 ORDER BY 1"),
    "Grafana: $__timeGroup, 6h": (365, 10, "SELECT floor({epoch}/21600)*21600, sensor, max(pm25_b) FROM {panel} GROUP BY 1, 2 ORDER BY 1"),
    "Grafana: $__dateBin, 12h": (365, None, "SELECT {half_day}, avg(pm25_a), max(humidity) FROM {panel} GROUP BY 1 ORDER BY 1"),
}
#: The condition excludes nothing. It only makes each statement new.
PRESENT = {view: (None, None, f"SELECT * FROM {view} WHERE site_id <> 'round {{number}}'") for view in ("air_current", "air_sites", "air_health")}
RECENT = {"the last 27 hours": (None, None, "SELECT * FROM air_recent(hours => 27{neighbours}) WHERE site_id <> 'round {number}'")}
#: The only system that does not read the default views. Its results equal those of DuckDB, which lacks that check.
WITHOUT_NEIGHBOURS = "Overlay without neighbours"
STANDARD = {
    "month": "date_trunc('month', time)",
    "epoch": "extract(epoch FROM time)",
    "half_day": "date_bin(INTERVAL '12 hours', time, TIMESTAMP '1970-01-01T00:00:00Z')",
}
DIALECTS = {
    "DuckDB": {"half_day": "time_bucket(INTERVAL '12 hours', time)"},
    "ClickHouse": {
        "month": "toDateTime(toStartOfMonth(time), 'UTC')",
        "epoch": "toUnixTimestamp(time)",
        "half_day": "toStartOfInterval(time, INTERVAL 12 HOUR)",
    },
}


@dataclasses.dataclass
class Network:
    """Sensors whose history ends at the Unix time `end_s`. Later readings are written live."""

    sensors: int
    days: int
    india: bool
    end_s: int

    def sites(self):
        return [f"'s{1000 + sensor}'" for sensor in range(self.sensors)]

    def start_s(self, days):
        return (self.end_s // DAY_S - days) * DAY_S

    def readings(self, from_s, to_s, sensor=None):
        """Returns DuckDB's query for the readings of one sensor or of all, ordered by step."""
        latitude, longitude = (28.5, 77.1) if self.india else (42.2, -122.8)
        return READINGS.format(
            interval_s=INTERVAL_S,
            latitude=latitude,
            longitude=longitude,
            sensors=f"{self.sensors if sensor is None else 1}::BIGINT",
            first_sensor=sensor or 0,
            first_step=from_s // INTERVAL_S,
            end_step=to_s // INTERVAL_S + 1,
            from_s=from_s,
            to_s=to_s,
        )

    def history(self, days, sensor=None):
        return self.readings(self.start_s(days), self.end_s, sensor)

    def lines(self, from_s, to_s):
        """Returns the ascending times of a period's readings, and their line protocol."""
        rows = duckdb.sql(f"SELECT time, {LINE} FROM ({self.readings(from_s, to_s)}) ORDER BY time").to_arrow_table()
        return rows[0].to_pylist(), rows[1].to_pylist()

    def rules(self, time_type):
        """Returns statements that flag every second site for up to five days, and calibrate every fifth. Both begin within hours."""
        generator = random.Random(0)
        period = range(self.start_s(self.days), self.end_s)
        flags = []
        for site in self.sites()[::2]:
            from_s = generator.choice(period)
            flags.append(f"({site}, 'PM2.5', {literal(from_s)}, {literal(from_s + generator.randrange(600, 5 * DAY_S))})")
        calibrations = [f"({site}, 'PM2.5', {literal(generator.choice(period))}, NULL, 'linear', 3.1, 0.6, -0.04)" for site in self.sites()[::5]]
        columns = f"site_id TEXT, parameter TEXT, from_utc {time_type}, to_utc {time_type}"
        return [
            f"CREATE TABLE air_flags ({columns})",
            f"INSERT INTO air_flags VALUES {', '.join(flags)}",
            f"CREATE TABLE air_calibrations ({columns}, model TEXT, intercept FLOAT8, slope FLOAT8, humidity_slope FLOAT8)",
            f"INSERT INTO air_calibrations VALUES {', '.join(calibrations)}",
        ]

    def network_fits(self):
        """Returns statements that add a fit for all sensors on each day, as a calibration of the network does."""
        days = range(self.start_s(self.days), self.end_s + DAY_S, DAY_S)
        fits = [f"('PM2.5', {literal(day)}, {literal(day + DAY_S)}, 'linear', 2, {0.5 + day % 7 / 50}, 60, -0.3, 0.3)" for day in days]
        added = ["raw_max", "error_low", "error_high"]
        insert = f"INSERT INTO air_calibrations (parameter, from_utc, to_utc, model, intercept, slope, {', '.join(added)}) VALUES "
        statements = [f"ALTER TABLE air_calibrations ADD COLUMN IF NOT EXISTS {column} FLOAT8" for column in added]
        return statements + [insert + ", ".join(fits[first : first + 100]) for first in range(0, len(fits), 100)]

    def statement(self, name, system, number, seed):
        """Returns a statement for the round `number`. It covers whole local days, and ends a day earlier in each round."""
        days, site_count, template = (VIEWS | PLAIN | PRESENT | RECENT)[name]
        generator = random.Random(f"{seed} {name} {number}")
        sites = generator.sample(self.sites(), min(site_count or 0, self.sensors))
        offset_s = 19800 if self.india else -28800
        to_s = self.start_s(1 + number)
        from_s = to_s - (days or self.days) * DAY_S

        def of_sites(column):
            return f" AND {column} IN ({', '.join(sites)})" if sites else ""

        def in_period(column):
            return f"{column} >= {literal(from_s - offset_s)} AND {column} < {literal(to_s - offset_s)}"

        # A dashboard's period is relative to now, so it cuts an hour at each end.
        cut_s = generator.randrange(DAY_S)
        arguments = "(neighbours => false)" if system == WITHOUT_NEIGHBOURS else ""
        parts = STANDARD | {
            "neighbours": ", neighbours => false" if arguments else "",
            "hours": f"air_checked{arguments} WHERE parameter = 'PM2.5' AND {in_period('utc')}{of_sites('site_id')}",
            "days": f"air_daily{arguments} WHERE parameter = 'PM2.5' AND day >= {literal(from_s, '%F')} AND day < {literal(to_s, '%F')}{of_sites('site_id')}",
            "readings": f"air WHERE {in_period('time')}{of_sites('sensor')}",
            "panel": f"air WHERE time BETWEEN {literal(from_s + cut_s)} AND {literal(to_s + cut_s)}{of_sites('sensor')}",
        }
        if system in DUCKDB_VIEWS:
            template = DUCKDB_VIEWS[system] + template
            hour = "time_bucket(INTERVAL '1 hour', time, TIMESTAMP '2000-01-01 00:30')" if self.india else "date_trunc('hour', time)"
            parts |= {"hour": hour, "hours": "hours WHERE true", "days": "days WHERE true"}
        return template.format(**parts | DIALECTS.get(system, {}), offset_s=offset_s, number=number)


def literal(time_s, pattern="%F %T"):
    return f"'{datetime.fromtimestamp(time_s, timezone.utc):{pattern}}'"
