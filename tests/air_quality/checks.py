"""The checks of one sensor's series in Python, written from docs/analyse/checks.md."""

import math
from collections import defaultdict
from itertools import pairwise
from statistics import fmean, median_high, median_low
from typing import NamedTuple

HOUR = 3600
WEATHER = {("RHUM", "PERCENT"): (0, 100), ("TEMP", "C"): (-90, 80)}


class Hour(NamedTuple):
    status: str
    raw: float | None
    mean: float | None
    readings: int
    expected: int | None
    flagged: int

    @property
    def value(self):
        return self.mean if self.status == "ok" else None


class Gaps(NamedTuple):
    typical: float
    shortest: int
    longest: int


def clock_hours(offset_s=0):
    """Returns the function from a Unix time to the start of its local hour."""
    return lambda time: time - (time + offset_s) % HOUR


def mean(values):
    values = [value for value in values if value is not None]
    return fmean(values) if values else None


def count_spaced(times, spacing_s):
    counted = []
    for time in times:
        if not counted or time - counted[-1] >= spacing_s:
            counted.append(time)
    return len(counted)


def typical_gap(gaps):
    short = min(gaps)
    if max(gaps) > 1.25 * short and all(gap % 60 == 0 for gap in gaps):
        # Times that were rounded to the minute have runs of short gaps, each of which ends with a longer one.
        ends = [index + 1 for index, gap in enumerate(gaps) if gap != short]
        runs = [gaps[start:end] for start, end in pairwise([0, *ends, len(gaps)])]
        longest = max(map(len, runs))
        regular = [run for run in runs if len(run) >= longest - 1 and run[-1:] == [short + 60]]
        if len(regular) >= 4 and 2 * sum(map(len, regular)) >= len(gaps):
            return fmean(gap for run in regular for gap in run)
    median = median_high(gaps)
    return fmean([gap for gap in gaps if 0.5 < gap / median < 1.5])


def find_gaps(times, hour_of):
    """Returns the `Gaps` of each hour that has any besides outages and bursts."""
    by_hour = defaultdict(list)
    for before, time in pairwise(times):
        if 0 < time - before <= 6 * HOUR:
            by_hour[hour_of(time)].append(time - before)
    for start, gaps in by_hour.items():
        if sum(gap for gap in gaps if gap < 10) < 900:
            by_hour[start] = [gap for gap in gaps if gap >= 10]
    return {start: Gaps(typical_gap(gaps), min(gaps), max(gaps)) for start, gaps in by_hour.items() if gaps}


def readings_per_hour(interval_s):
    return max(1, math.floor(HOUR / interval_s + 0.25))


def expected_readings(gaps_by_hour, start):
    hours = [gaps for other, gaps in gaps_by_hour.items() if start - 18 * HOUR <= other <= start]
    if not hours:
        return None
    typical, shortest, longest = zip(*hours)
    is_steady = len(hours) >= 3 and max(longest[-3:]) <= 1.25 * min(shortest[-3:])
    return readings_per_hour(typical[-1] if is_steady else median_low(typical))


def is_stuck(accepted_by_hour, start):
    for first in range(start, start - 25 * HOUR, -HOUR):
        hours = [accepted_by_hour[hour] for hour in range(first, start + 1, HOUR) if accepted_by_hour.get(hour)]
        values = {value for hour in hours for _, value in hour}
        if len(values) > 1:
            return False
        if not accepted_by_hour.get(first):
            continue
        readings = sum(count_spaced([time for time, _ in hour], 60) for hour in hours)
        if min(values) > 1 and start - first >= 23 * HOUR and len(hours) >= 12:
            return True
        if min(values) > 100 and len(hours) >= 3 and readings >= 4 * len(hours):
            return True
    return False


def check_series(readings, parameter, unit, hour_of, particle_range=(0, 2000), error_value=None, interval_s=None):
    """Returns the hours of `(time, value, is_flagged)` by their start. Times are Unix seconds, and ascend."""
    is_particles = parameter.startswith("PM") and unit == "UG/M3"

    def is_in_range(value):
        if is_particles:
            return particle_range[0] <= value <= particle_range[1] and value not in (999.9, 1999.9, error_value)
        low, high = WEATHER.get((parameter, unit), (-math.inf, math.inf))
        return low <= value <= high

    by_hour = defaultdict(list)
    accepted = defaultdict(list)
    for time, value, is_flagged in readings:
        start = hour_of(time)
        by_hour[start].append((value, is_flagged))
        if value is not None and not is_flagged and is_in_range(value):
            accepted[start].append((time, value))
    gaps = find_gaps([time for time, value, _ in readings if value is not None], hour_of)

    hours = {}
    for start, hour in by_hour.items():
        unflagged = [value for value, is_flagged in hour if value is not None and not is_flagged]
        flagged = sum(is_flagged for value, is_flagged in hour if value is not None)
        expected = readings_per_hour(interval_s) if interval_s else expected_readings(gaps, start)
        required = 0.75 * (expected or 1)
        if count_spaced([time for time, _ in accepted[start]], max(1, 900 // (expected or 1))) >= required:
            status = "stuck" if is_particles and is_stuck(accepted, start) else "ok"
        elif accepted[start] and len(unflagged) + flagged < required:
            status = "incomplete"
        elif len(unflagged) < required and any(is_flagged for _, is_flagged in hour):
            status = "flagged"
        else:
            status = "out of range" if len(accepted[start]) < len(unflagged) else "incomplete"
        hours[start] = Hour(status, mean(unflagged), mean(value for _, value in accepted[start]), len(unflagged), expected, flagged)
    return hours


def compare_channels(a, b):
    """Returns the status of a pair of channels, and the channels that it uses."""
    if "flagged" in (a.status, b.status):
        other = a if b.status == "flagged" else b
        return other.status if other.readings else "flagged", [other]
    for own, other in (a, b), (b, a):
        if own.status == "ok" and own.mean > 1 and other.status in ("out of range", "stuck"):
            return "one channel", [own]
    statuses = [channel.status if channel.readings else "channel missing" for channel in (a, b)]
    for status in "out of range", "incomplete", "stuck", "channel missing":
        if status in statuses:
            return status, [a, b]
    difference = abs(a.mean - b.mean)
    return "channels disagree" if difference > 5 and difference > 0.35 * (a.mean + b.mean) else "ok", [a, b]


def epa(raw, humidity=50):
    """Returns EPA's correction of a Plantower sensor's `atm` output."""
    linear = (0.524 + 0.262 * min(1, max(0, (raw - 30) / 20))) * raw - 0.0862 * humidity + 5.75
    weight = min(1, max(0, (raw - 210) / 50))
    return (1 - weight) * linear + weight * (2.966 + 0.69 * raw + 0.000884 * raw**2)
