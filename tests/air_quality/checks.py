"""The checks of one sensor's series in Python, written from docs/analyse/checks.md."""

import math
from collections import defaultdict
from itertools import pairwise
from statistics import fmean, median_high, median_low
from typing import NamedTuple

HOUR = 3600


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


def expected_readings(gaps_by_hour, start):
    hours = [gaps for other, gaps in gaps_by_hour.items() if start - 18 * HOUR <= other <= start and gaps]
    if not hours:
        return None
    typical = [fmean(gap for gap in gaps if 0.5 < gap / median_high(gaps) < 1.5) for gaps in hours]
    latest = [gap for gaps in hours[-3:] for gap in gaps]
    interval_s = typical[-1] if len(hours) >= 3 and max(latest) <= 1.25 * min(latest) else median_low(typical)
    return max(1, math.floor(HOUR / interval_s + 0.25))


def is_stuck(accepted_by_hour, start):
    for first in range(start - 24 * HOUR, start, HOUR):
        hours = [accepted_by_hour[hour] for hour in range(first, start + 1, HOUR) if accepted_by_hour.get(hour)]
        values = {value for hour in hours for _, value in hour}
        if not accepted_by_hour.get(first) or len(values) > 1:
            continue
        readings = sum(count_spaced([time for time, _ in hour], 60) for hour in hours)
        if min(values) > 1 and start - first >= 23 * HOUR and len(hours) >= 12:
            return True
        if min(values) > 100 and len(hours) >= 3 and readings >= 4 * len(hours):
            return True
    return False


def check_series(readings, parameter, unit, hour_of):
    """Returns the hours of `(time, value, is_flagged)` by their start. Times are Unix seconds, and ascend."""
    is_particles = parameter.startswith("PM") and unit == "UG/M3"

    def is_in_range(value):
        if is_particles:
            return 0 <= value <= 2000 and value not in (999.9, 1999.9)
        return parameter != "RHUM" or 0 <= value <= 100

    by_hour, accepted, gaps = defaultdict(list), defaultdict(list), defaultdict(list)
    for time, value, is_flagged in readings:
        by_hour[hour_of(time)].append((value, is_flagged))
        if value is not None and not is_flagged and is_in_range(value):
            accepted[hour_of(time)].append((time, value))
    for before, time in pairwise(time for time, value, _ in readings if value is not None):
        if 0 < time - before <= 6 * HOUR:
            gaps[hour_of(time)].append(time - before)
    for start, of_hour in gaps.items():
        if sum(gap for gap in of_hour if gap < 10) < 900:
            gaps[start] = [gap for gap in of_hour if gap >= 10]

    hours = {}
    for start, hour in by_hour.items():
        unflagged = [value for value, is_flagged in hour if value is not None and not is_flagged]
        flagged = sum(is_flagged for value, is_flagged in hour if value is not None)
        expected = expected_readings(gaps, start)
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
