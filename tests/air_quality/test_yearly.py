"""Compares the answers of `overlay report --year` with readings whose limits, trend and source are known."""

import json
import re
from urllib.request import Request, urlopen

import numpy as np
import pandas as pd
import pytest
from launcher import Cluster

from . import town
from .test_report import VERDICTS, Page

pytestmark = pytest.mark.step("calibrate")

SEED = 1


@pytest.fixture(scope="module")
def node():
    print(f"seed {SEED}")
    with Cluster() as node:
        yield node


def declare(node, table, rows, options):
    """Imports rows. Unless they are an agency's or name their sensors, they are divided among sensors."""
    if "--checked" not in options and "sensor" not in rows:
        rows = town.deploy(rows if "site" in rows else rows.assign(site=table))
    town.load(node, table, rows, options)


def report(node, table, options=""):
    """Returns all that the command prints, and the page, which must name no command or option."""
    result = node.call("report", table, "-o", "year.html", "--year", *options.split())
    assert result.returncode == 0, result.stderr
    page = Page(node.dir / "year.html")
    assert not re.search(r"overlay |--[a-z]", re.sub("<[^>]*>", " ", page.markup))
    return result.stdout + result.stderr, page


def test_three_commands_give_three_answers(node):
    generator = np.random.default_rng(SEED)
    rows = pd.DataFrame({"time": pd.date_range("2021-01-01", "2024-02-01", freq="h"), "ws": 3})
    rows["wd"] = generator.integers(0, 360, len(rows))
    rows["no2"] = 70 - 6 * rows.index / 8766 + 40 * rows.wd.between(260, 280)
    rows["pm25"] = generator.uniform(4, 8, len(rows))
    declare(node, "street", rows, "--value no2=NO2:UG/M3 --value pm25 --value ws=WS:M/S --value wd --duration 1h --jurisdiction eu")
    text, page = report(node, "street")
    mean = rows.no2[rows.time.dt.year == 2023].mean()
    assert text.startswith(f"NO2: Exceeded\n  {mean:.0f} µg/m³ against 40") and "\nPM2.5: Met (worst day" in text, text
    value, limit, data, verdict, trend = page.tables[VERDICTS][0]
    assert [value, limit, data, verdict] == [f"{mean:.0f} µg/m³|annual mean", "limit 40 (EU limit value of 2010)", "100%", "Exceeded"]
    assert float(re.fullmatch(r"↘ Falling\|(.*) µg/m³ a year", trend)[1]) == pytest.approx(6, abs=0.3)
    for part in ["from the west stands out", "in 2023", "no regulatory status"]:
        assert part in page.markup, part
    assert "default" not in text
    means = rows[rows.time < "2024"].resample("MS", on="time").no2.mean()
    assert [y for _, y in page.charts["NO2 by month"]["Mean"]] == pytest.approx(means.tolist(), abs=1e-4)
    node.run("report", "street", "--year", "2010", code=2, message="it has rows in 2021-01")
    node.run("report", "street", "--year", "--limit", "5", code=2, message="--parameter")


def test_a_changing_network_is_reported_by_site(node):
    town.load(node, "changing")
    text, page = report(node, "changing", "2023 --jurisdiction eu")
    mean = town.hours("pm25").harbour["2023":].mean()
    for part in ["in 2023 at 4 sites", "PM2.5: Exceeded (at 1 of 4 sites)", f"{mean:.0f} µg/m³ against 25 (EU limit value of 2015): annual mean at harbour"]:
        assert part in text, (part, text)
    assert not any(sensor in page.markup for sensor in town.readings().sensor.unique())


def test_a_year_has_one_mean_and_one_hour_does_not_decide_the_order(node):
    hours = pd.DataFrame({"time": pd.date_range("2023-01-01", "2023-12-31 23:00", freq="h"), "no2": 8})
    hours.loc[4000, "no2"] = 210
    harbour = hours.assign(site="Harbour", pm25=np.where(hours.time.dt.month == 1, 70, 10))
    harbour = harbour[~harbour.time.between("2023-01-16", "2023-01-31 23:00")]
    visitor = hours[:72].assign(site="Visitor", pm25=95)
    rows = pd.concat([harbour, hours.assign(site="Hill", pm25=11.5), visitor])
    declare(node, "means", rows, "--value pm25 --value no2=NO2:UG/M3 --duration 1h --checked --jurisdiction who")
    _, page = report(node, "means", "2023")
    mean = f"{harbour.pm25.mean():.1f}"
    first, second = page.tables[VERDICTS]
    assert first[:3] == [f"{mean} µg/m³|annual mean at Harbour", "limit 5 (WHO 2021 guideline)", "95%"]
    assert second[0].startswith("1 hour|")
    sites = page.tables["PM2.5 (share of the data): ✗ exceeded, ✓ met"]
    assert [row[:2] for row in sites] == [["Harbour", f"{mean} ✗ (95%)"], ["Hill", "11.5 ✗ (100%)"], ["Visitor", "95 (<1%)"]]
    # The US rules judge the mean of the quarters.
    _, page = report(node, "means", "2023 --jurisdiction us --parameter pm25")
    [harbour] = [row for row in page.tables["PM2.5 (share of the data): ✗ exceeded, ✓ met"] if row[0] == "Harbour"]
    assert page.tables[VERDICTS][0][0].endswith("weighted annual mean at Harbour") and harbour[1] == "–"


def test_a_requested_limit_is_exceeded_by_a_part_of_a_day(node):
    rows = pd.DataFrame({"time": pd.date_range("2023-06-01", periods=12, freq="h"), "pm25": [98, 102] * 6})
    declare(node, "brief", rows, "--value pm25 --duration 1h")
    assert "at least 1 day against 0" in report(node, "brief", "2023 --parameter pm25 --limit 49")[0]
    assert "Exceeded" not in report(node, "brief", "2023 --parameter pm25 --limit 51")[0]


def test_joining_and_hidden_sites_make_no_trend(node):
    days = pd.DataFrame({"day": pd.date_range("2012-01-01", "2023-12-31"), "status": "outdoor"})
    season = days.day.dt.month
    road = days.assign(site="Road", pm10=30 + season)
    road.loc[days.day.dt.year == 2016, ["status", "pm10"]] = "indoor", 777
    others = [days.assign(site="Park", pm10=10 + season), days.assign(site="Bedroom", pm10=777, status="private")]
    rows = pd.concat([road, *(site[days.day >= "2021"] for site in others)])
    declare(node, "town", rows, "--site-status status --value pm10 --checked")
    text, page = report(node, "town", "2023 --parameter pm10 --limit 41")
    for part in ["No clear trend", "31 days against 0", "the default ones", "--wind"]:
        assert part in text, (part, text)
    assert "1 indoor, retired or" in page.markup and "108 months at 2 sites" in page.markup
    assert {y for _, y in page.charts["PM10 by month"]["Mean"]} == {None, *range(21, 33)}
    assert "Bedroom" not in text + page.markup
    node.run("report", "town", "--year", "2016", code=2, message="--all-sites")

    key = (node.dir / ".overlay/cluster.key").read_text().strip()
    url = f"http://{node.state()}/api/v1/report/town?year=2023&jurisdiction=who&sites=numbered"
    with urlopen(Request(url, headers={"Authorization": f"Bearer {key}"})) as response:
        markup = json.load(response)["html"].split("<script>")[0]
    assert ">Exceeded<" in markup and "Site 2" in markup and "Road" not in markup and "Park" not in markup


def test_a_doubtful_sensor_is_mentioned_without_a_verdict_and_an_indoor_hour_hides_a_site(node):
    hours = pd.DataFrame({"time": pd.date_range("2023-06-01", "2023-07-01", freq="h"), "lon": -0.1, "status": "outdoor"})
    air = 8 + 2 * np.sin(hours.index / 4)
    sites = [hours.assign(site=f"s{index}", lat=51.5 + index / 1000, pm25=air * factor) for index, factor in enumerate([2.4, 1, 1.1, 0.9, 1, 1])]
    sites[5].loc[12, "status"] = "indoor"
    declare(node, "sensors", pd.concat(sites), "--site-status status --latitude lat --longitude lon --value pm25")
    text, page = report(node, "sensors", "--jurisdiction eu-2030")
    for part in ["PM2.5: Possibly exceeded (at s0, from 8% of the data: doubtful sensor)", "`overlay flag`", "Trend: Unknown", "in 2023 at 5 sites"]:
        assert part in text, (part, text)
    assert page.tables["Doubtful sensors of PM2.5"] == [["s0", "unlike neighbours in June"]]
    node.run("flag", "sensors", "--site", "s0", "--to", "2023-06-24", "--confirm", "--reason", "barn fire")
    assert "doubtful" not in report(node, "sensors", "--jurisdiction eu-2030")[0]


def test_rejected_smoke_gives_no_reassurance(node):
    rows = pd.DataFrame({"time": pd.date_range("2023-01-01", "2023-12-31 23:00", freq="h")})
    rows["pm25"] = 4 + np.sin(rows.index)
    rows.loc[rows.time.dt.date.astype(str) == "2023-08-02", "pm25"] = 999.9
    declare(node, "saturated", rows.assign(pm1=rows.pm25)[14 * 24 :], "--value pm25 --value pm1 --duration 1h --jurisdiction eu")
    text, _ = report(node, "saturated")
    assert "PM2.5: No verdict" in text and "may have been smoke" in text, text
    text, _ = report(node, "saturated", "--parameter pm1 --limit 50")
    assert "PM1: No verdict" in text and "may have been smoke" in text, text
    assert "high readings rejected" in node.run("sql", "SELECT reason FROM saturated_annual", "--format", "csv")
    node.run("flag", "saturated", "--site", "saturated", "--from", "2023-08-02T00:00Z", "--to", "2023-08-02T01:00Z", "--reason", "test")
    text, _ = report(node, "saturated")
    assert "PM2.5: Met" in text and "from 95% of the data" in text, text


def test_a_site_without_an_accepted_monitor_lacks_a_verdict(node):
    days = pd.DataFrame({"day": pd.date_range("2022-01-01", "2024-12-31")})
    monitors = [("a", "a-88101-1", 6), ("a", "a-88502-3", 7), ("b", "b-88502-3", 30)]
    rows = pd.concat(days.assign(site=site, monitor=monitor, pm25=level) for site, monitor, level in monitors)
    declare(node, "methods", rows, "--monitor monitor --value pm25 --checked")
    assert "PM2.5: Met" in report(node, "methods", "2024 --site a")[0]
    text, _ = report(node, "methods", "2024")
    assert "PM2.5: No verdict (at 1 of 2 sites; not a reference method" in text, text


def test_a_requested_limit_applies_to_exact_days_in_the_usual_unit(node):
    hours = pd.DataFrame({"time": pd.date_range("2023-01-01", "2023-12-31 23:00", freq="h")})
    series = [
        hours.assign(site="a", parameter="PM10", unit="UG/M3", value=50.9),
        hours.assign(site="a", parameter="NO2", unit="PPB", value=10),
        hours[:240].assign(site="b", parameter="NO2", unit="PPB", value=61),
        hours[240:].assign(site="b", parameter="NO2", unit="PPM", value=0.061),
        hours[:240].assign(site="c", parameter="NO2", unit="MV", value=1),
    ]
    declare(node, "units", pd.concat(series), "--parameter parameter --unit unit --value value --checked")
    text, _ = report(node, "units", "2023 --parameter pm10 --limit 50")
    assert "365 days against 0" in text, text
    text, _ = report(node, "units", "2023 --parameter no2 --limit 60")
    assert "365 days against 0 (limit): daily max 1-hour means above 60 ppb at b" in text, text
    text, page = report(node, "units", "2023 --parameter no2 --limit 61")
    assert "above 61 ppb" not in text and "0 ✓ (100%)" in page.markup, text
    assert "unknown unit" in text, text


def test_a_change_of_unit_does_not_divide_a_year(node):
    hours = pd.DataFrame({"time": pd.date_range("2022-01-01", "2023-12-31 23:00", freq="h")})
    parts = [hours[:11680].assign(unit="PPM", value=0.04), hours[11680:].assign(unit="PPB", value=70)]
    rows = pd.concat([part.assign(parameter=parameter) for part in parts for parameter in ["NO", "NO2"]])
    declare(node, "changed", rows, "--parameter parameter --unit unit --value value --checked")
    statement = """SELECT parameter, year, round(value::numeric, 2)::float8, unit, completeness, verdict FROM changed_annual
        WHERE statistic = 'annual mean' ORDER BY 1, 2"""
    expected = ["NO,2022,0.04,PPM,100.0,", "NO,2023,60.0,PPB,100.0,", "NO2,2022,40.0,PPB,100.0,met", "NO2,2023,60.0,PPB,100.0,exceeded"]
    assert node.run("sql", statement, "--format", "csv").splitlines()[1:] == expected


def test_a_network_averages_the_sensors_of_a_site_in_any_units(node):
    hours = pd.DataFrame({"time": pd.date_range("2023-01-01", "2023-12-31 23:00", freq="h"), "site": "a", "parameter": "NO2"})
    wave = hours.time.dt.hour - 11.5
    sensors = [hours.assign(sensor="x", unit="PPB", value=40 + wave), hours.assign(sensor="y", unit="PPM", value=(70 + wave) / 1000)]
    options = "--parameter parameter --unit unit --value value --duration 1h"
    declare(node, "twins", pd.concat(sensors), options)
    declare(node, "single", sensors[0][:24].assign(site="b"), options)
    node.run("network", "twins", "--add", "single")
    statement = "SELECT value, verdict FROM twins_annual WHERE site_id = 'a' AND statistic = 'annual mean'"
    assert node.run("sql", statement, "--format", "csv").splitlines()[1:] == ["55.0,exceeded"]


def test_sites_outside_the_circle_do_not_choose_the_unit_of_a_limit(node):
    days = pd.DataFrame({"day": pd.date_range("2023-01-01", "2023-12-31"), "parameter": "NO", "lon": 0, "value": 70})
    sites = [days.assign(site=site, lat=lat, unit=unit) for site, lat, unit in [("a", 51, "PPB"), ("b", 52, "UG/M3"), ("c", 53, "UG/M3")]]
    declare(node, "far", pd.concat(sites), "--latitude lat --longitude lon --parameter parameter --unit unit --value value --checked")
    text, _ = report(node, "far", "2023 --parameter no --limit 80 --near 51,0 --within 5")
    assert "NO: Met" in text, text


def test_an_eastern_january_and_a_misspelt_limit(node):
    rows = pd.DataFrame({"time": pd.date_range("2024-01-01", periods=24, freq="h", tz="+09:00"), "pm25": 3})
    declare(node, "tokyo", rows, "--value pm25 --checked --time-zone Asia/Tokyo")
    (node.dir / "limits.csv").write_text("parameter,statistic,basis,level,unit\nPM2.6,mean,daily mean,2,UG/M3\n")
    node.run("network", "tokyo", "--limits", "limits.csv")
    text, _ = report(node, "tokyo")
    for part in ["PM2.5: No verdict", "in 2024 at 1 site", "has a limit for PM2.6"]:
        assert part in text, (part, text)
