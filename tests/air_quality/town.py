"""Simulated networks whose sensors join, leave and are replaced, and the hours and days of their sites in pandas.

This is the default data of the tests of days, years and reports. Only those of agencies' rules use fixed monitors.
"""

import os
from functools import cache

import numpy as np
import pandas as pd

SEED = int(os.environ.get("SEED", 1))
OFFSET = pd.Timedelta(hours=-5)
# The first and the last local time of each site, and its level relative to the town's.
SITES = {
    "library": ("2022-01-01", "2023-12-31 23:00", 1.0),
    "park": ("2022-01-01", "2023-12-31 23:00", 0.7),
    "harbour": ("2022-01-01", "2023-09-20 08:00", 4.0),
    "school": ("2023-04-11 15:00", "2023-12-31 23:00", 1.2),
}
OPTIONS = "--value pm25 --value pm10 --duration 1h --time-zone -05:00"


def deploy(air, lifetime=(300, 3000), overlap=(0, 40)):
    """Returns the rows of `air` as measured by a succession of sensors at each site, which are named in `sensor`.

    A sensor is replaced after a random number of rows from the range `lifetime`, and then repeats a number from `overlap`
    of its successor's. The first of each site is replaced in the middle of its rows at the latest.
    """
    print(f"SEED={SEED}")
    generator = np.random.default_rng(SEED)
    parts = []
    for _, rows in air.groupby("site"):
        start = 0
        while start < len(rows):
            end = start + min(generator.integers(*lifetime), max(len(rows) // 2, 1))
            # The order of the names says nothing about time.
            name = f"n{generator.integers(100)}-{len(parts)}"
            parts.append(rows.iloc[start : end + generator.integers(*overlap)].assign(sensor=name))
            start = end
    return pd.concat(parts, ignore_index=True)


@cache
def readings():
    """Returns two years of hourly particles, with outages and smoke. Each sensor has its own bias. Times are in UTC."""
    generator = np.random.default_rng(SEED)
    sites = []
    for site, (first, last, level) in SITES.items():
        local = pd.date_range(first, last, freq="h")
        smoke = 60 * ((local.month == 6) & (local.day < 10))
        pm25 = level * (generator.gamma(6, 1.6, len(local)) + smoke)
        rows = pd.DataFrame({"time": local - OFFSET, "site": site, "pm25": pm25, "pm10": 1.6 * pm25})
        has_power = np.repeat(generator.random(len(rows) // 7 + 1) > 0.01, 7)[: len(rows)]
        sites.append(rows[has_power])
    air = pd.concat(sites)
    # The park has a second sensor for a summer.
    guest = air[(air.site == "park") & air.time.between("2023-05-20 17:00", "2023-08-03 04:00")]
    rows = pd.concat([deploy(air), guest.assign(sensor="guest")], ignore_index=True)
    bias = rows.sensor.map({sensor: generator.uniform(0.9, 1.1) for sensor in rows.sensor.unique()})
    return rows.assign(pm25=(rows.pm25 * bias).round(2), pm10=(rows.pm10 * bias).round(2))


def hours(parameter):
    """Returns the mean of the sensors in each local hour, with a column for each site."""
    rows = readings()
    return rows.groupby([rows.time + OFFSET, "site"])[parameter].mean().unstack()


def days(parameter):
    """Returns the means of the days that have 18 hours, with a column for each site."""
    by_day = hours(parameter).resample("D")
    return by_day.mean().where(by_day.count() >= 18)


def load(node, table, rows=None, options=OPTIONS):
    """Imports and declares `rows`, by default the town's. Its columns `site` and `sensor` are declared if they exist."""
    rows = readings() if rows is None else rows
    rows.to_csv(node.dir / f"{table}.csv", index=False)
    node.run("import", f"{table}.csv", "--preset", "none")
    roles = [f"--{option}={column}" for option, column in [("site", "site"), ("monitor", "sensor")] if column in rows]
    node.run("table", "declare", table, *roles, *options.split())
