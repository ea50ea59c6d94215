"""The real faults of Denver's network. CS7 read about 1,680 µg/m³ until 24 August 2018, and then stood indoors for a month."""

import re

import pytest

from .support import Node

pytestmark = pytest.mark.step("air-quality")

NOON = "at => '2018-08-24 12:00Z'"


@pytest.fixture(scope="module")
def node(denver):
    with Node() as node:
        node.run("import", str(denver / "sensors.csv"), "--table", "air")
        values = "--value pm25 --value temp_f=TEMP:F --value rh"
        node.run(*f"table declare air --site sensor --latitude lat --longitude lon --duration 1h {values}".split())
        yield node


def report(node, month):
    """Returns the verdict and the pictures of a month, and the text from its section about excluded data."""
    node.run("report", "air", "--month", month, "-o", "report.html")
    page = (node.dir / "report.html").read_text(encoding="utf-8")
    return re.search('id="summary"(.*?)<details', page)[1], re.sub("(<[^>]*>)+", " ", page.split("<h3>Excluded data")[1])


def test_the_failed_sensor_loses_its_hours_and_the_others_keep_theirs(node):
    hours = node.query("SELECT site_id, raw, value, status FROM air_checked WHERE parameter = 'PM2.5'").fetchall()
    failed = [(value, status) for site, raw, value, status in hours if site == "CS7" and raw > 1000]
    assert len(failed) == 113
    assert failed.count((None, "unconfirmed")) >= 105
    others = [status for site, _, _, status in hours if site != "CS7"]
    assert others.count("unconfirmed") <= 0.001 * len(others)


def test_the_operator_is_told(node):
    [(removes_values, reason)] = node.query(f"SELECT removes_values, reason FROM air_health({NOON}) WHERE site_id = 'CS7'").fetchall()
    assert removes_values and re.search("it read 1678 .* unconfirmed in 24 of the last 24 hours", reason)


def test_the_operator_overrules_a_period_and_takes_it_back(node):
    current = f"SELECT status, aqi > 500 FROM air_current({NOON}) WHERE site_id = 'CS7'"
    hours = "SELECT count(value), sum(flagged) FROM air_checked WHERE site_id = 'CS7' AND raw > 1000 AND utc BETWEEN '2018-08-21' AND '2018-08-25'"
    assert "confirmed" in node.run(*"flag air --site CS7 --from 2018-08-23 --to 2018-08-24 --confirm --reason fire".split())
    try:
        assert node.query(current).fetchall() == [("ok", True)]
        assert node.query(hours).fetchall() == [(24 + 17, 0)]
        summary, excluded = report(node, "2018-08")
        assert "Hazardous" in summary and re.search("operator confirmed.* CS7 .* fire", excluded)
    finally:
        node.run(*"flag air --site CS7 --confirm --remove".split())
    assert node.query(current).fetchall() == [("unconfirmed", None)]


@pytest.mark.parametrize(("month", "doubt"), [("2018-08", "(unconfirmed|unlike neighbours) 2018-08-19"), ("2018-09", "probably indoors")])
def test_a_report_names_the_fault_instead_of_ranking_it(node, month, doubt):
    summary, excluded = report(node, month)
    assert not re.search("CS7 [-+]|Hazardous", summary)
    assert "without doubtful days of" in summary and re.search(f"CS7 {doubt}", excluded)
    if month == "2018-08":
        peak = re.search(r"Highest: \d\d:00, with ([\d.]+)", (node.dir / "report.html").read_text(encoding="utf-8"))[1]
        others = "FROM air_checked WHERE parameter = 'PM2.5' AND site_id <> 'CS7' AND local_time < '2018-09-01'"
        means = node.query(f"SELECT avg(mean) FROM (SELECT local_time, avg(value) AS mean {others} GROUP BY 1) GROUP BY extract(hour FROM local_time)").fetchall()
        assert float(peak) == pytest.approx(max(means)[0], abs=0.05)
