"""Compares the pages of `overlay report` and `overlay calibrate -o` with pandas, which starts from the raw readings."""

import json
import os
import re
import signal
from datetime import UTC, datetime
from html.parser import HTMLParser

import numpy as np
import pandas as pd
import pytest
from launcher import Cluster, linked_config

from . import town
from .checks import check_series, clock_hours

pytestmark = pytest.mark.step("calibrate")

SEED = 1
VERDICTS = "Verdicts, from the worst"
OFFSET = pd.Timedelta(hours=12)
JUNE = pd.date_range("2024-06-01", "2024-06-30")
HOSTILE = "</script><img src=x> & \"O'Neil\""
NAMES = {"s1": "Library", "s2": HOSTILE, "s3": "School", "s4": "Harbour"}
HIDDEN = {"kitchen": "indoor", "bedroom": "private", "attic": "retired"}
# The harbour is 11 km south of the others.
LATITUDES = {"s4": -36.9512}
FLAG = pd.Timestamp("2024-06-04 20:00"), pd.Timestamp("2024-06-06 03:00")
CALIBRATED_FROM = pd.Timestamp("2024-06-15")
# The upper ends of the categories of PM2.5 since May 2024 (EPA-454/B-24-002).
CATEGORIES = {"Good": 9.0, "Moderate": 35.4, "Unhealthy for Sensitive Groups": 55.4, "Unhealthy": 125.4}


class Page(HTMLParser):
    """The texts of a page: `items` of lists, `paragraphs`, rows of `tables` by caption, the data of `charts`, and the
    `labels` and `circles` of maps."""

    def __init__(self, path):
        super().__init__()
        self.source = path.read_text()
        self.tags, self.items, self.paragraphs, self.tables, self.charts = set(), [], [], {}, {}
        self.parts, self.row, self.caption, self.labels, self.circles = [], [], None, [], []
        self.feed(self.source)
        self.markup = re.sub(r"<(script|style)>.*?</\1>", "", self.source, flags=re.DOTALL)

    def handle_starttag(self, tag, attributes):
        self.tags.add(tag)
        if tag in ("li", "p", "td", "caption", "th", "text"):
            self.parts = []
        if tag == "circle":
            self.circles.append([float(dict(attributes)[name]) for name in ("cx", "cy")])
        if data := dict(attributes).get("data-chart"):
            chart = json.loads(data)
            self.charts[chart["title"]] = {series["name"]: series["points"] for series in chart["series"]} | dict(chart["limits"])

    def handle_data(self, data):
        self.parts.append(data)

    def handle_endtag(self, tag):
        text = "|".join(self.parts)
        if tag == "li":
            self.items.append(text)
        elif tag == "p":
            self.paragraphs.append(text)
        elif tag == "text":
            self.labels.append(text)
        elif tag == "caption":
            self.caption = text
        elif tag == "td":
            self.row.append(text)
        elif tag == "tr" and self.row:
            self.tables.setdefault(self.caption, []).append(self.row)
            self.row = []


def assert_text(actual, expected):
    """Compares texts or nested lists of them. A number in `⟨⟩` must be shown correctly rounded, to any decimals."""
    if isinstance(expected, list):
        assert len(actual) == len(expected), (actual, expected)
        for pair in zip(actual, expected):
            assert_text(*pair)
        return
    parts = re.split("⟨(.*?)⟩", str(expected))
    match = re.fullmatch(r"(-?\d+\.\d+)".join(map(re.escape, parts[::2])), actual)
    assert match, (actual, expected)
    for shown, exact in zip(match.groups(), parts[1::2]):
        assert abs(float(shown) - float(exact)) <= 0.5001 * 10 ** -len(shown.split(".")[1]), (actual, expected)


def assert_paragraphs(page, expected, constants):
    """Compares the paragraphs that have a digit, after removing `constants`, so that no number escapes the test."""
    pattern = "|".join([*map(re.escape, constants), "Written by Overlay .*"])
    texts = [text.replace("|", "") for text in page.paragraphs]
    assert_text([text for text in texts if re.search(r"\d", re.sub(pattern, "", text))], expected)


def assert_points(points, xs, ys):
    np.testing.assert_allclose(np.array(points, dtype=float), np.column_stack([xs, ys]), rtol=0, atol=1e-4)


def air(times):
    """Returns the true PM2.5, which has a daily cycle and an episode around 20 June."""
    days = ((times - JUNE[0]) / pd.Timedelta(days=1)).to_numpy()
    return 7 + 3 * np.sin(days * 2 * np.pi) + 2 * np.sin(days) + 55 * np.exp(-(((days - 19) / 2.5) ** 2))


def make_readings():
    """Returns two channels every ten minutes near Auckland, from before June until after it. Times are in UTC.

    Every site has several sensors in turn. One site joins late, and leaves early.
    """
    print(f"seed {SEED}")
    generator = np.random.default_rng(SEED)
    times = pd.date_range("2024-05-30", "2024-07-01 06:00", freq="10min")
    sites = []
    for site, factor in zip([*NAMES, *HIDDEN], [1.3, 0.8, 1.7, 1.1, 9, 9, 9]):
        a, b = ((factor * air(times) * generator.uniform(0.9, 1.1, len(times))).round(1) for _ in "ab")
        frame = pd.DataFrame({"time": times, "site": site, "name": NAMES.get(site, f"The {site}"), "pm25_a": a, "pm25_b": b})
        sites.append(frame.assign(lat=LATITUDES.get(site, -36.8512), lon=174.7634, status=HIDDEN.get(site, "outdoor")))
    rows = pd.concat(sites, ignore_index=True)

    def during(site, start, end):
        return (rows.site == site) & (rows.time >= start) & (rows.time < end)

    # Both channels are wrong, so the neighbours cannot choose one.
    rows.loc[during("s2", "2024-06-08 02:00", "2024-06-10"), ["pm25_a", "pm25_b"]] += [40, 300]
    rows.loc[during("s2", "2024-06-25 01:00", "2024-06-25 04:00"), ["pm25_a", "pm25_b"]] = 2500
    gaps = during("s1", "2024-06-18 20:20", "2024-06-19 07:00") | during("s4", "2024-06-11", "2024-08-01")
    gaps |= (rows.time >= "2024-06-27 12:00") & (rows.time < "2024-06-28 12:00")
    gaps |= during("s4", "2024-05-01", "2024-06-03 06:00")
    rows = town.deploy(rows[~gaps], lifetime=(500, 2000), overlap=(12, 40))
    repeated = rows[during("s1", "2024-06-02", "2024-06-03")].iloc[::5]
    return pd.concat([rows, repeated]).sort_values(["site", "time"])


def checked_hours(readings):
    """Returns the hours of the outdoor sites, by docs/analyse/checks.md."""
    hours = []
    for (site, _), rows in readings[readings.site.isin(NAMES)].groupby(["site", "sensor"]):
        seconds = [int(time.timestamp()) for time in rows.time]
        is_flagged = ((site == "s3") & (rows.time >= FLAG[0]) & (rows.time < FLAG[1])).tolist()
        first, second = (
            check_series(list(zip(seconds, rows[channel], is_flagged)), "PM2.5", "UG/M3", clock_hours()) for channel in ("pm25_a", "pm25_b")
        )
        for start, a in first.items():
            b = second[start]
            assert a.status == b.status
            utc = pd.Timestamp(start, unit="s")
            status = a.status
            if status == "ok" and abs(a.mean - b.mean) > max(5, 0.7 * (a.mean + b.mean) / 2):
                status = "channels disagree"
            value = (a.mean + b.mean) / 2 if status == "ok" else np.nan
            is_calibrated = status == "ok" and site == "s3" and utc >= CALIBRATED_FROM
            if is_calibrated:
                status = "extrapolated" if value > 80 else "ok"
                value = 0.5 + 0.6 * value
            hours.append((site, utc, utc + OFFSET, status, value, is_calibrated, not a.readings))
    hours = pd.DataFrame(hours, columns=["site", "utc", "local", "status", "value", "is_calibrated", "is_empty"])
    # The usable sensors are averaged. Without one, the first that has a reading gives the status.
    hours = hours.assign(is_unusable=hours.value.isna()).sort_values(["is_unusable", "is_empty"], kind="stable")
    return hours.groupby(["site", "utc", "local"], as_index=False).agg({"status": "first", "value": "mean", "is_calibrated": "any"})


@pytest.fixture(scope="module")
def readings():
    return make_readings()


@pytest.fixture(scope="module")
def monitor():
    times = pd.date_range("2024-06-01", "2024-06-30", freq="h")
    return pd.Series(air(times + pd.Timedelta(minutes=25)).round(1), times, name="pm25").rename_axis("time")


@pytest.fixture(scope="module")
def node(readings, monitor):
    with Cluster() as node:
        for table, rows in [("air", readings), ("agency", monitor.reset_index().assign(site="m1", lat=-36.85, lon=174.76))]:
            rows.to_csv(node.dir / f"{table}.csv", index=False, date_format="%Y-%m-%dT%H:%M:%SZ")
            node.run("import", f"{table}.csv", "--preset", "none")
        place = "--site site --latitude lat --longitude lon"
        node.run(*f"table declare air {place} --monitor sensor --site-name name --site-status status --value pm25_a --value pm25_b".split())
        node.run(*f"table declare agency {place} --value pm25 --duration 1h --checked".split())
        for table in "air", "agency":
            node.run("site", table, "--accept")
        node.run("flag", "air", "--site", "s3", "--from", f"{FLAG[0]}", "--to", f"{FLAG[1]}", "--reason", "<b>barbecue</b>")
        node.run("flag", "air", "--site", "s3", "--from", "2024-07-05", "--reason", "another month")
        node.run("flag", "air", "--site", "bedroom", "--from", "2024-06-05", "--to", "2024-06-06", "--reason", "candles")
        columns = "site_id TEXT, parameter TEXT, from_utc TIMESTAMPTZ, to_utc TIMESTAMPTZ, model TEXT, intercept DOUBLE, slope DOUBLE"
        node.run("sql", f"CREATE TABLE air_calibrations ({columns}, raw_min DOUBLE, raw_max DOUBLE, created_utc TIMESTAMPTZ)")
        node.run("sql", f"INSERT INTO air_calibrations VALUES ('s3', 'PM2.5', '{CALIBRATED_FROM}', NULL, 'linear', 0.5, 0.6, 0, 80, now())")
        yield node


def report(node, *options, table="air"):
    node.run("report", table, "-o", "report.html", *options)
    return Page(node.dir / "report.html")


def count_above(days, limit):
    """Counts the values above a limit. The US rules round to whole µg/m³ first (40 CFR 50, appendix N)."""
    compared = np.floor(days + 0.5) if limit == 35 else days
    return (compared > limit).to_numpy().sum()


@pytest.mark.parametrize(
    ("options", "chosen", "hidden", "scope"),
    [
        ("", ["s1", "s2", "s3", "s4"], ["indoor", "private", "retired"], None),
        ("--site school --site s3 --site s2 --site Harbour --site bedroom", ["s2", "s3", "s4"], ["private"], "a selection of the sites"),
        ("--near -36.8534,174.7611 --within 5", ["s1", "s2", "s3"], ["indoor", "private", "retired"], "the sites within 5km of a chosen point"),
    ],
    ids=["all", "site", "near"],
)
def test_every_number_of_a_month_equals_pandas(node, readings, options, chosen, hidden, scope):
    page = report(node, "--month", "2024-06", *options.split())
    hours = checked_hours(readings)
    hours = hours[(hours.local.dt.month == 6) & hours.site.isin(chosen)]
    first_day = hours.groupby("site").local.min().dt.floor("D")
    by_day = hours.groupby([hours.local.dt.floor("D"), "site"]).value
    values = (np.trunc((by_day.mean() * 10).round(8)) / 10).unstack().reindex(JUNE)
    counts = by_day.count().unstack().reindex(JUNE)
    complete, incomplete = values.where(counts >= 18), values.where(counts < 18)
    area, highest = complete.median(axis=1), complete.max(axis=1)
    unrounded = by_day.mean().unstack().reindex(JUNE)
    exact = unrounded.where(counts >= 18)
    # Only the US standard applies to truncated days.
    compared = {15: exact, 35: complete}
    category = pd.cut(np.trunc((area * 10).round(8)) / 10, [0, *CATEGORIES.values()], labels=list(CATEGORIES))
    worst = pd.cut(highest, [0, *CATEGORIES.values()], labels=list(CATEGORIES))
    peak_category = worst[highest.idxmax()]
    medians = exact.median(axis=1)
    same_days = exact.apply(lambda days: medians[days.notna()].sum())
    is_ranked = (complete.count() >= 0.75 * area.count()) & (same_days >= 0.75 * medians.sum())
    ranked = (100 * (exact.sum() / same_days - 1))[is_ranked].sort_values(ascending=False)
    limits = {"WHO 2021 guideline": 15, "US standard": 35}
    assert scope or ((complete > 35) & (complete < 35.5)).any(axis=None), "no day tests the rounding of the US standard"
    assert scope or set(hours.status) == {"ok", "extrapolated", "flagged", "out of range", "incomplete", "channels disagree"}
    assert list(is_ranked) == [site != "s4" for site in chosen] and area.isna().sum() == 1
    assert scope or ((incomplete > 35).any(axis=None) and first_day["s4"].day == 3)

    area_days, site_days = count_above(area, 35), count_above(highest, 35)
    summary = [
        f"⟨{area.max()}⟩ µg/m³|highest day, median of {complete.loc[area.idxmax()].count()} sites",
        "limit 35 (US standard)",
        f"{100 * area.count() // 30}%",
        f"Above on {area_days} of {area.count()} days" + (f"|at some site on {site_days} days" if site_days > area_days else ""),
        "Unknown|needs two full months",
    ]
    assert_text(page.tables.pop(VERDICTS), [summary])
    assert f"PM2.5 in June 2024 at {len(chosen)} sites" in page.paragraphs and not page.items

    cells = [""] * JUNE[0].weekday()
    for day in JUNE:
        sites, others = complete.loc[day].count(), incomplete.loc[day].count()
        cell = f"{day.day}|⟨{area[day]}⟩|{category[day]}" if sites else f"{day.day}|–"
        if sites and worst[day] != category[day]:
            cell += f"|Worst site: {worst[day]}"
        cells.append(cell + (f"|{sites} site{'s' * int(sites != 1)}" if sites else "") + (f"|{others} incomplete" if others else ""))
    assert_text(page.tables.pop("The area's daily value, in µg/m³"), [cells[start : start + 7] for start in range(0, 35, 7)])
    days_by_category = [[name, sum(category == name), sum(worst == name)] for name in CATEGORIES if name in {*category, *worst}]
    assert_text([row[:3] for row in page.tables.pop("Categories of the US AQI")], days_by_category)
    statuses = {status: int(count) for status, count, _ in page.tables.pop("Hours by the result of the checks")}
    assert statuses == hours.status.replace("out of range", "impossible readings").value_counts().to_dict()
    [applied] = page.tables.pop("Calibrations and corrections applied")
    assert_text(applied[:3], ["linear from 2024-06-15", 1, hours.is_calibrated.sum()])

    above, ranking = [], []
    for name, limit in limits.items():
        columns = compared[limit].median(axis=1), compared[limit].max(axis=1), unrounded.where(counts < 18)
        above.append([f"{limit} µg/m³ ({name})", *(count_above(days, limit) for days in columns)])
    for site in [*ranked.index, *is_ranked.index[~is_ranked]]:
        days = complete[site]
        days_above = [count_above(compared[limit][site], limit) for limit in limits.values()]
        excess = f"{round(ranked[site]):+}%" if is_ranked[site] else "not comparable"
        ranking.append([NAMES[site], excess, f"⟨{exact[site].mean()}⟩", f"⟨{days.max()}⟩", *days_above, days.count()])
    tables = {
        "PM2.5 by site, in µg/m³": ranking,
        "Days above each limit": above,
        "Readings that the operator flagged": [["School", "", "2024-06-04 20:00", "2024-06-06 03:00", "<b>barbecue</b>"]],
        "Sites that are left out of every figure": [[status, 1] for status in hidden],
        "Stored calibrations": [["School", "2024-06-15 00:00", "no limit", "0.5000 + 0.6000 × raw", ""]],
    }
    assert list(page.tables) == list(tables)
    assert_text(list(page.tables.values()), list(tables.values()))

    daily = page.charts["Daily mean of PM2.5"]
    assert_points(daily.pop("Median"), range(30), area)
    assert_points(daily.pop("Highest site"), range(30), highest)
    assert daily == limits
    weekdays = medians.groupby(JUNE.strftime("%a")).mean()[pd.date_range("2024-06-03", periods=7).strftime("%a")]
    # A day counts the same, however many sites it had.
    all_sites = hours.groupby("local").value.mean()
    times_of_day = all_sites.groupby(all_sites.index.strftime("%H:00")).mean()
    descriptions = [f"Mean of {area.count()} days: ⟨{exact.mean(axis=1).mean()}⟩. Highest at any site: ⟨{highest.max()}⟩, “{peak_category}”."]
    for title, means in [("Mean by hour", times_of_day), ("Mean by weekday", weekdays)]:
        assert_points(page.charts[title]["Mean"], range(len(means)), means)
        descriptions.append(f"Highest: {means.idxmax()}, with ⟨{means.max()}⟩ µg/m³.")
    assert_paragraphs(page, descriptions, [f"PM2.5 in June 2024 at {len(chosen)} sites", "75%", "exceeded from 35.5 µg/m³", "within 5km"])
    # Three sites share a position, and the highest stands for them.
    assert page.labels[:-1] == ([f"{ranking[0][0]} {ranking[0][1]}", "Harbour"] if "s4" in chosen else [])
    notices = re.findall('<p class="notice">(.*?)</p>', page.markup)
    assert notices == ([f"This report is limited to {scope}."] if scope else [])

    assert not page.tags & {"img", "b"}
    for absent in [*HIDDEN, "candles", "36.85", "174.76", "provisional", *(NAMES[site] for site in NAMES if site not in chosen)]:
        assert absent not in re.sub('data-chart=".*?"', "", page.markup)


def test_options_choose_the_limits_the_names_and_the_sites(node):
    page = report(node, "--month", "2024-06", "--anonymous", "--limit", "Town goal=900", "--title", HOSTILE)
    assert page.tables["Days above each limit"] == [["900 µg/m³ (Town goal)", "0", "0", "0"]]
    assert page.tables[VERDICTS][0][1:4] == ["limit 900 (Town goal)", "96%", "Within limit on 29 days"]
    assert not re.search("Library|School|Harbour|barbecue", page.markup) and "img" not in page.tags
    page = report(node, "--month", "2024-06", "--all-sites")
    assert "The kitchen" in page.markup and "not meant for the public" in page.markup


def test_an_empty_month_names_the_others_and_the_default_is_the_last(node):
    node.run("report", "air", "--month", "2023-01", code=2, message="2024-05 to 2024-07")
    node.run("report", "air", "--month", "2024-06", "--parameter", "ozone", code=2, message="PM2.5")
    node.run("report", "air", "--month", "2024-06", "--site", "Airport", code=2, message='no site "Airport"')
    node.run("report", "air", "--month", "2024-06", "--near", "1,1", "--within", "9mi", code=2, message="at the chosen sites")
    assert not list(node.dir.glob("air-*.html"))
    assert report(node).paragraphs[0].startswith("PM2.5 in July 2024")


def test_the_history_of_a_private_site_does_not_choose_the_default_month(node):
    # The public site has no complete day yet.
    times = pd.date_range("2024-05-31 21:00", "2024-06-03", freq="h")
    rows = pd.DataFrame({"time": times, "site": np.where(times.month == 6, "home", "park"), "pm25": 5 + times.hour % 2})
    town.load(node, "young", rows, "--value pm25 --duration 1h --checked")
    node.run("site", "young", "home", "--status", "private")
    assert report(node, table="young").paragraphs[0].startswith("PM2.5 in May 2024")


def test_a_month_that_is_not_over_is_provisional(node):
    # Next year is not over, whenever the test runs.
    year = datetime.now(UTC).year + 1
    (node.dir / "early.csv").write_text(f"time,pm25\n{year}-06-02T00:00:00Z,5\n")
    node.run("import", "early.csv", "--preset", "none")
    node.run("table", "declare", "early", "--value", "pm25")
    page = report(node, "--month", f"{year}-06", table="early")
    assert "This month is not over, so all figures are provisional." in page.paragraphs
    assert page.tables[VERDICTS][0][3] == "No verdict|no complete day"


def test_sites_that_are_far_apart_get_no_advice(node):
    times = pd.date_range("2024-06-02", periods=48, freq="h")
    south = pd.DataFrame({"time": times, "site": "south", "lat": 40.0, "lon": -100.0, "pm25": 5 + times.hour % 2})
    rows = pd.concat([south, south.assign(site="north", lat=42.0, pm25=south.pm25 + 45)])
    rows.to_csv(node.dir / "wide.csv", index=False, date_format="%Y-%m-%dT%H:%M:%SZ")
    node.run("import", "wide.csv", "--preset", "none")
    node.run(*"table declare wide --site site --latitude lat --longitude lon --value pm25 --duration 1h --checked".split())
    page = report(node, "--month", "2024-06", table="wide")
    assert "far apart" in page.markup and "Advice" not in page.markup
    page = report(node, "--month", "2024-06", "--site", "south", table="wide")
    assert "far apart" not in page.markup and page.tables["Categories of the US AQI"][0][0] == "Good"


def test_the_default_month_has_a_complete_day_and_each_pollutant_has_a_row(node):
    times = pd.date_range("2023-02-01", "2024-03-01 03:00", freq="h")
    rows = pd.DataFrame({"time": times, "site": "old", "pm25": np.where(times.year == 2024, 20, 30), "no2": 8, "co": 0.1})
    rows.loc[times == "2024-02-10", "no2"] = 300
    visitor = rows[times.floor("D") == "2024-02-20"][:3].assign(site="new")
    options = "--value pm25 --value no2=NO2:UG/M3 --value co=CO:MG/M3 --duration 1h --checked --jurisdiction who"
    town.load(node, "three", pd.concat([rows, visitor]), options)
    lines = node.run("report", "three", "-o", "report.html").splitlines()
    page = Page(node.dir / "report.html")
    assert page.paragraphs[0] == "PM2.5, NO2 and CO in February 2024 at 1 site"
    assert [line for line in lines if ": " in line[:7] and line[0].isupper()] == [
        "PM2.5: Above on 29 of 29 days",
        "NO2: Above on 1 of 29 days",
        "CO: Within limit on 29 days",
    ]
    assert page.tables[VERDICTS][0][4] == "↘ Lower|mean 10.0 µg/m³ below February 2023"


def test_a_row_counts_the_sites_of_its_day_and_incomplete_smoke_ranks_above_clean_air(node):
    times = pd.date_range("2024-06-01", periods=54, freq="h")
    rows = pd.DataFrame({"time": times, "site": "old", "pm25": [6] * 24 + [4] * 24 + [200] * 6, "pm10": 100})
    town.load(node, "cut", pd.concat([rows, rows[24:48].assign(site="new")]), "--value pm25 --value pm10 --duration 1h --checked")
    first, second = report(node, table="cut").tables[VERDICTS]
    assert (first[0], first[3]) == ("6.0 µg/m³|highest day, from 1 site", "Possibly above|on incomplete days")
    assert second[3].startswith("Within limit on 2 days")


@pytest.mark.parametrize("period", ["--month 2024-06", "--year 2024"])
def test_a_map_shows_no_more_than_the_public_page(node, period):
    table = period[2:].split()[0]
    days = pd.DataFrame({"day": JUNE, "pm25": 9, "lon": 0.001, "status": "outdoor"})
    # The first two are 1 km apart, in one cell of 5 km.
    latitudes = {"a": 0.001, "b": 0.01, "c": 0.2, "moved": np.where(JUNE.day < 9, 0.3, 0.4), "home": 0.5}
    rows = pd.concat(days.assign(site=site, lat=latitude) for site, latitude in latitudes.items())
    town.load(node, table, rows, "--latitude lat --longitude lon --value pm25 --checked")
    node.run("site", table, "home", "--status", "private")
    assert len(report(node, *period.split(), table=table).circles) == 3
    node.run("site", table, "--accept")
    node.run("publish", table, "--grid", "5000")
    assert len(report(node, *period.split(), table=table).circles) == 2
    assert "home" not in report(node, *period.split(), "--all-sites", table=table).labels


def test_missing_data_write_no_report():
    with Cluster(linked_config("ABC", replicas=1)) as cluster:
        (cluster.dir / "air.csv").write_text("time,pm25\n2024-06-02T00:00:00Z,5\n")
        cluster.run("import", "air.csv", "--preset", "none")
        cluster.run("table", "declare", "air", "--value", "pm25")
        holder = cluster.run("inspect", "partitions").splitlines()[0].split()[-1]
        os.kill(int(cluster.state(holder, "pid")), signal.SIGKILL)
        errors = cluster.run("report", "air", "--month", "2024-06", code=1, message="is missing")
        assert not list(cluster.dir.glob("*.html"))
        assert "--allow-partial" not in errors


def test_every_number_of_a_calibration_equals_pandas(node, readings, monitor):
    node.run("calibrate", "air", "--site", "s1", "--reference", "agency:m1", "-o", "fit.html")
    page = Page(node.dir / "fit.html")
    hours = checked_hours(readings)
    raw = hours[hours.site == "s1"].set_index("utc").value.dropna()
    pairs = pd.DataFrame({"raw": raw, "reference": monitor}).dropna()
    fitted, tested = pairs.iloc[: len(pairs) // 2], pairs.iloc[len(pairs) // 2 :]

    def formula(part):
        slope, intercept = np.polyfit(part.raw, part.reference, 1)
        return f"corrected = ⟨{intercept}⟩ + ⟨{slope}⟩ × raw, for raw from ⟨{part.raw.min()}⟩ to ⟨{part.raw.max()}⟩"

    def fit(values):
        slope, intercept = np.polyfit(fitted.raw, fitted.reference, 1)
        return (intercept + slope * values).clip(lower=0)

    def daily(series):
        days = series.groupby((series.index + OFFSET).floor("D"))
        return days.mean()[days.count() >= 18]

    start, middle, end = (f"{time:%Y-%m-%dT%H:%M:%SZ}" for time in (pairs.index[0], tested.index[0], pairs.index[-1] + pd.Timedelta(hours=1)))
    setup = [f"Fit: {len(fitted)} hours from {start}; {formula(fitted)}", f"Test: {len(tested)} hours from {middle} to {end}"]
    assert_text(page.items, ["Reference: agency:m1, 0.3 km away", *setup])

    later = raw[tested.index[0] :]
    corrected = fit(later)
    rows = []
    for means, average in [("hours", lambda series: series), ("days", daily)]:
        for period, kind, sensor in [("all", "raw", raw), ("test", "raw", later), ("test", "corrected", corrected)]:
            both = pd.DataFrame({"y": average(sensor), "x": average(monitor[sensor.index[0] :])}).dropna()
            slope, intercept = np.polyfit(both.x, both.y, 1)
            r2, error = both.x.corr(both.y) ** 2, both.y - both.x
            rmse = np.sqrt((error**2).mean())
            nrmse = 100 * rmse / both.x.mean()
            is_met = {"slope": 0.65 <= slope <= 1.35, "intercept": abs(intercept) <= 5, "r2": r2 >= 0.7, "rmse": rmse <= 7 or nrmse <= 30}
            missed = ", ".join(name for name in is_met if not is_met[name])
            verdict = "" if means == "hours" else f"missed: {missed}" if missed else "met"
            metrics = [f"⟨{value}⟩" for value in (slope, intercept, r2, error.mean(), rmse)]
            rows.append([means, period, kind, len(both), *metrics, f"⟨{nrmse}⟩%", verdict])
    assert_text(page.tables.pop("Site s1 (Library) against the reference, in µg/m³"), rows)
    errors = [f"{row[8]} µg/m³" for row in rows[1:3]]
    assert_text(list(page.tables.values()), [[["s1 (Library)", *errors, "May be applied; not stored; 1 warning"]]])
    ratios = np.sort((tested.reference + 5) / (fit(tested.raw) + 5))
    factor = max(1 / ratios[len(ratios) // 20 - 1], ratios[-(len(ratios) // 20)])
    mean = pairs.reference.mean()
    paragraphs = [
        "A perfect sensor follows the 1:1 line.",
        f"Both have a value in {len(pairs)} hours.",
        "EPA's targets for days: slope 0.65 to 1.35, intercept within ±5.00, R² at least 0.7, RMSE at most 7.00 or NRMSE at most 30%.",
        f"Warning: the fitted range is narrow: the reference was only between ⟨{fitted.reference.min()}⟩ and ⟨{fitted.reference.max()}⟩ "
        "UG/M3, so the fit may be far off in polluted air.",
        f"Tested fit: {formula(fitted)} µg/m³",
        f"90% interval: ⟨{(mean + 5) / factor - 5}⟩ to ⟨{(mean + 5) * factor - 5}⟩ for a corrected hour of ⟨{mean}⟩; unknown above "
        "the fitted range.",
    ]
    assert_paragraphs(page, paragraphs, ["PM2.5"])

    ends = [pairs.reference.min(), pairs.reference.max()]
    scatter = page.charts["The sensor against the reference"]
    assert_points(scatter["Hours"], pairs.reference, pairs.raw)
    assert_points(scatter["Regression"], ends, np.polyval(np.polyfit(pairs.reference, pairs.raw, 1), ends))
    assert_points(scatter["1:1"], ends, ends)
    seconds = [time.timestamp() for time in pairs.index]
    for name, expected in [("Reference", pairs.reference), ("Sensor, raw", pairs.raw), ("Sensor, corrected", fit(pairs.raw))]:
        points = page.charts["Over time"][name]
        assert_points([point for point in points if point[1] is not None], seconds, expected)
        assert len(points) - len(pairs) == (np.diff(seconds) > 3600).sum() == 2
