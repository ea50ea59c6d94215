"""Tests the messages of alerts with a real receiver of webhooks."""

import json
import os
import signal
import time
import unittest
import urllib.request

import launcher
import pytest
from influx import post
from launcher import wait_until

from .test_objects import Receiver, alerts

pytestmark = pytest.mark.step("operations")

#: The last name tries to mention a whole channel.
NAMES = [f"School {number}" for number in range(17)] + ["<!channel> @here"]
PRIVATE = 3


class Messages(unittest.TestCase):
    def setUp(self):
        self.node = self.enterContext(launcher.Cluster(launcher.linked_config("A", query_log=True)))
        self.receiver = Receiver(self.addCleanup)
        now = int(time.time())
        # More frequent readings of a constant would count as stuck in the smoke.
        readings = [f"{time.strftime('%FT%TZ', time.gmtime(now - age))},s{site},5.5" for site in range(18) for age in range(0, 14400, 1200)]
        sites = [f"s{site},{name},42.{site},-122.7,{'private' if site == PRIVATE else ''}" for site, name in enumerate(NAMES)]
        (self.node.dir / "air.csv").write_text("\n".join(["time,sensor,pm25", *readings]) + "\n")
        (self.node.dir / "sites.csv").write_text("\n".join(["sensor,name,latitude,longitude,status", *sites]) + "\n")
        self.node.run("import", "air.csv")
        self.node.run("import", "sites.csv", "--key", "sensor")
        self.node.run(*"table declare air --site sensor --value pm25 --sites sites --site-status status".split())

    def add(self, name, *options):
        self.node.run("alert", "add", name, "--table", "air", "--every", "1s", "--webhook", self.receiver.url, *options)
        wait_until(lambda: alerts(self.node)[name]["state"] == "ok")

    def test_an_episode_of_smoke_has_one_message_at_each_end(self):
        node = self.node
        accepted = self.receiver.accepted
        node.run("publish", "air", "--title", "Air in our town")
        self.add("smoke", "--aqi", "151")

        # The US AQI is 151 at 55.5 µg/m³ and 200 at 125.4, and is 201 at 125.5 and 300 at 225.4 (EPA-454/B-24-002).
        node.run("sql", "UPDATE air SET pm25 = CASE WHEN sensor = 's7' THEN 125.5 ELSE 80 END")
        wait_until(lambda: accepted)
        began = accepted[0]
        link = f"http://{node.state('A')}/public/air"
        self.assertEqual((began["status"], began["firing"], began["link"]), ("firing", 18, link))
        self.assertEqual({it["labels"]["site_id"]: it["site_name"] for it in began["instances"]}, {f"s{site}": name for site, name in enumerate(NAMES)})
        headline, worst, *others, totals, advice, last = began["text"].splitlines()
        self.assertEqual(headline, "Air in our town is unhealthy, and is very unhealthy at 1 site")
        self.assertRegex(totals, r"^smoke \(US AQI of 151 or more\): 18 firing, at .* P[SD]T$")
        self.assertEqual((worst, last), ("• School 7: Very Unhealthy, US AQI 201, PM2.5 125.5 µg/m³", link))
        shown = {*NAMES[:17], "A private site", "＜!channel＞ ＠here"} - {NAMES[7], NAMES[PRIVATE]}
        self.assertCountEqual(others, [f"• {name}: Unhealthy, US AQI 168, PM2.5 80 µg/m³" for name in shown])
        self.assertRegex(advice, "^Very Unhealthy: .*outdoors.*Environmental Protection Agency")

        node.run("site", "air", "s7", "--name", "Library")
        node.run("sql", "UPDATE air SET pm25 = 225.4 WHERE sensor = 's7'")
        current = "Library: Very Unhealthy, US AQI 300, PM2.5 225.4 µg/m³"
        wait_until(lambda: f"smoke: {current}" in node.run("alert", "list"))
        self.assertIn("200 OK", node.run("alert", "test", "smoke"))
        self.assertRegex(accepted[1]["text"], f"^TEST: Air in our town is unhealthy.*\n• {current}")
        self.assertEqual({it["status"] for it in [accepted[1], *accepted[1]["instances"]]}, {"test"})

        node.run("sql", "UPDATE air SET pm25 = 5.5")
        wait_until(lambda: any(instance["is_ending"] for instance in alerts(node)["smoke"]["instances"]))
        wait_until(lambda: accepted[-1]["status"] == "resolved", seconds=60)
        self.assertEqual([body["status"] for body in accepted], ["firing", "test", "resolved"])
        self.assertCountEqual([it["id"] for it in accepted[2]["instances"]], [it["id"] for it in began["instances"]])
        self.assertRegex(accepted[2]["text"], r"^Air in our town is below US AQI 151, but may still be polluted\n• Ended after .*: Library, PM2\.5\n")

    def test_an_alert_for_one_site_announces_a_worse_category_and_waits_during_a_pause(self):
        node = self.node
        node.run("alert", "add", "typo", "--table", "air", "--aqi", "151", "--site", "s99", code=2, message='has no site "s99"')
        self.add("smoke", "--aqi", "151", "--site", "School 7")

        def headlines():
            return [body["text"].splitlines()[0] for body in self.receiver.accepted]

        node.run("sql", "UPDATE air SET pm25 = 80")
        wait_until(headlines)
        node.run("sql", "UPDATE air SET pm25 = 130")
        wait_until(lambda: len(headlines()) == 2)
        node.run("alert", "pause", "smoke", "--until", "2020-01-01", code=2, message="choose a future time")
        node.run("alert", "pause", "smoke", "--until", "2099-01-01 01:00", "--tz", "Europe/Berlin", message="until 2099-01-01 00:00")
        node.run("sql", "UPDATE air SET pm25 = 300")
        wait_until(lambda: "Hazardous" in node.run("alert", "list"))
        self.assertRegex(node.run("alert", "list"), r"smoke +paused +1 ")
        self.assertEqual((len(headlines()), alerts(node)["smoke"]["undelivered"]), (2, 0))
        node.run("alert", "pause", "smoke", "--for", "2s")
        wait_until(lambda: len(headlines()) == 3)
        self.assertEqual(headlines(), [f"smoke: the air is {name} at 1 site" for name in ["unhealthy", "very unhealthy", "hazardous"]])
        self.assertEqual(len({(it["id"], it["labels"]["site_id"]) for it in self.receiver.instances()}), 1)
        node.run("alert", "pause", "smoke", "--for", "1d")
        node.run("alert", "resume", "smoke")
        self.assertNotIn("paused_until", alerts(node)["smoke"])

    def test_silence_reads_the_whole_table_only_after_a_change(self):
        def statements(text):
            lines = (self.node.dir / ".overlay/nodes/A/queries.jsonl").read_text().split("\n")[:-1]
            return sum(text in json.loads(line)["statement"] for line in lines)

        self.add("silent", "--silent", "30m")
        digests = statements("AS digest")
        wait_until(lambda: statements("AS digest") >= digests + 3)
        # One statement checked the new rule, and one was its first evaluation.
        self.assertEqual(statements("time_zone, last_seen"), 2)

        self.node.run("sql", "DELETE FROM air WHERE sensor = 's1' AND time > now() - INTERVAL '2 hours'")
        wait_until(lambda: self.receiver.accepted)
        [body] = self.receiver.accepted
        self.assertRegex(body["text"], r"\n• School 1: no reading for 2 h.* P[SD]T\nsilent .*\nhttp://.*/#/alerts$")

    def test_a_test_reports_the_response_and_omits_instances_that_are_refused(self):
        node = self.node
        self.add("hooked", "--sql", "SELECT DISTINCT sensor FROM air WHERE pm25 > 6")
        self.receiver.status = 404
        node.run("alert", "test", "hooked", code=1, message="404 Not Found")
        node.run("alert", "test", "unknown", code=2, message="no alert is named")
        node.run("alert", "add", "plain", "--sql", "SELECT 1")
        node.run("alert", "test", "plain", code=2, message="has no webhook")

        self.receiver.status = 200
        self.receiver.body_bytes_max = 1500
        node.run("sql", "UPDATE air SET pm25 = 7")
        wait_until(lambda: self.receiver.accepted)
        [body] = self.receiver.accepted
        self.assertEqual((body["instances"], body["omitted"], body["text"].count("• sensor=s")), ([], 18, 18))


def write_air(cluster, sites, level):
    """Writes or replaces two hours of PM2.5 and PM10. Each site is worse than the one before."""
    now = int(time.time()) // 600 * 600
    lines = [
        f"air,sensor=s{site} pm25={level + site / 100},pm10={4 * level},lat={42 + site / 1000},lon=-122.7 {now - age}"
        for site in range(sites)
        for age in range(0, 7200, 600)
    ]
    key = {"authorization": "Token " + (cluster.dir / ".overlay/cluster.key").read_text().strip()}
    wait_until(lambda: post(f"http://{cluster.state('A')}/write?precision=s", "\n".join(lines).encode(), key)[0] == 204)


def watch_air(cluster, receiver):
    cluster.run(*"table declare air --site sensor --value pm25 --value pm10 --latitude lat --longitude lon".split())
    cluster.run("alert", "add", "smoke", "--table", "air", "--aqi", "101", "--every", "1s", "--webhook", receiver.url)


class Limits(unittest.TestCase):
    def test_smoke_at_more_sites_than_a_message_holds_is_announced_once(self):
        node = self.enterContext(launcher.Cluster(launcher.linked_config("A")))
        receiver = Receiver(self.addCleanup)
        write_air(node, 300, 80)
        watch_air(node, receiver)
        wait_until(lambda: receiver.accepted, seconds=60)
        evaluated_at = alerts(node)["smoke"]["evaluated_at"] or 0
        wait_until(lambda: (alerts(node)["smoke"]["evaluated_at"] or 0) > evaluated_at + 1000, seconds=60)
        [body] = receiver.accepted
        self.assertEqual((body["firing"], len(body["instances"]) + body["omitted"], alerts(node)["smoke"]["firing"]), (600, 600, 600))
        self.assertEqual({it["labels"]["parameter"] for it in body["instances"]}, {"PM10"})
        self.assertRegex(body["text"], rf"(?s)^The air is unhealthy\n.*and {600 - body['text'].count('•')} more\n.*600 firing \(300 sites\)")


class Outages(unittest.TestCase):
    def start(self, nodes):
        cluster = self.enterContext(launcher.Cluster(launcher.linked_config(nodes, replicas=len(nodes))))
        cluster.run("status", "--wait", "30")
        return cluster, Receiver(self.addCleanup)

    def test_the_survivor_of_a_pair_warns_and_publishes_all_but_the_private_site(self):
        cluster, receiver = self.start("AB")
        write_air(cluster, 2, 5)
        watch_air(cluster, receiver)
        cluster.run("site", "air", "s0", "--status", "private")
        cluster.run("publish", "air", "--names")
        os.kill(int(cluster.state("B", "pid")), signal.SIGKILL)
        wait_until(lambda: "B is unreachable" in (alerts(cluster)["smoke"]["message"] or ""))
        write_air(cluster, 2, 80)

        def warnings():
            return [body for body in receiver.accepted if body.get("firing")]

        wait_until(warnings)
        self.assertRegex(warnings()[0]["text"], r"(?s)^Air quality is unhealthy\n.*Some readings may be missing")
        self.assertNotRegex(warnings()[0]["text"], r"\bs[01]\b")
        wait_until(lambda: alerts(cluster)["smoke"]["state"] == "firing")
        with urllib.request.urlopen(f"http://{cluster.state('A')}/api/v1/public/air", timeout=60) as response:
            page = json.load(response)
        self.assertEqual(([(site["name"], site["category"]) for site in page["sites"]], page["is_complete"]), ([("s1", 4)], False))

    def test_a_node_without_a_majority_warns_of_the_smoke_that_it_has(self):
        cluster, receiver = self.start("ABC")
        write_air(cluster, 2, 80)
        watch_air(cluster, receiver)
        # The pause ends when the majority is gone.
        cluster.run("alert", "pause", "smoke", "--for", "8s")
        for node in "BC":
            os.kill(int(cluster.state(node, "pid")), signal.SIGKILL)
        wait_until(lambda: any(body.get("firing") and not body["is_complete"] for body in receiver.accepted), seconds=90)
