"""The views of a table of two-channel sensors, computed from the readings by checks.py and daily.sql.

A `Site` is immutable, so its views are computed again only when it has changed.
"""

import math
from bisect import bisect_left
from functools import lru_cache
from typing import NamedTuple

import pyarrow as pa
import pyarrow.compute

from .checks import HOUR, check_series, clock_hours, compare_channels, expected_readings, find_gaps, mean
from .support import DAILY_SQL

DAY = 24 * HOUR
PARAMETERS = {"pm25_a": "PM2.5", "pm25_b": "PM2.5", "humidity": "RHUM"}
TYPES = {
    pa.string(): "sensor site_id parameter variant status site_status",
    pa.timestamp("ms", "UTC"): "time",
    pa.timestamp("s", "UTC"): "utc first_utc last_utc last_seen",
    pa.timestamp("s"): "local_time",
    pa.int64(): "humidity readings expected flagged hours_ago",
    pa.float64(): "pm25_a pm25_b raw value channel_a channel_b latitude",
}
HOUR_COLUMNS = "site_id parameter utc status raw value readings expected flagged channel_a channel_b"
PLACE_COLUMNS = "local_time latitude site_status"


class Readings:
    """The rows of one sensor. `rows` has the values of the `PARAMETERS` by Unix time in milliseconds."""

    def __init__(self, sensor, rows):
        self.rows = dict(sorted(rows.items()))
        self.table = to_table("sensor time pm25_a pm25_b humidity", [(sensor, time, *row) for time, row in self.rows.items()])


class Place(NamedTuple):
    start: int
    status: str
    latitude: float
    longitude: float
    offset_s: int


class Flag(NamedTuple):
    start: int
    end: int
    parameter: str | None
    channel: str | None


class Declaration(NamedTuple):
    particle_range: tuple = (0, 2000)
    error_value: float | None = None
    interval_s: int | None = None


class Site(NamedTuple):
    id: str
    readings: Readings
    # In time order. Their offsets differ by whole hours.
    places: tuple
    flags: tuple = ()
    declaration: Declaration = Declaration()
    # The time from which PM2.5 is calibrated to 1 + 0.5 * mean + 0.01 * humidity.
    calibrated_from: int | None = None

    def place(self, time):
        return max(place for place in self.places if place.start <= time)

    def flags_of(self, column):
        return tuple(flag for flag in self.flags if flag.parameter in (None, PARAMETERS[column]) and flag.channel in (None, column))

    def series(self, column):
        return flagged_series(self.readings, column, self.flags_of(column))

    def hours(self, column, offset_s, end):
        """Returns the checked hours of the readings before `end`."""
        count = bisect_left(self.series(column), (end,))
        declaration = Declaration(interval_s=self.declaration.interval_s) if column == "humidity" else self.declaration
        return check_column(self.readings, column, self.flags_of(column), count, offset_s, declaration)


def to_table(names, rows):
    types = {name: type for type, of_type in TYPES.items() for name in of_type.split()}
    return pa.table({name: pa.array([row[index] for row in rows], types[name]) for index, name in enumerate(names.split())})


@lru_cache(64)
def flagged_series(readings, column, flags):
    """Returns the `(time, value, is_flagged)` of a column. The views truncate times to seconds."""
    index = [*PARAMETERS].index(column)
    flagged = set().union(*(range(flag.start, flag.end) for flag in flags))
    return [(time // 1000, row[index], time // 1000 in flagged) for time, row in readings.rows.items()]


@lru_cache(256)
def check_column(readings, column, flags, count, offset_s, declaration):
    series = flagged_series(readings, column, flags)[:count]
    if column == "humidity":
        return check_series(with_value(series), "RHUM", "PERCENT", clock_hours(offset_s), *declaration)
    return check_series(series, "PM2.5", "UG/M3", clock_hours(offset_s), *declaration)


def between(series, start, end):
    return series[bisect_left(series, (start,)) : bisect_left(series, (end,))]


def with_value(series):
    return [reading for reading in series if reading[1] is not None]


def check_parameter(site, parameter, offset_s, end=math.inf, shift_s=0):
    """Yields the `HOUR_COLUMNS` of one parameter. `shift_s` is added to the start of each hour."""
    humidity = site.hours("humidity", offset_s, end) if parameter == "RHUM" or site.calibrated_from else {}
    if parameter == "RHUM":
        for utc, hour in humidity.items():
            yield site.id, parameter, utc + shift_s, hour.status, hour.raw, hour.value, hour.readings, hour.expected, hour.flagged, None, None
        return
    first = site.hours("pm25_a", offset_s, end)
    second = site.hours("pm25_b", offset_s, end)
    seen = [0, 0]
    for utc, a in first.items():
        b = second[utc]
        seen = [utc if channel.readings + channel.flagged else last for channel, last in zip((a, b), seen)]
        present = [channel for channel, last in zip((a, b), seen) if last >= utc - DAY] or [a]
        status, used = compare_channels(a, b) if len(present) == 2 else (present[0].status, present)
        value = mean(channel.mean for channel in used) if status in ("ok", "one channel") else None
        if value is not None and site.calibrated_from and utc + shift_s >= site.calibrated_from:
            percent = humidity[utc].mean if utc in humidity else None
            value = max(0, 1 + 0.5 * value + 0.01 * (50 if percent is None else percent))
        raw = mean(channel.raw for channel in used)
        readings = max(channel.readings for channel in used)
        expected = max(channel.expected or 0 for channel in used) or None
        if readings + a.flagged + b.flagged:
            yield site.id, parameter, utc + shift_s, status, raw, value, readings, expected, a.flagged + b.flagged, a.raw, b.raw


def table(site):
    """Returns the rows with the number of their quarter of an hour since 1970."""
    rows = site.readings.table
    return rows.append_column("quarter", pa.compute.divide(rows["time"].cast(pa.int64()), 900_000))


@lru_cache(32)
def checked(site):
    rows = []
    for parameter, readings in ("PM2.5", site.series("pm25_a")), ("RHUM", with_value(site.series("humidity"))):
        for row in check_parameter(site, parameter, site.places[0].offset_s):
            utc = row[2]
            hour = between(readings, utc, utc + HOUR)
            # The first reading of the hour, and the first after each move.
            places = [site.place(first[0]) for place in site.places for first in between(hour, place.start, utc + HOUR)[:1]]
            shown = min(places, key=lambda place: place.status == "outdoor")
            rows.append((*row, utc + places[0].offset_s, shown.latitude, shown.status))
    return to_table(f"{HOUR_COLUMNS} {PLACE_COLUMNS}", rows)


@lru_cache(32)
def recent(site, hours, at):
    start = at - hours * HOUR
    # A sensor's clock may be ten minutes ahead.
    end = at + 601
    rows = []
    for parameter in "PM2.5", "RHUM":
        channels = [with_value(between(site.series(column), start - 6 * HOUR, end)) for column in PARAMETERS if PARAMETERS[column] == parameter]
        channels = [channel for channel in channels if channel and channel[-1][0] >= start]
        if not channels:
            continue
        latest = max(channels, key=lambda channel: channel[-1][0])
        last = latest[-1][0]
        oldest = min(between(channel, start, last + 1)[0][0] for channel in channels)
        gaps = find_gaps([time for time, _, _ in between(latest, last - 6 * HOUR, last + 1)], lambda _: 0)
        offset_s = site.places[0].offset_s
        shift_s = 0
        if site.declaration.interval_s or (expected_readings(gaps, 0) or 1) > 1:
            # These hours include their end instead of their start.
            offset_s = -(last + 1)
            shift_s = -1
        for row in check_parameter(site, parameter, offset_s, end, shift_s):
            hour_start = row[2] - shift_s
            if hour_start + HOUR > oldest:
                rows.append((*row, (last - hour_start) // HOUR, last))
    return to_table(f"{HOUR_COLUMNS} hours_ago last_utc", rows)


@lru_cache(32)
def hourly(site):
    hour_of = clock_hours(site.places[0].offset_s)
    rows = []
    for column, parameter in PARAMETERS.items():
        variant = column if parameter == "PM2.5" else None
        series = site.series(column)
        for utc in range(hour_of(series[0][0]), series[-1][0] + 1, HOUR):
            if hour := between(series, utc, utc + HOUR):
                values = [value for _, value, is_flagged in hour if value is not None and not is_flagged]
                place = site.place(hour[0][0])
                counts = len(values), len(with_value(hour)) - len(values)
                rows.append((site.id, parameter, variant, utc, mean(values), *counts, utc + place.offset_s, place.latitude, place.status))
    return to_table(f"site_id parameter variant utc value readings flagged {PLACE_COLUMNS}", rows)


@lru_cache(32)
def sites(site):
    readings = [reading for column in PARAMETERS for reading in with_value(site.series(column))]
    flagged = sum(is_flagged for _, _, is_flagged in readings)
    times = min(site.readings.rows) // 1000, max(site.readings.rows) // 1000, max(readings)[0]
    row = site.id, *times, len(readings) - flagged, flagged, site.places[-1].latitude, site.places[-1].status
    return to_table("site_id first_utc last_utc last_seen readings flagged latitude site_status", [row])


@lru_cache(32)
def daily(site, db, hours_min):
    """Returns one row for each parameter and day, which includes the flagged readings of both channels."""
    db.register("checked", checked(site))
    # After a move to the west, a local hour can occur twice. Its first value counts.
    db.execute("""CREATE OR REPLACE TABLE local_hours AS
        SELECT site_id, site_id AS monitor_id, parameter, if(parameter = 'RHUM', 'PERCENT', 'UG/M3') AS unit, NULL::TEXT AS variant,
            0 AS duration, 'mean' AS statistic, NULL::TEXT AS flag, local_time::TIMESTAMP AS utc, 0 AS offset_s,
            arg_min(value, checked.utc) AS value, sum(flagged) AS flagged
        FROM checked GROUP BY site_id, parameter, local_time""")
    totals = "SELECT parameter, utc::DATE AS day, avg(value) AS mean, sum(flagged) AS flagged FROM local_hours GROUP BY ALL"
    days = DAILY_SQL.format(readings="local_hours", hours_min=hours_min)
    return pa.table(db.sql(f"FROM ({days}) JOIN ({totals}) USING (parameter, day)"))
