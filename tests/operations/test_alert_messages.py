"""Tests the messages of alerts on one node, with a real receiver of webhooks."""

import json
import time
import unittest

import launcher
import pytest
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
        node.run("publish", "air")
        self.add("smoke", "--aqi", "151")

        # The US AQI is 151 at 55.5 µg/m³ and 200 at 125.4, and is 201 at 125.5 and 300 at 225.4 (EPA-454/B-24-002).
        node.run("sql", "UPDATE air SET pm25 = CASE WHEN sensor = 's7' THEN 125.5 ELSE 80 END")
        wait_until(lambda: accepted)
        began = accepted[0]
        link = f"http://{node.state('A')}/public/air"
        self.assertEqual((began["status"], began["firing"], began["link"]), ("firing", 18, link))
        self.assertEqual({it["labels"]["site_id"]: it["site_name"] for it in began["instances"]}, {f"s{site}": name for site, name in enumerate(NAMES)})
        headline, worst, *others, advice, last = began["text"].splitlines()
        self.assertRegex(headline, r"^smoke \(US AQI of 151 or more\): 18 began, 18 firing, at .* P[SD]T$")
        self.assertEqual((worst, last), ("• School 7: Very Unhealthy, US AQI 201, PM2.5 125.5 µg/m³", link))
        shown = {*NAMES[:17], "A private site", "＜!channel＞ ＠here"} - {NAMES[7], NAMES[PRIVATE]}
        self.assertCountEqual(others, [f"• {name}: Unhealthy, US AQI 168, PM2.5 80 µg/m³" for name in shown])
        self.assertRegex(advice, "^Very Unhealthy: .*outdoors.*Environmental Protection Agency")

        node.run("site", "air", "s7", "--name", "Library")
        node.run("sql", "UPDATE air SET pm25 = 225.4 WHERE sensor = 's7'")
        current = "Library: Very Unhealthy, US AQI 300, PM2.5 225.4 µg/m³"
        wait_until(lambda: f"smoke: {current}" in node.run("alert", "list"))
        self.assertIn("200 OK", node.run("alert", "test", "smoke"))
        self.assertRegex(accepted[1]["text"], f"^TEST of the alert smoke .*18 firing.*\n• {current}")
        self.assertEqual({it["status"] for it in [accepted[1], *accepted[1]["instances"]]}, {"test"})

        node.run("sql", "UPDATE air SET pm25 = 5.5")
        wait_until(lambda: any(instance["is_ending"] for instance in alerts(node)["smoke"]["instances"]))
        wait_until(lambda: accepted[-1]["status"] == "resolved", seconds=60)
        self.assertEqual([body["status"] for body in accepted], ["firing", "test", "resolved"])
        self.assertCountEqual([it["id"] for it in accepted[2]["instances"]], [it["id"] for it in began["instances"]])
        self.assertRegex(accepted[2]["text"], r"18 ended, none firing, .*\n• Ended after .*: Library, PM2\.5\n")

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
        self.assertRegex(body["text"], r"\n• School 1: no reading for 2 h.* P[SD]T\nhttp://.*/#/alerts$")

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
