"""Measures the bytes that a small network writes to its disk, and its CPU time, beside InfluxDB 1.x and a previous build.

    sudo python3 benches/wear.py --overlay target/release/overlay --previous OLD/overlay --minutes 60

Thirty PurpleAir sensors report every two minutes, one after another, to tables that already have five days of rows.
Overlay also runs the two alerts and the public page of `docs/network.md`. InfluxDB only stores the same values.

The servers run at the same time. Each has all its files on a loop device with ext4, whose written sectors are counted,
so this needs Linux, root, and `influxd` in PATH. A run of an hour includes the flushes. A shorter one adds the share of
one flush that it would otherwise miss, but not the health alert, which runs every 15 minutes. Neither server's rarer
compactions are included. Use an idle machine, because a page is reused for longer if its statements are slow.
"""

import argparse
import contextlib
import json
import os
import random
import re
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

import nodes

import influx

SENSORS = [f"s{number}" for number in range(30)]
INTERVAL_S = 120
# Lets the servers finish the work that the history causes, and the kernel write it.
WARM_UP_S = 120
BYTES_RATIO_MAX = 1.0
CPU_RATIO_MAX = 0.4
# The columns that `crates/air/devices/mappings/purpleair.toml` renames.
COLUMNS = {
    "pm2_5_atm": "pm25_atm_a", "pm2_5_atm_b": "pm25_atm_b", "pm10_0_atm": "pm10_a", "pm10_0_atm_b": "pm10_b",
    "pm1_0_atm": "pm1_a", "pm1_0_atm_b": "pm1_b", "current_temp_f": "temperature", "current_humidity": "humidity",
    "lat": "latitude", "lon": "longitude",
}


def reading(sensor, time_s):
    """Returns the values of a sensor in clean air, by PurpleAir's keys."""
    number = SENSORS.index(sensor)
    level = random.Random(time_s // 3600).uniform(6, 12)
    values = {"lat": 42.1 + number // 6 / 100, "lon": -122.7 + number % 6 / 100, "pressure": random.uniform(947, 949)}
    values |= {"current_temp_f": random.randint(38, 42), "current_humidity": random.randint(35, 45), "rssi": random.randint(-70, -60)}
    factors = {f"pm{size}_{kind}": factor for size, factor in [("1_0", 0.7), ("2_5", 1), ("10_0", 1.2)] for kind in ["atm", "cf_1"]}
    factors |= {"p_0_3_um": 140, "p_0_5_um": 40, "p_1_0_um": 7, "p_2_5_um": 0.5, "p_5_0_um": 0.1, "p_10_0_um": 0.03}
    for key, factor in factors.items():
        for channel in ["", "_b"]:
            values[key + channel] = level * factor * random.uniform(0.9, 1.1)
    return {key: round(value, 2) for key, value in values.items()}


def line(sensor, time_s, values):
    fields = ",".join(f"{COLUMNS.get(key, key)}={value}" for key, value in values.items())
    return f"air,sensor={sensor} {fields} {time_s}\n"


def post(url, text):
    status, body = influx.post(url, text.encode())
    assert status < 300, (status, body)


class Server:
    """A process with a file system of its own."""

    def __init__(self, stack, name):
        self.name = name
        parent = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="overlay-wear-")))
        image = parent / "image"
        self.dir = parent / "disk"
        self.dir.mkdir()
        with image.open("wb") as file:
            file.truncate(2 << 30)
        # The kernel would otherwise initialize the file system during the measurement.
        subprocess.run(["mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", image], check=True)
        # Raspberry Pi OS mounts its card with noatime.
        subprocess.run(["mount", "-o", "loop,noatime", image, self.dir], check=True)
        stack.callback(subprocess.run, ["umount", "--lazy", self.dir], check=True)

    def usage(self):
        """Returns the bytes written to the device so far, and the CPU time in seconds."""
        subprocess.run(["sync", "--file-system", self.dir], check=True)
        device = self.dir.stat().st_dev
        sectors = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()[6]
        return 512 * int(sectors), nodes.process_cpu_s(self.pid)

    def usage_since(self, start):
        return [after - before for after, before in zip(self.usage(), start)]


class InfluxDB(Server):
    def __init__(self, stack):
        super().__init__(stack, "InfluxDB")
        self.server = stack.enter_context(influx.InfluxDB(self.dir))
        self.pid = self.server.pid
        self.lines_url = f"http://{self.server.address}/write?db={influx.DATABASE}&precision=s"

    def send(self, sensor, time_s, values):
        post(self.lines_url, line(sensor, time_s, values))

    def count(self):
        return self.server.query("SELECT count(pressure) FROM air")[0]["values"][0][1]


class Overlay(Server):
    def __init__(self, stack, name, program, flush_minutes, memory):
        super().__init__(stack, name)
        self.flush_minutes = flush_minutes
        self.node = nodes.Cluster(program=program, directory=self.dir / "node", OVERLAY_MEMORY=memory)
        stack.callback(self.node.call, "down")
        self.node.run("init", "--host", "127.0.0.1", "--port", "0", "--device-port", "0")
        self.pid = int(self.node.state(name="pid"))
        urls = re.findall(r"http://\S+/device/ovl_\w+", self.node.run("device", "add", "purpleair", *SENSORS))
        self.urls = dict(zip(SENSORS, urls, strict=True))
        token = self.node.run("cluster", "token", "create", "--role", "append").strip()
        self.lines_url = f"http://{self.node.state(name='device_address')}/write?precision=s&p={token}"
        self.tls = ssl.create_default_context(cafile=self.node.dir / ".overlay/tls/ca.crt")

    def send(self, sensor, time_s, values):
        header = {"SensorId": sensor, "DateTime": time.strftime("%Y/%m/%dT%H:%M:%Sz", time.gmtime(time_s)), "place": "outside"}
        post(self.urls[sensor], json.dumps(header | values))

    def count(self):
        return int(self.node.run("sql", "SELECT count(pressure) FROM air", "--format", "csv").split()[-1])

    def flush(self):
        self.node.run("table", "list")

    def monitor(self):
        self.node.run("alert", "add", "smoke", "--table", "air", "--aqi", "101")
        self.node.run("alert", "add", "faults", "--table", "air", "--health")
        self.node.run("publish", "air")

    def visit(self):
        with urllib.request.urlopen(f"https://{self.node.state()}/api/v1/public/air", context=self.tls) as response:
            assert json.load(response)["summary"]["sensors"] == len(SENSORS)


def load_history(servers, days):
    """Writes the history, and returns the number of rows."""
    now_s = int(time.time())
    # The first messages declare the columns.
    for sensor in SENSORS:
        for server in servers:
            server.send(sensor, now_s, reading(sensor, now_s))
    times = range(now_s - days * 86400, now_s, INTERVAL_S)
    for start in range(0, len(times), 240):
        text = "".join(line(sensor, time_s, reading(sensor, time_s)) for time_s in times[start : start + 240] for sensor in SENSORS)
        for server in servers:
            post(server.lines_url, text)
    return (len(times) + 1) * len(SENSORS)


def run(servers, overlays, seconds, visit_s):
    """Sends readings and visits the pages for `seconds`, and returns the number of readings."""
    step_s = INTERVAL_S // len(SENSORS)
    start = time.monotonic()
    for second in range(seconds):
        if second % step_s == 0:
            sensor = SENSORS[second // step_s % len(SENSORS)]
            time_s = int(time.time())
            values = reading(sensor, time_s)
            for server in servers:
                server.send(sensor, time_s, values)
        if second % visit_s == 0:
            for server in overlays:
                server.visit()
        time.sleep(max(0, start + second + 1 - time.monotonic()))
    return seconds // step_s


def measure(servers, overlays, arguments):
    """Returns the bytes and the CPU seconds of each server, by name."""
    rows = load_history(servers, arguments.days)
    for server in overlays:
        server.flush()
        server.monitor()
    rows += run(servers, overlays, WARM_UP_S, arguments.visit_s)
    print("measuring", ", ".join(f"{server.name} (process {server.pid})" for server in servers), flush=True)
    starts = {server: server.usage() for server in servers}
    rows += run(servers, overlays, 60 * arguments.minutes, arguments.visit_s)
    usage = {server.name: server.usage_since(starts[server]) for server in servers}
    for server in overlays:
        if arguments.minutes + WARM_UP_S / 60 <= server.flush_minutes:
            start = server.usage()
            server.flush()
            # Replicas and summaries are written in the background.
            time.sleep(15)
            flush = server.usage_since(start)
            share = arguments.minutes / server.flush_minutes
            print(f"{server.name}: adding {share:.2f} of a flush of {flush[0] / 1e6:.2f} MB and {flush[1]:.2f} s")
            usage[server.name] = [total + share * part for total, part in zip(usage[server.name], flush)]
        print(server.node.run("alert", "list"))
    for server in servers:
        assert server.count() == rows, server.name
    return usage


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--overlay", required=True, help="the program to measure")
    parser.add_argument("--previous", help="a build that flushes every ten minutes, such as 0.2.0")
    parser.add_argument("--minutes", type=int, default=60, help="the length of the measurement")
    parser.add_argument("--days", type=int, default=5, help="the length of the history")
    parser.add_argument("--visit-s", type=int, default=60, help="the time between requests for the page; 5 for one that stays open")
    parser.add_argument("--memory", default="1GiB", help="the memory that Overlay assumes")
    arguments = parser.parse_args()
    random.seed(0)
    with contextlib.ExitStack() as stack:
        overlays = [Overlay(stack, "Overlay", arguments.overlay, 60, arguments.memory)]
        if arguments.previous:
            overlays.append(Overlay(stack, "previous", arguments.previous, 10, arguments.memory))
        usage = measure([*overlays, InfluxDB(stack)], overlays, arguments)
    for name, (written, cpu_s) in usage.items():
        print(f"{name:10}{written / 1e6:8.2f} MB{written / 1e9 * 1440 / arguments.minutes:7.2f} GB a day{cpu_s:8.2f} s of CPU time")
    ratios = [("bytes, relative to InfluxDB", usage["Overlay"][0] / usage["InfluxDB"][0], BYTES_RATIO_MAX)]
    if arguments.previous:
        ratios.append(("CPU time, relative to the previous build", usage["Overlay"][1] / usage["previous"][1], CPU_RATIO_MAX))
    for title, ratio, limit in ratios:
        print(f"{title}: {ratio:.2f}x (at most {limit}x)")
    sys.exit(any(ratio > limit for _, ratio, limit in ratios))


if __name__ == "__main__":
    main()
