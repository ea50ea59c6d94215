"""TABLE_daily of sites whose sensors are replaced, and the monthly report outside the United States."""

import pandas as pd
import pytest

from . import required_directory, town
from .support import Node
from .test_report import report

pytestmark = pytest.mark.step("air-quality")


@pytest.fixture(scope="module")
def node():
    with Node() as node:
        yield node


def load(node, table, jurisdiction, parameter, sites, duration="1h"):
    """Imports the values of each of `sites` in µg/m³, from 10 June 2024. No sensor lasts long enough to be stuck."""
    frames = []
    for site, values in sites.items():
        frames.append(pd.DataFrame({"time": pd.date_range("2024-06-10", periods=len(values), freq=duration), "site": site, "v": values}))
    rows = town.deploy(pd.concat(frames), lifetime=(3, 12), overlap=(0, 3))
    town.load(node, table, rows, f"--value v={parameter}:UG/M3 --duration {duration} --jurisdiction {jurisdiction}")


def june(node, table, parameter, *options):
    return report(node, "--month", "2024-06", "--parameter", parameter, *options, table=table)


def days_above(page):
    """Returns the days of the area above each limit, by its level and statistic."""
    return {row[0].split(" (")[0]: row[1] for row in page.tables["Days above each limit"]}


def test_a_site_has_one_day_whichever_sensors_measured_it(node):
    town.load(node, "town")
    sql = "SELECT day::text, site_id, hours, complete, mean, monitor_id FROM town_daily WHERE parameter = 'PM2.5' {} ORDER BY 1, 2"
    rows = town.readings()
    rows = rows.assign(local=rows.time + town.OFFSET)
    sensors = rows.groupby([rows.local.dt.floor("D"), "site"]).sensor.unique()
    by_day = town.hours("pm25").resample("D")
    counts = by_day.count()
    means = by_day.mean()
    expected = []
    for (day, site), names in sensors.items():
        count = counts.at[day, site]
        expected.append((f"{day:%F}", site, count, count >= 18, pytest.approx(means.at[day, site]), names[0] if len(names) == 1 else None))
    assert {(row[3], row[5] is None) for row in expected} >= {(True, True), (True, False), (False, False)}
    assert node.query(sql.format("")).fetchall() == expected
    replaced = next(row for row in expected if row[5] is None)
    assert node.query(sql.format(f"AND day = '{replaced[0]}' AND site_id = '{replaced[1]}'")).fetchall() == [replaced]


def test_a_flagged_or_indoor_sensor_shares_the_day_of_its_site(node):
    hours = pd.DataFrame({"time": pd.date_range("2024-06-10", periods=48, freq="h"), "site": "home", "status": "outdoor"})
    wave = hours.index % 2
    sensors = [hours.assign(sensor="a", pm25=10 + wave), hours.assign(sensor="b", pm25=30 + wave, status="indoor")[36:]]
    town.load(node, "pair", pd.concat([*sensors, hours.assign(sensor="c", pm25=900)[:24]]), "--value pm25 --duration 1h --site-status status")
    node.run("flag", "pair", "--site", "home", "--channel", "c", "--reason", "insect")
    days = node.query("SELECT mean, flagged, site_status FROM pair_daily ORDER BY day").fetchall()
    assert days == [(10.5, 24, "outdoor"), (15.5, 0, "indoor")]


def test_an_agency_keeps_the_days_and_years_of_each_monitor(node):
    hours = pd.DataFrame({"time": pd.date_range("2024-06-10", periods=24, freq="h"), "site": "station"})
    rows = pd.concat([hours.assign(sensor="1", pm10=10), hours.assign(sensor="2", pm10=20)])
    town.load(node, "agency", rows, "--value pm10 --duration 1h --checked")
    for view in "agency_daily", "agency_annual WHERE statistic = 'annual mean'":
        assert node.query(f"SELECT monitor_id, value FROM {view} ORDER BY 1").fetchall() == [("1", 10), ("2", 20)]


def test_canadian_days_equal_those_of_the_province(node):
    oracle = required_directory("ORACLE") / "annual"
    hours = pd.read_csv(oracle / "bc-hourly.csv.gz")
    measured = set(zip(hours.site, hours.parameter, hours.start.str[:10]))
    hours = hours.replace("PM2.5", "PM25")
    hours.pivot(index=["site", "start"], columns="parameter", values="value").rename(columns=str.lower).to_csv(node.dir / "bc.csv")
    node.run("import", "bc.csv", "--preset", "none")
    node.run(*"table declare bc --site site --value pm25 --value ozone=OZONE:PPB --duration 1h --checked --jurisdiction canada".split())
    rows = node.query("SELECT site_id, parameter, day::text, periods, value FROM bc_daily").fetchall()
    actual = {row[:3]: row[3:] for row in rows}
    expected = pd.read_csv(oracle / "bc-daily.csv.gz")
    assert expected.value.count() == sum(value is not None for _, value in actual.values()) == 4608
    for *key, count, value in expected.itertuples(index=False):
        if tuple(key) in measured:
            assert actual[tuple(key)] == (count, None if pd.isna(value) else value), key
        else:
            # A day without readings may have no row, although the province counts the 8-hour means of the evening before.
            assert pd.isna(value) and actual.get(tuple(key), (0, None))[1] is None, key


def test_an_8_hour_mean_belongs_to_the_european_day_in_which_it_ends(node):
    load(node, "ozone", "uk", "OZONE", {"hill": [60] * 12 + [140] * 18 + [60] * 42})
    sql = "SELECT value, aqi, category FROM ozone_daily{} WHERE complete ORDER BY day"
    assert node.query(sql.format("")).fetchall() == [(140, 5, 2), (140, 5, 2), (60, 2, 1)]
    assert node.query(sql.format("(jurisdiction => 'us')")).fetchall() == [(140, None, None), (60, None, None)]
    assert "only to the US AQI" in node.run("sql", sql.format("(standard => '2024')"), code=2)


def test_a_european_report_has_its_own_categories_and_rounding(node):
    load(node, "dust", "eu", "PM10", {"road": [50.9] * 24 + [50.2] * 24 + [50] * 24})
    page = june(node, "dust", "PM10")
    assert days_above(page) == {"45 µg/m³": "3", "50 µg/m³": "1"}
    assert days_above(june(node, "dust", "PM10", "--jurisdiction", "uk"))["50 µg/m³"] == "2"
    assert page.tables["Categories of the European AQI"][0][:2] == ["Moderate", "3"]
    assert "US " not in page.markup
    assert days_above(june(node, "dust", "PM10", "--jurisdiction", "us", "--limit", "50")) == {"50 µg/m³": "2"}


def test_each_figure_of_a_gas_has_the_statistic_that_it_names(node):
    load(node, "gas", "eu-2030", "NO2", {"road": [20] * 23 + [260] + [60] * 48})
    page = june(node, "gas", "NO2")
    assert days_above(page) == {"25 µg/m³ as the day's mean": "3", "50 µg/m³ as the day's mean": "2", "200 µg/m³": "1"}
    assert page.tables["NO2 by site, in µg/m³"][0][2:4] == ["50.0", "260.0"]
    assert "50 µg/m³ as the day's mean" not in days_above(june(node, "gas", "NO2", "--jurisdiction", "eu"))


def test_published_means_are_not_compared_with_an_hourly_limit(node):
    load(node, "means", "uk", "NO2", {"road": [20, 150]}, "24h")
    assert days_above(june(node, "means", "NO2")) == {"25 µg/m³": "1", "200 µg/m³ as the day's highest 1-hour mean": "–"}


def test_smoke_at_one_site_shows_in_the_calendar_and_the_advice(node):
    load(node, "smoke", "canada", "PM2.5", {"clean": [2] * 24, "smoky": [2] * 18 + [110] * 6})
    page = june(node, "smoke", "PM2.5")
    assert "Mean of 1 day: 15.5." in page.markup
    assert [row[:3] for row in page.tables["Categories of the AQHI"]] == [["Moderate Risk", "1", "0"], ["Very High Risk", "0", "1"]]
    assert "Worst site: Very High Risk" in page.markup


def test_an_incomplete_canadian_day_still_shows_its_smoke(node):
    load(node, "cut", "canada", "PM2.5", {"town": [2] * 24 + [110] * 6})
    assert node.query("SELECT value, partial_value, aqi FROM cut_daily ORDER BY day").fetchall() == [(2, None, 1), (None, 110, 11)]
    assert {row[3] for row in june(node, "cut", "PM2.5").tables["Days above each limit"]} == {"1"}


def test_a_lower_bound_is_not_called_a_mean_of_years(node):
    load(node, "fire", "us", "PM2.5", {"town": [120] * 8}, "24h")
    assert node.query("SELECT value, at_least FROM fire_annual WHERE verdict = 'exceeded'").fetchall() == [(None, 40)]
    assert "at least 40" in report(node, "--year", "2024", table="fire").markup


def test_a_public_day_omits_the_hidden_hours_of_adjacent_days(node):
    load(node, "yard", "eu", "OZONE", {"home": [150, 152] * 12 + [20, 22] * 12 + [150, 152] * 12})
    for day, status in [(10, "indoor"), (11, "outdoor"), (12, "private")]:
        node.run("site", "yard", "home", "--status", status, "--from", f"2024-06-{day}")
    for options in [["--checked"], [], ["--monitor", "sensor"]]:
        node.run(*"table declare yard --site site --value v=OZONE:UG/M3 --duration 1h".split(), *options)
        for rules in ["eu", "us"]:
            sql = f"SELECT site_status, round(value) FROM yard_daily(jurisdiction => '{rules}') ORDER BY day"
            assert node.query(sql).fetchall() == [("indoor", 151), ("outdoor", 21), ("private", 151)]
