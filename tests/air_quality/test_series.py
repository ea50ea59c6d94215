"""The values that the operation `series` gives the console, against pandas."""

import json
import urllib.request

import numpy as np
import pandas as pd
import pytest

from .support import Node

pytestmark = pytest.mark.step("air-quality")

SEED = 7
# It has no daylight saving time, so the days of the session are those of the sites.
TIME_ZONE = "Asia/Shanghai"
PARAMETERS = {"no2": "NO2", "co": "CO", "rain": "PRECIP"}


@pytest.fixture(scope="module")
def hours():
    """Returns the hours of two sites from 29 May to 3 June. The park lacks half of 2 June."""
    print("seed", SEED)
    random = np.random.default_rng(SEED)
    times = pd.date_range("2024-05-29", periods=6 * 24, freq="h", tz=TIME_ZONE)
    rows = pd.MultiIndex.from_product([["kerb", "park"], times], names=["site", "time"]).to_frame(index=False)
    rows = rows.assign(**{column: random.uniform(0, 60, len(rows)).round(2) for column in PARAMETERS})
    return rows[~((rows.site == "park") & (rows.time.dt.day == 2) & (rows.time.dt.hour < 12))]


@pytest.fixture(scope="module")
def node(hours):
    with Node() as node:
        hours.to_csv(f"{node.dir}/city.csv", index=False)
        node.run("import", "city.csv")
        values = "--value no2=NO2:PPB --value co=CO:PPM --value rain=PRECIP:MM"
        node.run(*f"table declare city --site site {values} --checked --duration 1h --time-zone {TIME_ZONE}".split())
        yield node


def series(node, table, **request):
    with urllib.request.urlopen(f"http://{node.state()}/api/v1/series/{table}?tz={TIME_ZONE}", json.dumps(request).encode()) as response:
        return json.load(response)


def frames(node, table, **request):
    """Returns the readings that have a value, by site and by the wall-clock time of their step."""
    rows = pd.concat(map(pd.DataFrame, series(node, table, part="frames", **request)))
    rows["time"] = pd.to_datetime(rows.time_ms, unit="ms", utc=True).dt.tz_convert(TIME_ZONE).dt.tz_localize(None)
    return rows.drop_duplicates(["site", "time"], keep="last").dropna(subset="value").set_index(["site", "time"])


def by_site(values, frequency):
    return values.groupby([pd.Grouper(level="site"), pd.Grouper(level="time", freq=frequency)])


def local(hours, column):
    return hours.assign(time=hours.time.dt.tz_localize(None)).set_index(["site", "time"])[column]


@pytest.mark.parametrize("column", PARAMETERS)
def test_a_complete_day_and_a_month_are_means_unless_they_are_named(node, hours, column):
    statistic = "sum" if column == "rain" else "mean"
    by_day = by_site(local(hours, column), "D")
    days = by_day.agg(statistic)[by_day.count() >= 18]
    expected = {"hour": local(hours, column), "day": days, "month": by_site(days, "MS").agg(statistic)}
    for step, values in expected.items():
        found = frames(node, "city", parameter={"name": PARAMETERS[column]}, step=step)
        assert found.value.to_dict() == pytest.approx(values.to_dict()), step
        if step != "hour":
            assert set(found.statistic.str[:3]) == {"sum" if column == "rain" else ""}


def test_a_month_of_plain_columns_is_the_mean_of_its_readings(node, hours):
    found = frames(node, "city", columns={"time": "time", "name": "site", "value": "no2"}, parameter={"name": "no2"}, step="month")
    assert found.value.to_dict() == pytest.approx(by_site(local(hours, "no2"), "MS").mean().to_dict())


def test_the_patterns_of_a_site_are_means(node, hours):
    park = local(hours, "no2")["park"]
    found = series(node, "city", part="patterns", parameter={"name": "NO2"}, site="park")
    assert found["days"]["value"][::-1] == pytest.approx(list(park.resample("D").mean()))
    assert found["days"]["is_complete"][::-1] == list(park.resample("D").count() >= 18)
    by_hour = dict(zip(found["hours"]["hour"], found["hours"]["value"]))
    assert by_hour == pytest.approx(park.groupby(park.index.hour).mean().to_dict())


def test_a_published_maximum_is_named(node):
    header = "Date,Source,Site ID,POC,Daily Max 8-hour Ozone Concentration,Units,Daily AQI Value,Local Site Name,Daily Obs Count"
    header += ",Percent Complete,AQS Parameter Code,AQS Parameter Description,Site Latitude,Site Longitude"
    lines = [f"06/0{day}/2023,AQS,510030001,1,{ppm},ppm,50,School,17,100,44201,Ozone,38.07,-78.5" for day, ppm in [(1, 0.04), (2, 0.05)]]
    with open(f"{node.dir}/peaks.csv", "w") as file:
        file.write("\n".join([header, *lines, ""]))
    node.run("import", "peaks.csv", "--preset", "aqs-airdata")
    for step, values, statistic in ("day", [0.04, 0.05], "max 8-hour mean"), ("month", [0.045], "mean of daily max 8-hour mean"):
        found = frames(node, "peaks", parameter={"name": "OZONE"}, step=step).sort_index()
        assert (list(found.value), set(found.statistic)) == (pytest.approx(values), {statistic})


def import_aqs_days(node, table, code, name, unit, rows):
    """Imports one site's rows of an AQS daily file: the POC, the day of June 2023, the event type, the mean and the maximum."""
    header = "State Code,County Code,Site Num,Parameter Code,POC,Latitude,Longitude,Parameter Name,Sample Duration,Date Local"
    header += ",Units of Measure,Event Type,Observation Percent,Arithmetic Mean,1st Max Value"
    lines = [
        f"51,003,0001,{code},{poc},38.07,-78.5,{name},1 HOUR,2023-06-0{day},{unit},{events},100,{mean},{peak}"
        for poc, day, events, mean, peak in rows
    ]
    with open(f"{node.dir}/{table}.csv", "w") as file:
        file.write("\n".join([header, *lines, ""]))
    node.run("import", f"{table}.csv", "--preset", "aqs-daily")


def daily_line(node, table, name):
    return series(node, table, part="readings", parameter={"name": name}, step="day", site="840510030001")["raw"]["value"][::-1]


def test_a_day_averages_the_monitors_of_a_site_and_keeps_its_smoke(node):
    rows = [(1, 1, "None", 10, 10), (2, 1, "None", 30, 30), (1, 2, "Excluded", 4, 4), (1, 2, "Included", 80, 80)]
    import_aqs_days(node, "twins", 88101, "PM2.5 - Local Conditions", "Micrograms/cubic meter (LC)", rows)
    days = frames(node, "twins", parameter={"name": "PM2.5"}, step="day").sort_index()
    # Those are the indices of 30 and 80 µg/m³ before May 2024 (EPA-454/B-18-007).
    assert (list(days.value), list(days.aqi)) == ([20, 80], [89, 164])
    assert list(frames(node, "twins", parameter={"name": "PM2.5"}, step="month").value) == [50]
    assert daily_line(node, "twins", "PM2.5") == [20, 80]


def test_the_map_and_the_line_prefer_a_published_mean_to_its_maximum(node):
    import_aqs_days(node, "both", 42602, "Nitrogen dioxide (NO2)", "Parts per billion", [(1, 1, "None", 24, 93)])
    day = frames(node, "both", parameter={"name": "NO2"}, step="day")
    assert (list(day.value), list(day.aqi)) == ([24], [93])
    assert daily_line(node, "both", "NO2") == [24]
