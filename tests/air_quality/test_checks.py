"""TABLE_checked, TABLE_recent and TABLE_daily, compared with rules in Python on untidy readings."""

import csv
import os
import random
import re
from collections import defaultdict
from datetime import UTC, date, datetime, timedelta

import pytest

from .checks import HOUR, check_series, clock_hours, compare_channels, mean
from .support import Node, comparable

pytestmark = pytest.mark.step("air-quality")

SEED = int(os.environ.get("SEED", random.randrange(2**32)))
START = int(datetime(2024, 6, 1, tzinfo=UTC).timestamp())
SITES = ["smoke", "failing", "stuck", "flagged", "slowing"]
# Channel B of the site "flagged" is flagged in these hours, and both channels in the later ones.
FLAGGED_B, FLAGGED_BOTH = range(10, 34), range(40, 43)
COLUMNS = "site_id, to_unixtime(utc), status, raw, value, calibration, readings, expected, flagged, channel_a, channel_b"


def text(time):
    return datetime.fromtimestamp(time, UTC).isoformat()


def generate(generator, site):
    """Yields the time, both channels and the humidity of a sensor with a jittering clock, bursts and gaps."""
    for step in range(0, 54 * HOUR, 300):
        hour = step // HOUR
        if site == "slowing" and hour >= 20 and step % 900:
            continue
        if site in ("smoke", "slowing") and generator.random() < (0.6 if hour % 7 == 3 else 0.03):
            continue
        a = round(generator.uniform(5, 25) + 900 * (site == "smoke" and 30 <= hour < 36), 1)
        b = round(a + generator.uniform(-1, 1), 1)
        humidity = generator.choice([255, None, *[generator.randrange(101)] * 20])
        if site == "failing":
            b = {5: 3333, 6: 999.9, 7: -1, 8: a + 80, 9: None}.get(hour % 12, b)
            a = {11: 0, 17: 3333}.get(hour % 24, a)
            b = 3333 if a == 0 else b
            humidity = 255 if hour % 12 == 10 else humidity
        elif site == "stuck":
            a, b = (7, 7) if 2 <= hour < 31 else (150, 150) if 40 <= hour < 45 else (a, b)
        elif site == "flagged" and hour in FLAGGED_B:
            b = 3333 if hour < 30 else None
        time = START + step + generator.randrange(8)
        yield time, a, b, humidity
        if generator.random() < 0.1:
            yield time + 1, a, b, humidity


@pytest.fixture(scope="module")
def rows():
    print(f"SEED={SEED}")
    generator = random.Random(SEED)
    return {site: list(generate(generator, site)) for site in SITES}


def import_rows(node, table, header, rows, *options):
    with open(node.dir / f"{table}.csv", "w", newline="") as file:
        csv.writer(file).writerows([header.split(), *rows])
    node.run("import", f"{table}.csv", *options)


def add_calibrations(node, table, *rows):
    columns = """site_id TEXT, parameter TEXT, from_utc TIMESTAMPTZ, to_utc TIMESTAMPTZ, model TEXT, intercept FLOAT8, slope FLOAT8,
        humidity_slope FLOAT8, raw_max FLOAT8"""
    node.run("sql", f"CREATE TABLE {table}_calibrations ({columns})")
    node.run("sql", f"INSERT INTO {table}_calibrations VALUES {', '.join(rows)}")


@pytest.fixture(scope="module")
def node(rows):
    with Node() as node:
        wide = [(site, text(time), *values) for site in SITES for time, *values in rows[site]]
        import_rows(node, "air", "sensor time pm25_a pm25_b humidity", wide)
        node.run(*"table declare air --site sensor --value pm25_a --value pm25_b --value humidity".split())
        node.run("sql", "CREATE TABLE air_flags (site_id TEXT, parameter TEXT, from_utc TIMESTAMPTZ, to_utc TIMESTAMPTZ, channel TEXT)")
        rules = [
            f"('flagged', 'PM2.5', '{text(START + hours.start * HOUR)}', '{text(START + hours.stop * HOUR)}', {channel})"
            for hours, channel in [(FLAGGED_B, "'pm25_b'"), (FLAGGED_BOTH, "NULL")]
        ]
        node.run("sql", f"INSERT INTO air_flags VALUES {', '.join(rules)}")
        add_calibrations(
            node,
            "air",
            "(NULL, 'pm25', NULL, NULL, 'linear', 1, 0.5, 0.01, 500)",
            "('stuck', 'PM2.5', '2024-06-01 00:00Z', '2024-06-03 00:00Z', 'linear', 0, 2, NULL, NULL)",
            "('stuck', 'PM2.5', '2024-06-02 12:00Z', '2024-06-03 00:00Z', 'none', NULL, NULL, NULL, NULL)",
        )
        yield node


def calibrate(site, utc, raw, humidity):
    """Returns the status, the value and the name of the calibration."""
    if site == "stuck" and START <= utc < START + 48 * HOUR:
        return ("ok", 2 * raw, "linear from 2024-06-01") if utc < START + 36 * HOUR else ("ok", raw, None)
    if humidity is None:
        humidity = 50
    return "extrapolated" if raw > 500 else "ok", 1 + 0.01 * humidity + 0.5 * raw, "linear"


def checked(site, rows, hour_of):
    """Returns the COLUMNS of a site's PM2.5."""

    def series(column, flagged_hours):
        return [(row[0], row[column], site == "flagged" and (row[0] - START) // HOUR in flagged_hours) for row in rows]

    first = check_series(series(1, FLAGGED_BOTH), "PM2.5", "UG/M3", hour_of)
    second = check_series(series(2, [*FLAGGED_B, *FLAGGED_BOTH]), "PM2.5", "UG/M3", hour_of)
    humidity = check_series(series(3, []), "RHUM", "PERCENT", hour_of)
    hours = []
    for utc, a in first.items():
        b = second[utc]
        status, used = compare_channels(a, b)
        value = name = None
        if status in ("ok", "one channel"):
            fit, value, name = calibrate(site, utc, mean(it.mean for it in used), humidity[utc].mean)
            status = fit if status == "ok" else status
        counts = max(it.readings for it in used), max(it.expected or 0 for it in used) or None, a.flagged + b.flagged
        hours.append((site, utc, status, mean(it.raw for it in used), value, name, *counts, a.raw, b.raw))
    return hours


@pytest.fixture(scope="module")
def hours(rows):
    return [hour for site in SITES for hour in checked(site, rows[site], clock_hours())]


def select(node, sql):
    return comparable(node.query(sql).fetchall())


def test_checked_hours_follow_the_rules(node, hours):
    assert len({hour[2] for hour in hours}) == 9, "the readings must have every status"
    assert select(node, f"SELECT {COLUMNS} FROM air_checked WHERE parameter = 'PM2.5'") == comparable(hours)


def test_conditions_do_not_change_rows(node):
    late = "utc >= '2024-06-02 02:00Z'"
    for view, conditions in [
        ("air_checked", [late, "utc = '2024-06-02 06:00Z' AND site_id = 'stuck'", "parameter = 'RHUM' OR site_id = 'smoke'"]),
        ("air_daily", ["day = '2024-06-02'", "variant IS NULL"]),
        ("air_recent(hours => 6, at => '2024-06-02 06:20Z')", ["utc < '2024-06-02 03:00Z' AND parameter = 'PM2.5'"]),
    ]:
        columns = f"site_id, parameter, value, flagged, {'hours, variant' if 'daily' in view else 'status, expected, humidity'}"
        everything = node.query(f"SELECT {columns}, {', '.join(f'({it}) AS c{n}' for n, it in enumerate(conditions))} FROM {view}").fetchall()
        for index, condition in enumerate(conditions):
            expected = [row[: -len(conditions)] for row in everything if row[index - len(conditions)]]
            assert expected and select(node, f"SELECT {columns} FROM {view} WHERE {condition}") == comparable(expected), condition


def test_recent_hours_end_with_the_last_reading(node, rows):
    at = START + 30 * HOUR + 1234
    expected = []
    for site in SITES:
        known = [row for row in rows[site] if row[0] <= at + 600]
        last = known[-1][0]
        oldest = min(time for time, *_ in known if time >= at - 4 * HOUR)
        for hour in checked(site, known, lambda time, last=last: last - ((last - time) // HOUR + 1) * HOUR):
            if hour[1] + HOUR >= oldest:
                expected.append((*hour, (last - hour[1]) // HOUR - 1, last))
    view = f"air_recent(hours => 4, at => '{text(at)}')"
    assert select(node, f"SELECT {COLUMNS}, hours_ago, to_unixtime(last_utc) FROM {view} WHERE parameter = 'PM2.5'") == comparable(expected)
    assert select(node, "SELECT count(*) FROM air_recent(hours => 8784, at => '2024-05-31 23:49Z')") == [(0,)]
    for arguments, message in ("hours => 8785", "from 1 to 8784"), ("at => 'soon'", "soon"):
        assert message in node.run("sql", f"SELECT * FROM air_recent({arguments})", code=2)


def test_days_are_made_from_checked_hours(node, rows, hours):
    values = defaultdict(list)
    for site, utc, _, _, value, *_ in hours:
        if value is not None:
            values[site, date(2024, 6, 1) + timedelta(seconds=utc - START)].append(value)
    expected = [(*key, len(day), len(day) >= 18, mean(day)) for key, day in values.items()]
    days = "FROM air_daily WHERE parameter = 'PM2.5'"
    assert select(node, f"SELECT site_id, day, hours, complete, mean {days} AND value IS NOT NULL AND variant IS NULL") == comparable(expected)

    flagged = defaultdict(int)
    for time, a, b, _ in rows["flagged"]:
        hour = (time - START) // HOUR
        for value, covered in (a, FLAGGED_BOTH), (b, [*FLAGGED_B, *FLAGGED_BOTH]):
            if value is not None and hour in covered:
                flagged[date(2024, 6, 1 + hour // 24)] += 1
    assert select(node, f"SELECT day, flagged {days} AND flagged > 0") == comparable(flagged.items())


def test_condition_on_a_long_table_keeps_the_humidity(node):
    readings = [("a", "pm25", 20), ("b", "pm25", 30), ("c", "pm25", -1), ("a", "rh", 50), ("a", "no2", -53)]
    import_rows(node, "long", "site time unit device name value", [("s", text(START), "ug/m3", *reading) for reading in readings])
    node.run(*"table declare long --site site --monitor device --value value --parameter name --unit unit".split())
    add_calibrations(node, "long", "('s', 'PM2.5', NULL, NULL, 'linear', 0, 1, 0.1, NULL)")
    sql = "SELECT value, uncalibrated, humidity FROM long_checked WHERE parameter = 'PM2.5'"
    assert select(node, sql) == [(30, 25, 50)]
    plan = node.run("sql", f"EXPLAIN {sql}")
    assert re.search(r"OverlayScanExec.*predicate=.*PM2\.5.*RHUM", plan), plan
    assert select(node, "SELECT value FROM long_checked WHERE parameter = 'NO2'") == [(-53,)]
    assert select(node, "SELECT monitor_id, value FROM long_daily WHERE parameter = 'PM2.5'") == [(None, 30)]
    node.run("sql", "UPDATE long_calibrations SET model = 'cubic'")
    assert "cubic" in node.run("sql", sql, code=2)


def test_purpleair_is_corrected_as_by_epa(node):
    # The values are those of EPA's ASNAT, except that it keeps negative results, and rejects an impossible humidity or channel.
    cases = [
        (40, 40, 50, "ok", 27.64),
        (27, 13, 50, "ok", 11.92),
        (0, 0, 100, "ok", 0.0),
        (27, 12.9, 50, "channels disagree", None),
        (-1, 1, 50, "out of range", None),
        (3330, 20, 50, "one channel", 11.92),
        (None, 20, 50, "channel missing", None),
        (20, 20, 101, "ok", 11.92),
    ]
    header = "time_stamp sensor_index pm2.5_atm_a pm2.5_atm_b humidity pm2.5_cf_1_a pm2.5_cf_1_b"
    import_rows(node, "purple", header, [(text(START), index, *case[:3], 90, 90) for index, case in enumerate(cases)])
    expected = [(str(index), *case[3:]) for index, case in enumerate(cases)]
    assert select(node, "SELECT site_id, status, value FROM purple_checked WHERE parameter = 'PM2.5'") == comparable(expected)
    assert select(node, "SELECT monitor_id, variant, value FROM purple_daily WHERE site_id = '0' AND parameter = 'PM2.5'") == [("0", "atm", 27.6)]


def test_purpleair_without_atm_is_corrected_from_cf_1(node):
    # The values follow from the equations of Barkjohn et al. (2022).
    cases = [(100, 53.84), (590, 345.6523696), (1000, 816.44)]
    readings = [(text(START), raw, raw, 1, 50) for raw, _ in cases]
    import_rows(node, "heavy", "time_stamp sensor_index pm2.5_cf_1 pm2.5_alt humidity", readings)
    expected = [(*case, "epa") for case in cases]
    assert select(node, "SELECT raw, value, calibration FROM heavy_checked WHERE parameter = 'PM2.5'") == comparable(expected)


def test_only_the_validated_readings_of_an_agency_are_exempt(node):
    cases = [("airnow", None, False), ("cpcb", None, False), ("uk-air", "P", False), ("uk-air", "V", True), ("aqs-hourly", None, True)]
    values = [-2, 5863, 10_000, -99, *[985] * 24]
    readings = [
        (source, f"s{index}", "m", "PM2.5", text(START + hour * HOUR), 3600, value, "UG/M3", True, flag, "mean", None, "Park", 51.5, 0, "UTC")
        for index, (source, flag, _) in enumerate(cases)
        for hour, value in enumerate(values)
    ]
    header = "source site_id monitor_id parameter utc duration value unit valid flag statistic variant site_name latitude longitude time_zone"
    import_rows(node, "official", header, readings)
    for index, (*_, is_validated) in enumerate(cases):
        kept = values if is_validated else [-2, 5863, None, None, *[985] * 5, *[None] * 19]
        hours = node.query(f"SELECT value FROM official_checked WHERE site_id = 's{index}' AND is_agency ORDER BY utc").fetchall()
        assert [value for (value,) in hours] == kept, cases[index]
    node.run("sql", "DELETE FROM official WHERE source <> 'airnow'")
    assert select(node, "SELECT sum(hours) FROM official_daily") == [(7,)]


@pytest.mark.parametrize("options", [[], ["--checked"]])
def test_a_code_for_variable_wind_is_no_direction(node, options):
    import_rows(node, "vane", "time ws wd", [(text(START + hour * HOUR), 1, 990 if hour % 4 == 0 else 90) for hour in range(24)], "--replace")
    node.run(*"table declare vane --value ws=WS:M/S --value wd --duration 1h".split(), *options)
    assert select(node, "SELECT hours, value FROM vane_daily WHERE parameter = 'WD'") == [(18, 90)]


def test_a_flag_on_channel_a_covers_it_without_its_suffix(node):
    import_rows(node, "lone", "site time pm25_a pm25_b pm25", [("pair", text(START), 4, 4, None), ("single", text(START), None, None, 400)])
    node.run(*"table declare lone --site site --value pm25_a --value pm25_b --value pm25".split())
    assert "flagged 1 reading" in node.run(*"flag lone --site single --channel pm25_a --reason failed".split())
    assert select(node, "SELECT site_id, status FROM lone_checked") == [("pair", "ok"), ("single", "flagged")]
    assert select(node, "SELECT site_id, flagged FROM lone_sites") == [("pair", 0), ("single", 1)]


def test_agency_data_lose_no_hour(node):
    values = {"gappy": [999.9] * 24 + [-2, None] * 12, "sparse": [5, None] * 24}
    readings = [(site, text(START + hour * HOUR), value) for site in values for hour, value in enumerate(values[site]) if value]
    import_rows(node, "agency", "site time pm25", readings)
    node.run(*"table declare agency --site site --value pm25 --checked".split())
    days = [("gappy", 24, True, 999.9), ("gappy", 12, False, -2.0), ("sparse", 12, True, 5.0), ("sparse", 12, True, 5.0)]
    daily = "SELECT site_id, hours, complete, value FROM agency_daily"
    assert select(node, daily) == comparable(days)
    add_calibrations(node, "agency", "(NULL, 'PM2.5', NULL, NULL, 'linear', 0, 2, NULL, NULL)")
    assert select(node, daily) == comparable(days)
    assert select(node, "SELECT count(*) FROM agency_checked WHERE value = raw AND is_agency") == [(len(readings),)]
    node.run("sql", "UPDATE agency_calibrations SET site_id = 'sparse'")
    assert select(node, "SELECT DISTINCT value FROM agency_daily WHERE site_id = 'sparse'") == [(10,)]


@pytest.mark.parametrize("options, second_day", [([], 20), (["--checked"], 1510)])
def test_daily_readings_of_a_site_are_averaged(node, options, second_day):
    readings = [("2024-06-01", "a", 1, 10), ("2024-06-01", "a", 2, 60), ("2024-06-02", "a", 1, 3000), ("2024-06-02", "a", 2, 20)]
    import_rows(node, "filters", "date site sampler pm25", readings, "--replace")
    node.run(*"table declare filters --site site --value pm25".split(), *options)
    assert node.query("SELECT value, complete FROM filters_daily ORDER BY day").fetchall() == [(35, True), (second_day, True)]
