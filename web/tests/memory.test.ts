// Tests that the console reads no more of a site than the node's memory allows.

import { Cluster } from "./cluster";
import { button, expect, region, test as base } from "./fixtures";

const START_MS = Date.UTC(2024, 5, 1);
const DAYS = 40;
const ROWS_PER_DAY = 720;

const test = base.extend({
  cluster: [({}, use) => Cluster.runSingleNode(use, { limits: { memory_bytes_max: "32MiB" } }), { scope: "worker" }],
});

test("a long history is shown some days at a time", async ({ page, open, cluster }) => {
  const lines = Array.from({ length: DAYS * ROWS_PER_DAY }, (_, row) => {
    // Iceland keeps UTC.
    return `${new Date(START_MS + row * 120_000).toISOString()},roof,64.14,-21.9,${5 + (row % 97) / 10}`;
  });
  await cluster.importCsv("air", ["time,sensor,lat,lon,pm25", ...lines]);
  await cluster.overlay(..."table declare air --site sensor --value pm25 --latitude lat --longitude lon".split(" "));

  await open("sensors?table=air&site=roof&tab=calibration");
  await expect(region(page, "Comparison")).toContainText("Comparing from 2024-06-19.");
  await expect(page.getByText("Choose a reference")).toBeVisible();

  // A wrong clock does not move the days.
  const values = "'2099-01-01 00:00:00+00', 'roof', 64.14, -21.9, 5";
  await cluster.overlay("sql", `INSERT INTO air (time, sensor, lat, lon, pm25) VALUES (${values})`);
  await open("air?table=air&site=roof&time=2024-07-10T12:00Z");
  const site = region(page, "roof");
  const days = site.getByRole("table", { name: "Daily means" }).locator("td:not(:empty)");
  await expect(site).toContainText("Showing 2024-06-19 to 2024-07-10.");
  await expect(days).toHaveCount(22);
  await expect(button(site, "22 days")).toHaveAttribute("aria-pressed", "true");

  await page.getByRole("slider").press("Home");
  await expect(site).toContainText("Showing 2024-05-28 to 2024-06-18.");
  await expect(days).toHaveCount(DAYS - 22);
  await expect(page.getByRole("alert")).toHaveCount(0);
});
