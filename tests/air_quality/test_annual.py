"""TABLE_annual, compared with the figures of EPA and British Columbia, and with pandas."""

from datetime import date

import numpy as np
import pandas as pd
import pytest

from . import required_directory, town
from .support import Node

pytestmark = pytest.mark.step("air-quality")

ORACLE = required_directory("ORACLE") / "annual"
SEED = 2008
P98 = "98th percentile of daily means"
FOURTH = "4th highest of daily max 8-hour means"


@pytest.fixture(scope="module")
def node():
    with Node() as node:
        yield node


def load(node, table, frame, options):
    """Imports hours. Unless they are an agency's, they are divided among sensors."""
    town.load(node, table, frame if "--checked" in options else town.deploy(frame), f"--duration 1h {options}")


def hours(first, last, **values):
    frame = pd.DataFrame({"time": pd.date_range(first, f"{last} 23:00", freq="h"), "site": "road"})
    return frame.assign(**{name: np.resize(cycle, len(frame)) for name, cycle in values.items()})


@pytest.fixture(scope="module")
def years(node):
    """Returns a function from a jurisdiction to the town's rows for 2023, by site, parameter and statistic."""
    town.load(node, "town")

    def read(jurisdiction):
        rows = node.query(f"SELECT * FROM town_annual(year => 2023, jurisdiction => '{jurisdiction}')").df()
        assert rows.monitor_id.isna().all() and rows.indicative.all()
        rows = rows.set_index(["site_id", "parameter", "statistic"])
        assert rows.index.is_unique
        return rows

    return read


def test_a_replaced_sensor_does_not_divide_the_year_of_its_site(years):
    rows = years("us")
    for site in town.SITES:
        days = np.trunc((town.days("pm25")[site]["2023":].dropna() * 10).round(8)) / 10
        row = rows.loc[site, "PM2.5", P98]
        assert (row.samples, row.complete) == (len(days), site in ("library", "park")), site
        assert row.unrounded == pytest.approx(days.nlargest(-(-len(days) // 50)).iloc[-1]), site


def test_a_site_that_joins_or_leaves_has_the_verdicts_that_its_gaps_cannot_change(years):
    rows = years("eu")
    verdicts = {}
    for site in town.SITES:
        hours = town.hours("pm25")[site]["2023":]
        row = rows.loc[site, "PM2.5", "annual mean"]
        assert (row.unrounded, row.samples) == (pytest.approx(hours.mean()), hours.count()), site
        count = rows.loc[site, "PM10", "daily means above 50"]
        assert count.value == (town.days("pm10")[site]["2023":] >= 50.5).sum(), site
        verdicts[site] = row.verdict if pd.isna(row.reason) else row.reason, row.complete, hours.fillna(0).mean() >= 25.5
    assert verdicts == {
        "library": ("met", True, False),
        "park": ("met", True, False),
        "harbour": ("exceeded", False, True),
        "school": ("incomplete", False, False),
    }


@pytest.mark.parametrize(
    ("header", "row", "monitors"),
    [
        ("time_stamp,pm2.5_alt_a,pm2.5_alt_b", "{0:%FT%TZ},{1},{1}", ["library-a", "library-b"]),
        ("Timestamp,PM2.5 (µg/m³),AT (°C)", "{0:%F %T},{1},20", ["library"]),
        ("Date,Time,PM2.5,Status", "{0:%d/%m/%Y,%T},{1},V ugm-3", ["library"]),
        ("time_stamp,sensor_index,pm2.5_alt", "{0:%FT%TZ},{2},{1}", ["0", "1", "2"]),
    ],
    ids=["purpleair", "cpcb", "uk-air", "stated-sensors"],
)
def test_overlapping_files_of_one_site_give_one_year(node, header, row, monitors):
    times = pd.date_range("2023-03-01", periods=120, freq="h")
    names = [f"part{number}.csv" for number in range(3)]
    for number, name in enumerate(names):
        lines = [row.format(time, 8 + time.hour % 2, number) for time in times[35 * number : 35 * number + 50]]
        (node.dir / name).write_text("\n".join([header, *lines, ""]))
    node.run("import", *names, "--table", "files", "--replace", "--constant", "site_id=library")
    assert node.query("SELECT DISTINCT monitor_id FROM files ORDER BY 1").fetchall() == [(name,) for name in monitors]
    sql = "SELECT site_id, samples, unrounded FROM files_annual(jurisdiction => 'eu') WHERE statistic = 'annual mean'"
    assert node.query(sql).fetchall() == [("library", 120, 8.5)]
    assert node.query("SELECT sum(hours), count(*) = count(DISTINCT day) FROM files_daily WHERE parameter = 'PM2.5'").fetchall() == [(120, True)]


def test_counties_equal_the_statistics_report_of_epa(node):
    node.run("import", *map(str, sorted(ORACLE.glob("epa-*.csv.gz"))), "--table", "epa")
    rows = node.query("SELECT substr(site_id, 4, 5)::int, parameter, statistic, max(value) FROM epa_annual GROUP BY 1, 2, 3").fetchall()
    actual = {row[:3]: row[3] for row in rows}
    names = {"fourth highest": FOURTH, "98th percentile": P98, "weighted mean": "weighted annual mean"}
    expected = pd.read_csv(ORACLE / "epa-counties-2018.csv")
    assert len(expected) == 64
    for county, parameter, statistic, value in expected.itertuples(index=False):
        name = "98th percentile of daily max 1-hour means" if parameter == "NO2" else names[statistic]
        assert actual[county, parameter, name] == value, (county, name)


def test_canadian_years_equal_those_of_the_province(node):
    frame = pd.read_csv(ORACLE / "bc-hourly.csv.gz").replace({"PM2.5": "pm25", "OZONE": "o3"})
    frame = frame.pivot(index=["site", "start"], columns="parameter", values="value").reset_index()
    load(node, "bc", frame, "--value pm25 --value o3=OZONE:PPB --checked --jurisdiction canada")
    rows = node.query(f"SELECT site_id, parameter, year, value FROM bc_annual WHERE statistic IN ('{P98}', '{FOURTH}')").fetchall()
    assert sorted(rows) == sorted(node.db.read_csv(str(ORACLE / "bc-annual.csv")).fetchall())
    whole = node.query("SELECT * FROM bc_annual WHERE year = 2015 ORDER BY site_id, statistic").fetchall()
    assert node.query("SELECT * FROM bc_annual(year => 2015) ORDER BY site_id, statistic").fetchall() == whole
    assert "such as 2024" in node.run("sql", "SELECT * FROM bc_annual(year => 'last')", code=2)


def test_a_european_year_in_two_tables_equals_pandas(node):
    print("seed", SEED)
    no2, o3 = np.random.default_rng(SEED).gamma(2, [[13], [35]], (2, 8784)).round(1)
    frame = hours("2024-01-01", "2024-12-31", no2=no2, o3=o3)
    for table, part in ("city", frame[:5000]), ("later", frame[4900:]):
        load(node, table, part, "--value no2=NO2:PPB --value o3=OZONE:UG/M3")
    (node.dir / "own.csv").write_text("parameter,statistic,basis,level,unit,allowed\nno2,count,daily mean,30.01,ppb,366\n")
    node.run("network", "city", "--add", "later")
    node.run("network", "city", "--jurisdiction", "eu", "--limits", "own.csv")
    rows = node.query("SELECT parameter, statistic, value, limit_value, verdict FROM city_annual").fetchall()
    actual = {row[:2]: row[2:] for row in rows}
    assert len(actual) == len(rows)

    frame = frame.set_index("time")
    micrograms = frame.no2 * 1.9125
    assert actual["NO2", "annual mean"] == (round(micrograms.mean()), 40, "exceeded")
    assert actual["NO2", "hourly means above 200"][:2] == ((micrograms >= 200.5).sum(), 18)
    assert actual["NO2", "daily means above 30.01"] == ((frame.no2.resample("D").mean() > 30.01).sum(), 366, "met")
    days = (frame.o3.rolling(8, min_periods=6).mean().resample("D").max().round(9) >= 120.5).sum()
    assert actual["OZONE", "daily max 8-hour means above 120, 3-year mean"][:2] == (days, 25)
    daytime = frame.o3.shift(freq="h")["2024-05":"2024-07"].between_time("08:00", "19:00")
    assert actual["OZONE", "AOT40"] == (pytest.approx((daytime - 80).clip(lower=0).sum(), abs=0.5), 18000, None)


def test_a_sensor_is_indicative_and_private_in_every_period_with_a_private_hour(node):
    frame = hours("2022-12-26", "2023-01-05", pm25=[5.0, 6.0, 8.0], status=["outdoor"])
    frame.loc[50:60, "status"] = "private"
    load(node, "home", frame, "--value pm25 --site-status status")
    rows = node.query("SELECT DISTINCT year, years, site_status, indicative FROM home_annual ORDER BY 1, 2").fetchall()
    assert rows[:2] + rows[3:] == [(2022, 1, "private", True), (2022, 3, "private", True), (2023, 3, "private", True)]


def test_a_year_that_has_not_ended_meets_no_limit(node):
    year = date.today().year + 1
    load(node, "soon", hours(f"{year}-01-01", f"{year}-03-01", pm10=[60.0, 61.0]), "--value pm10")
    rows = node.query("SELECT verdict, reason FROM soon_annual(jurisdiction => 'uk') ORDER BY statistic").fetchall()
    assert rows == [(None, "year not over"), ("exceeded", None)]


def test_a_stored_table_hides_the_view(node):
    load(node, "old", hours("2020-01-01", "2020-01-01", pm10=[1.0]), "--value pm10")
    node.run("sql", "CREATE TABLE old_annual AS SELECT 7 AS mine")
    assert node.query("SELECT mine FROM old_annual").fetchall() == [(7,)]


def test_an_earlier_stored_view_can_be_read_replaced_and_restored():
    with Node() as node:
        node.run("sql", "CREATE VIEW air_annual AS SELECT 1 AS mine")
        load(node, "air", hours("2020-01-01", "2020-01-01", pm10=[1.0]), "--value pm10")
        node.run("sql", "CREATE OR REPLACE VIEW air_annual AS SELECT count(*) AS mine FROM air_daily")
        node.run("backup", "saved")
        node.run("sql", "DROP VIEW air_annual")
        node.run("restore", "saved")
        assert node.query("SELECT mine FROM air_annual").fetchall() == [(1,)]
        assert node.query("SELECT DISTINCT year FROM air_annual(year => 2020)").fetchall() == [(2020,)]
