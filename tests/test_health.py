"""Tests TABLE_health against networks whose faults are known. The unit tests of `air-rules::health` cover its decisions.

The simulated network is the same in every run, unless NETWORKS asks for that many on fresh seeds. SEED repeats them, and
INTERVAL sets the seconds between readings.
"""

import csv
import json
import math
import os
import random
import re
import subprocess
import time
from datetime import UTC, datetime

import pytest
from launcher import PROGRAM, Cluster, wait_until

HOUR_S = 3600
DAY_S = 24 * HOUR_S
#: The start of 2026.
END_S = 1_767_225_600
SENSORS = 30
#: The problem that each fault of the simulator must be named as.
PROBLEMS = {
    "silent": "silent",
    "incomplete": "incomplete",
    "stuck": "stuck",
    "failed-channel": "channels disagree",
    "drifting-channel": "channels drift",
    "indoors": "probably indoors",
    "unlike-neighbours": "unlike neighbours",
}
DECLARE = "table declare air --site sensor --latitude latitude --longitude longitude --value temperature=TEMP:C --value humidity"


def select(cluster, sql):
    return list(csv.DictReader(cluster.run("sql", "--format", "csv", sql).splitlines()))


def iso(time_s):
    return datetime.fromtimestamp(time_s, UTC).isoformat()


def simulate(cluster, seed, interval_s):
    """Writes a month, and returns the problem of each faulty sensor and the hours of smoke."""
    options = f"--seed {seed} --sensors {SENSORS} --interval {interval_s} --history {30 * DAY_S} --until {END_S}"
    options += f" --two-channels --smoke 3 --fog 4 --faults {','.join(PROBLEMS)}"
    command = [PROGRAM.with_name("overlay-ingest"), "generate", "--live", f"http://{cluster.state()}", *options.split()]
    key = (cluster.dir / ".overlay/cluster.key").read_text().strip()
    output = subprocess.run(command, env=cluster.environment | {"OVERLAY_KEY": key}, check=True, stdout=subprocess.PIPE, text=True).stdout
    faults, smoke = {}, set()
    for line in output.splitlines():
        match line.split():
            case ["fault", sensor, kind, "from", _]:
                faults[sensor] = PROBLEMS[kind]
            case ["smoke", "from", start, "to", end]:
                smoke.update(range(math.ceil(int(start) / HOUR_S) * HOUR_S, min(int(end), END_S), HOUR_S))
    assert len(faults) == len(PROBLEMS) and smoke, output
    return faults, smoke


def test_simulated_faults_are_named_and_smoke_is_kept():
    networks = int(os.environ.get("NETWORKS", 1))
    first_seed = int(os.environ.get("SEED", random.randrange(2**32) if "NETWORKS" in os.environ else 1))
    interval_s = int(os.environ.get("INTERVAL", 1200))
    print(f"SEED={first_seed}")
    missed, accused = [], []
    for seed in range(first_seed, first_seed + networks):
        with Cluster() as cluster:
            faults, smoke = simulate(cluster, seed, interval_s)
            cluster.run(*DECLARE.split(), "--value", "pm25_a", "--value", "pm25_b", "--interval", f"{interval_s}s")
            rows = select(cluster, f"SELECT * FROM air_health(at => '{iso(END_S)}')")
            usable = select(cluster, "SELECT site_id, to_unixtime(utc) AS hour FROM air_checked WHERE parameter = 'PM2.5' AND value IS NOT NULL")
        healthy = {f"s{sensor:04}" for sensor in range(SENSORS)} - set(faults)
        removed = {(site, hour) for site in healthy for hour in smoke} - {(row["site_id"], int(row["hour"])) for row in usable}
        assert not removed, f"seed {seed}"
        named = {site: [row["problem"] for row in rows if row["site_id"] == site] for site in [*healthy, *faults]}
        missed += [(seed, site, problem, named[site]) for site, problem in faults.items() if named[site] != [problem]]
        accused += [(seed, site, named[site]) for site in healthy if named[site]]
    faulty_count = networks * len(PROBLEMS)
    healthy_count = networks * SENSORS - faulty_count
    print(f"missed {len(missed)} of {faulty_count} faulty sensors: {missed}")
    print(f"accused {len(accused)} of {healthy_count} healthy sensors: {accused}")
    assert len(missed) <= 0.1 * faulty_count
    assert len(accused) <= 0.02 * healthy_count


def outdoors(age):
    """Returns the PM2.5, temperature and humidity of `age` hours ago."""
    cycle = math.cos(age * math.tau / 24)
    return 12 + 5 * math.sin(age * math.tau / 17), 15 + 6 * cycle, 60 - 20 * cycle


def scaled(age, gain, offset=0):
    pm25, temperature, humidity = outdoors(age)
    return gain * pm25 + offset, temperature, humidity


def fog(age):
    return 60 + age % 3, 10 + age % 2, 99.9


def room(age):
    return 3 + age % 5 / 10, 21 + math.cos(age * math.tau / 24), 40


def plume(position):
    """Returns a sensor in five days of smoke that doubles from each position to the next."""
    return lambda age: scaled(age, 1, 10 * 2**position if age < 120 else 0)


#: Groups of sensors that are 100 km apart. Each sensor has a function from age to reading, and its expected problem.
ORDINARY = {f"plain{index}": (lambda age, index=index: scaled(age, 0.85 + index / 20), None) for index in range(7)}
TOWNS = [
    ORDINARY
    | {
        "stove": (lambda age: scaled(age, 1, 60 * (age % 24 < 4)), None),
        "road": (lambda age: scaled(age, 1.2, 3), None),
        "wet_and_high": (lambda age: (*scaled(age, 3)[:2], 99.9), "unlike neighbours"),
        "high": (lambda age: scaled(age, 3 if age < 100 else 1), "unlike neighbours"),
    },
    ORDINARY
    | {
        "room_by_particles": (lambda age: (room(age)[0], None, None), "probably indoors"),
        "room_by_temperature": (lambda age: (None, room(age)[1], None), "probably indoors"),
        "known_indoor": (room, None),
        "gone_retired": (lambda age: outdoors(age) if age > 50 else None, None),
    },
    ORDINARY
    | {
        "zero": (lambda age: scaled(age, 0), "stuck"),
        "error": (lambda age: scaled(age, 0, -1) if age < 10 else outdoors(age), "out of range"),
        "dead_laser": (lambda age: scaled(age, 1) if age > 30 else (None, *outdoors(age)[1:]), "silent"),
        "gone": (lambda age: outdoors(age) if age > 8 else None, "silent"),
        "gaps": (lambda age: outdoors(age) if age % 5 < 3 else None, "incomplete"),
        "slow": (lambda age: outdoors(age) if age % 2 == 0 else None, None),
        "new": (lambda age: outdoors(age) if age < 5 else None, None),
        "repaired": (lambda age: scaled(age, 3 if age > 80 else 1), None),
        "low": (lambda age: (outdoors(age)[0] / 4, None, None), "unlike neighbours"),
    },
    dict(list(ORDINARY.items())[:5])
    | {f"high{index}": (lambda age: scaled(age, 2.5), "unlike neighbours") for index in range(3)}
    | {"low_among_high": (lambda age: scaled(age, 0.25), "unlike neighbours")},
    {f"plume{position}": (plume(position), None) for position in range(6)},
    {f"fog{index}": (lambda age, gain=gain: (gain * fog(age)[0], *fog(age)[1:]), None) for index, gain in enumerate((1, 1, 1, 3))},
    dict(list(ORDINARY.items())[:4])
    | {
        "failed": (lambda age: scaled(age, 1, 1670 * (age < 10)), "unconfirmed"),
        "wet": (lambda age: (*outdoors(age)[:2], 99.9), "stuck"),
    },
    {f"trio{index}": (lambda age, gain=gain: scaled(age, gain), None) for index, gain in enumerate((1, 1, 4))},
]
EXPECTED = {f"{town}_{name}": problem for town, sensors in enumerate(TOWNS) for name, (_, problem) in sensors.items() if problem}


def town_rows(end_s):
    """Yields eight days of hourly readings."""
    for town, sensors in enumerate(TOWNS):
        for index, (name, (measure, _)) in enumerate(sensors.items()):
            status = name.split("_")[-1] if name.endswith(("_indoor", "_retired")) else "outdoor"
            for age in range(8 * 24):
                if reading := measure(age):
                    yield f"{town}_{name}", iso(end_s - age * HOUR_S), 40 + town, -100 + index / 200, status, *reading


@pytest.fixture(scope="module")
def towns():
    with Cluster() as cluster:
        with open(cluster.dir / "air.csv", "w", newline="") as file:
            header = "sensor time latitude longitude status pm25 temperature humidity".split()
            csv.writer(file).writerows([header, *town_rows(int(time.time()) // HOUR_S * HOUR_S)])
        cluster.run("import", "air.csv")
        cluster.run(*DECLARE.split(), "--value", "pm25", "--site-status", "status")
        yield cluster


def test_alert_names_each_fault_once_and_spares_real_air(towns):
    towns.run("alert", "add", "both", "--table", "air", "--health", "--aqi", "100", code=2)
    towns.run("alert", "add", "sensors", "--table", "air", "--health", "--stale-after", "0s")

    def alert():
        return json.loads(towns.run("alert", "list", "--json"))[0]

    wait_until(lambda: alert()["state"] != "pending", seconds=90)
    status = alert()
    assert status["state"] == "firing", status
    instances = sorted(status["instances"], key=lambda instance: instance["labels"]["site_id"])
    # The reason is no label, so its figures can change while the instance lasts.
    assert [instance["labels"] for instance in instances] == [{"site_id": site, "problem": EXPECTED[site]} for site in sorted(EXPECTED)]
    reasons = {instance["labels"]["site_id"]: instance["values"]["reason"] for instance in instances}
    assert reasons["2_dead_laser"] == "The sensor reports, but has sent no PM2.5 for 31 hours."


def test_validated_monitors_can_only_be_silent(towns):
    towns.run("import", "air.csv", "--table", "agency")
    towns.run(*DECLARE.replace(" air ", " agency ").split(), "--value", "pm25", "--checked")
    # The view of this name is an input of the health view, which the table must not replace.
    towns.run("sql", "CREATE TABLE agency_site_states AS SELECT 1 AS x")
    rows = select(towns, "SELECT site_id, problem FROM agency_health ORDER BY site_id")
    assert rows == [{"site_id": site, "problem": "silent"} for site in ["1_gone_retired", "2_gone"]]


def sensor(km=None, days=4, gain=1, humidity=None, swing=18, channels=lambda age, air: (air, air)):
    """Returns the hourly rows of a sensor that is `km` north of the equator. `swing` is its daily range in °F."""
    position = (None, None) if km is None else (km / 111.195, 10)
    ages = range(1, 24 * days + 1)
    return [(iso(END_S - age * HOUR_S), *position, 50 + swing * (age % 24 < 12), humidity, *channels(age, gain * outdoors(age)[0])) for age in ages]


def without_b(days):
    return sensor(days=days + 1, channels=lambda age, air: (air, air if age > 24 * days else None))


def failing(*ages):
    return sensor(channels=lambda age, air: (-1, -1) if age in ages else (air, air))


#: Sensors on both sides of each threshold that the statement applies, with a pattern of their problem.
BORDERLINE = {
    **{f"village{index}": (sensor(0), None) for index in range(3)},
    "near": (sensor(14.9, gain=3), "unlike neighbours false .* from 3 neighbours"),
    "far": (sensor(-15.1, gain=3), None),
    **{f"town{index}": (sensor(100 + index / 10, days=15), None) for index in range(10)},
    "always_high": (sensor(100, days=15, gain=3), "unlike neighbours false .* from 8 neighbours for 14 days"),
    **{f"coast{index}": (sensor(200), None) for index in range(3)},
    "damp": (sensor(103, gain=3, humidity=94), "unlike neighbours"),
    "foggy": (sensor(200, gain=3, humidity=95), None),
    "room": (sensor(108, swing=1.8), "probably indoors false .* by 1 °C a day, and by 10 °C"),
    "three_in_a_row": (failing(1, 2, 3), "out of range true"),
    "two_in_a_row": (failing(1, 2, 4), None),
    "stuck_beside_b": (sensor(channels=lambda age, air: (1.5, 5.6 + age % 2 / 10)), "channels disagree false"),
    # A channel of at most 1 µg/m³ does not count alone.
    "stuck_far_from_dead_b": (sensor(channels=lambda age, air: (5, 0.8 + age % 2 / 10)), "channels disagree true"),
    "stuck_near_dead_b": (sensor(channels=lambda age, air: (4.8, 0.8 + age % 2 / 10)), "stuck true"),
    # Every hour passes EPA's rule, because the channels differ by less than 5 µg/m³.
    "dead_in_clean_air": (sensor(channels=lambda age, air: (4 + age % 5 / 5, 0)), "channels disagree false"),
    "lost_b_today": (without_b(1), "channels disagree true"),
    "lost_b": (without_b(20), "channels disagree false .* A counts alone"),
    "lost_a": (sensor(channels=lambda age, air: (air if age > 72 else None, air)), "channels disagree false .* B counts alone"),
    "lost_b_long_ago": (without_b(21), None),
    "flagged_b": (without_b(3), None),
    "one_laser": (sensor(channels=lambda age, air: (air, None)), None),
}


def test_thresholds_of_the_statement_separate_similar_sensors(towns):
    with open(towns.dir / "edge.csv", "w", newline="") as file:
        header = "sensor time latitude longitude temperature humidity pm25_a pm25_b".split()
        csv.writer(file).writerows([header, *((site, *row) for site, (rows, _) in BORDERLINE.items() for row in rows)])
    towns.run("import", "edge.csv")
    towns.run(*DECLARE.replace(" air ", " edge ").replace(":C", ":F").split(), "--value", "pm25_a", "--value", "pm25_b")
    towns.run(*f"flag edge --site flagged_b --channel pm25_b --from {iso(END_S - 3 * DAY_S)} --reason dead".split())
    rows = select(towns, f"SELECT site_id, problem, removes_values, reason FROM edge_health(at => '{iso(END_S)}')")
    assert sorted(row["site_id"] for row in rows) == sorted(site for site, (_, pattern) in BORDERLINE.items() if pattern)
    for site, *problem in map(dict.values, rows):
        assert re.match(BORDERLINE[site][1], " ".join(problem)), site


def test_invalid_time_is_rejected(towns):
    result = towns.call("sql", "SELECT * FROM air_health(at => 'soon')")
    assert result.returncode != 0 and "at must be a time" in result.stderr
