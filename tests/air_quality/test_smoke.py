"""Seeded arrivals of smoke in towns with one faulty sensor, as TABLE_current, the public page and the alerts show them.

ARRIVALS is the least number of arrivals. Each seed has one for every fault. SEED is the first seed.
"""

import json
import math
import os
import random
import subprocess
import time
import urllib.request

import pytest
from launcher import wait_until

from .support import Node

pytestmark = pytest.mark.step("declared")

#: The lowest value of each index whose advice does not reassure.
CAUTION = {"us": 101, "eu": 4, "uk": 7, "india": 101, "canada": 7}
#: These faults can be noticed only beside two neighbours.
HIDDEN_FAULTS = ["silent", "silent PM2.5", "blocked", "stuck", "out of range"]
#: The least number of sensors in a town with each fault.
FAULTS = {
    "none": 1,
    "flagged": 1,
    "dead hygrometer": 1,
    "stuck hygrometer": 1,
    "missing channel": 1,
    "dead channel": 1,
    "too few hours": 1,
    "outage": 1,
    "spike": 1,
    **{fault: 3 for fault in HIDDEN_FAULTS},
    "unconfirmed": 4,
    **{f"isolated {fault}": 1 for fault in HIDDEN_FAULTS},
}
FIRST_SEED = int(os.environ.get("SEED", 0))
SEEDS = range(FIRST_SEED, FIRST_SEED + math.ceil(int(os.environ.get("ARRIVALS", "1")) / len(FAULTS)))
HOUR = 3600
DECLARE = "table declare air --site sensor --latitude lat --longitude lon"


def timestamp(seconds):
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(seconds))


def readings(rng, fault, clean, smoke, arrival_s):
    """Yields the age in seconds, both channels of PM2.5, PM10 and the humidity of each reading of a sensor."""
    interval_s = rng.choice([120, 145, 300] if fault == "spike" else [120, 145, 300, 600])
    began_s = 24 * HOUR if fault == "unconfirmed" else rng.choice([arrival_s, rng.uniform(0, 2 * HOUR), rng.uniform(0, 24 * HOUR)])
    ages = range(rng.randrange(interval_s), 24 * HOUR, interval_s)
    spike_s = rng.choice(ages[:3])
    for age in ages:
        level = smoke if age <= arrival_s else clean
        a, b, pm10, humidity = (round(mean * rng.uniform(0.9, 1.1), 1) for mean in (level, level, 1.1 * level, 50))
        if fault == "too few hours" and age > began_s / 4 + interval_s:
            return
        match fault if age <= began_s else "none":
            case "silent":
                continue
            case "outage" if age > 900:
                continue
            case "silent PM2.5":
                a = b = ""
            case "dead hygrometer":
                humidity = ""
            case "stuck hygrometer":
                humidity = 99.9
            case "missing channel":
                b = ""
            case "dead channel":
                a = 0
            case "spike" if age == spike_s:
                a = b = pm10 = level + 200
            case "blocked":
                a = b = pm10 = round(rng.uniform(0.4, 0.9), 1)
            case "stuck":
                a = b = pm10 = clean
            case "out of range":
                a = b = 3333
            case "unconfirmed":
                a = b = pm10 = rng.randint(1583, 1750)
        yield age, a, b, pm10, humidity


def load_towns(node, seed, has_smoke):
    """Imports a town for each fault, 55 km apart. Returns the names of the sensors; that of the faulty one ends in 0."""
    rng = random.Random(seed)
    now = int(time.time())
    lines = ["time,sensor,lat,lon,pm25_a,pm25_b,pm10,humidity"]
    names = []
    for town, (fault, sensors_min) in enumerate(FAULTS.items()):
        clean = rng.randint(2, 20)
        # After EPA's correction, the lowest reading is a tenth above 60 µg/m³, where the last index stops reassuring.
        smoke = 100 * 8 ** rng.random() if has_smoke else clean
        arrival_s = rng.choice([600, rng.uniform(600, 1800), rng.uniform(600, 6 * HOUR)])
        for sensor in range(sensors_min + rng.randrange(2)):
            names.append(f"{fault} {sensor}")
            for age, *values in readings(rng, "none" if sensor else fault.removeprefix("isolated "), clean, smoke, arrival_s):
                lines.append(",".join(map(str, [timestamp(now - age), names[-1], 35 + town / 2, -120 + sensor / 50, *values])))
    (node.dir / "air.csv").write_text("\n".join(lines) + "\n")
    node.run("import", "air.csv")
    node.run(*f"{DECLARE} --value pm25_a --value pm25_b --value pm10 --value humidity --correction epa".split())
    node.run("flag", "air", "--site", "flagged 0", "--parameter", "PM2.5", "--reason", "doubtful")
    return names


def page(node, index):
    node.run("publish", "air", "--names", "--index", index)
    with urllib.request.urlopen(f"http://{node.state()}/api/v1/public/air") as response:
        return json.load(response)


def alert(node, name):
    return next(alert for alert in json.loads(node.run("alert", "list", "--json")) if alert["name"] == name)


def firing(node, index):
    """Adds an alert for the end of the reassuring categories, and returns its instances."""
    node.run("alert", "add", index, "--table", "air", "--index", index, "--aqi", str(CAUTION[index]))
    wait_until(lambda: alert(node, index)["state"] != "pending")
    result = alert(node, index)
    assert result["state"] in ("ok", "firing"), result
    return result["instances"]


def shown(subject):
    """Returns the index whose advice is given for a site or a summary, if any."""
    return (subject["warning"] or subject)["aqi"]


@pytest.mark.parametrize("seed", SEEDS)
def test_nothing_reassures_ten_minutes_after_smoke_arrives(seed):
    with Node() as node:
        healthy = {name for name in load_towns(node, seed, has_smoke=True) if not name.endswith(" 0")}
        healthy |= {"none 0", "dead hygrometer 0", "stuck hygrometer 0", "spike 0"}
        for index, caution in CAUTION.items():
            published = page(node, index)
            assert shown(published["summary"]) >= caution, index
            # Only a widespread warning reaches the headline.
            assert published["summary"]["aqi"] >= caution or published["summary"]["warning"]["is_widespread"], index
            assert published["summary"]["trend"] not in ("improving", "steady"), index
            warned = {site["name"] for site in published["sites"] if shown(site) is not None}
            assert healthy | {"blocked 0", "stuck 0", "unconfirmed 0"} <= warned, index
            for site in published["sites"]:
                if site["name"] in warned and shown(site) < caution:
                    assert site["name"].startswith("isolated") and site["name"] not in healthy and site["may_miss_smoke"], (index, site)

            reassuring = f"parameter = 'PM2.5' AND NOT is_stale AND site_id NOT LIKE 'isolated % 0' AND greatest(aqi, warning_aqi) < {caution}"
            assert node.query(f"SELECT site_id FROM air_current(index => '{index}') WHERE {reassuring}").fetchall() == [], index

            instances = firing(node, index)
            assert healthy <= {it["labels"]["site_id"] for it in instances if it["labels"]["parameter"] == "PM2.5"}, index
            for instance in instances:
                assert (instance["values"]["aqi"] or 0) >= caution or "latest readings" in instance["summary"], instance


@pytest.mark.parametrize("seed", SEEDS)
def test_no_fault_warns_in_clean_air(seed):
    index = list(CAUTION)[seed % len(CAUTION)]
    with Node() as node:
        load_towns(node, seed, has_smoke=False)
        published = page(node, index)
        assert [it for it in [published["summary"], *published["sites"]] if it["warning"]] == []
        [failed] = [site for site in published["sites"] if site["name"] == "unconfirmed 0"]
        assert (failed["status"], failed["aqi"]) == ("unconfirmed", None)
        assert failed["reading"] > 1500
        assert not any(site["may_miss_smoke"] for site in published["sites"] if site["name"].startswith("unconfirmed"))
        assert firing(node, index) == []


def test_neighbours_replace_a_reassuring_warning_whose_alert_still_fires():
    now = int(time.time())
    lines = ["time,sensor,lat,lon,pm25"]
    for number, (site, last) in enumerate({"behind": 52, "blocked": 7, "north": 90, "south": 95}.items()):
        for age in range(0, 24 * HOUR, 600):
            lines.append(f"{timestamp(now - age)},{site},{48 + number / 100},11,{7 + age % 7 / 10 if age else last}")
    with Node() as node:
        (node.dir / "air.csv").write_text("\n".join(lines) + "\n")
        node.run("import", "air.csv")
        node.run(*f"{DECLARE} --value pm25".split())
        assert node.query("SELECT warning, warning_aqi FROM air_current(index => 'uk') WHERE site_id = 'behind'").fetchall() == [("nearby", 10)]
        node.run(*"alert add moderate --table air --index uk --aqi 4".split())
        wait_until(lambda: alert(node, "moderate")["state"] != "pending")
        assert {it["labels"]["site_id"] for it in alert(node, "moderate")["instances"]} == {"behind", "north", "south"}


def test_steady_smoke_warns_at_no_working_sensor():
    now = int(time.time())
    # The clinic's PM10 has a reassuring index, and that of the station is just leaving one.
    levels = {"clinic": (45, 70), "station": (100, 150), "market": (105, 170), "park": (170, 260), "library": (230, 370)}
    lines = ["time,sensor,lat,lon,pm25,pm10"]
    for number, (site, (pm25, pm10)) in enumerate(levels.items()):
        for age in range(0, 13 * HOUR, 600):
            factor = 1.15 if age == 0 else 1 + age % 7 / 1000
            lines.append(f"{timestamp(now - age)},{site},{48 + number / 100},11,{pm25 * factor:.1f},{pm10 * factor:.1f}")
    with Node() as node:
        (node.dir / "air.csv").write_text("\n".join(lines) + "\n")
        node.run("import", "air.csv")
        node.run(*f"{DECLARE} --value pm25 --value pm10".split())
        assert node.query("SELECT count(aqi), count(warning) FROM air_current").fetchall() == [(10, 0)]
        published = page(node, "us")
        assert [it["warning"] for it in [published["summary"], *published["sites"]]] == [None] * 6
        assert {it["values"]["warning_aqi"] for it in firing(node, "us")} == {None}


def test_only_a_steep_rise_warns_indoors():
    now = int(time.time())
    lines = ["time,sensor,lat,lon,pm25,site_status"]
    for site, latest in {"steady": 39, "filling": 600}.items():
        lines += [f"{timestamp(now - age)},{site},48,11,{latest if age < 360 else 32 + age % 7 / 10},indoor" for age in range(0, 3 * HOUR, 120)]
    with Node() as node:
        (node.dir / "air.csv").write_text("\n".join(lines) + "\n")
        node.run("import", "air.csv")
        node.run(*f"{DECLARE} --value pm25".split())
        found = node.query("SELECT site_id, site_status, warning FROM air_current ORDER BY 1").fetchall()
        assert found == [("filling", "indoor", "rising"), ("steady", "indoor", None)]


def test_a_lone_sensor_that_fails_as_smoke_arrives_does_not_reassure():
    now = int(time.time())
    lines = ["time,sensor,lat,lon,pm25,pm10"]
    for town, (site, latest) in enumerate({"clean": "5,7", "saturated": "999.9,1999.9", "stopped": ",110"}.items()):
        lines += [f"{timestamp(now - age)},{site},{48 + town},11,{latest if age < 600 else '5,7'}" for age in range(0, 3 * HOUR, 120)]
    with Node() as node:
        (node.dir / "air.csv").write_text("\n".join(lines) + "\n")
        node.run("import", "air.csv")
        node.run(*f"{DECLARE} --value pm25 --value pm10".split())
        assert {site["name"]: shown(site) for site in page(node, "us")["sites"]} == {"clean": 28, "saturated": None, "stopped": None}


def test_the_page_has_public_names_a_month_and_a_title_for_previews():
    def get(path):
        with urllib.request.urlopen(f"http://{node.state()}/{path}") as response:
            return response.read().decode()

    hour = int(time.time()) // HOUR * HOUR
    rows = [f"{timestamp(hour - age * HOUR)},{site},48,11,{5 + age % 3}" for site in ("s1", "s2") for age in range(1, 40 * 24)]
    with Node() as node:
        (node.dir / "air.csv").write_text("\n".join(["time,sensor,lat,lon,pm25", *rows]) + "\n")
        node.run("import", "air.csv")
        node.run(*f"{DECLARE} --value pm25".split())
        node.run("publish", "air", "--site-name", "s1=Library", "--site-name", "s2=Home", "--title", 'A & <b> "C"')
        longest = "s2=" + "x" * (16_000 - len("s1Librarys2"))
        node.run("publish", "air", "--site-name", longest)
        assert "the limit is 16000" in node.call("publish", "air", "--site-name", longest + "x").stdout
        node.run("publish", "air", "--site-name", "s2=")
        published = json.loads(get("api/v1/public/air"))
        ids = {site["name"]: site["id"] for site in published["sites"]}
        assert set(ids) == {"Library", None}
        assert published["summary"]["may_miss_smoke"]
        for period, days in [("week", 7), ("month", 30)]:
            [series] = json.loads(get(f"api/v1/public/air?site={ids['Library']}&period={period}"))["series"]
            assert len(series["points"]) == pytest.approx(24 * days - 1, abs=1)
        assert '"og:title" content="A &amp; &lt;b> &quot;C&quot;"' in get("public/air")


@pytest.mark.skipif(not hasattr(os, "openpty"), reason="needs a terminal")
def test_the_first_publication_offers_streets_on_a_terminal():
    with Node() as node:
        (node.dir / "air.csv").write_text(f"time,sensor,lat,lon,pm25\n{timestamp(time.time())},park,48,11,5\n")
        node.run("import", "air.csv")
        node.run(*f"{DECLARE} --value pm25".split())
        keyboard, terminal = os.openpty()
        with open(keyboard, "wb", buffering=0) as keys, open(terminal, "wb") as screen:
            keys.write(b"y\ny\n")
            streams = {"stdin": screen, "stdout": screen, "stderr": screen}
            subprocess.run([node.program, "publish", "air"], cwd=node.dir, env=node.environment, check=True, timeout=60, **streams)
        assert "openstreetmap" in page(node, "us")["map"]["tile_url"]


def test_an_alert_has_hysteresis_and_a_lost_value_is_no_all_clear():
    def states():
        return {it["labels"]["site_id"]: (it["values"]["aqi"], it["is_ending"]) for it in alert(node, "smoke")["instances"]}

    now = int(time.time())
    levels = {"hovering": 40, "cleared": 40, "failed": 40, "below": 29}
    rows = [f"{timestamp(now - age)},{site},48,11,{level}" for site, level in levels.items() for age in range(0, 3 * HOUR, 600)]
    with Node() as node:
        (node.dir / "air.csv").write_text("\n".join(["time,sensor,lat,lon,pm25", *rows]) + "\n")
        node.run("import", "air.csv")
        node.run(*f"{DECLARE} --value pm25".split())
        node.run(*"alert add smoke --table air --aqi 101 --every 1s".split())
        wait_until(states)
        # The threshold is 35.5 µg/m³, and four fifths of it are 28.4.
        node.run("sql", "UPDATE air SET pm25 = CASE sensor WHEN 'cleared' THEN 28 WHEN 'failed' THEN 3333 ELSE 29 END")
        wait_until(lambda: states() == {"hovering": (88, False), "cleared": (112, True), "failed": (None, True)})
