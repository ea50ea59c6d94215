// Regenerates the pictures of the README and the book. The smoke map needs the 2020 season.

import type { Page } from "@playwright/test";
import { readFile } from "node:fs/promises";
import { join, resolve } from "node:path";
import { Cluster, REPOSITORY } from "./cluster";
import { button, expect, node, region, test } from "./fixtures";

const FIRE_SEASON = resolve(process.env.OVERLAY_FIRE ?? join(REPOSITORY, "datasets/2020-fire"));
const PICTURE_BYTES_MAX = 230_000;
/** The sensors of docs/network.md. */
const SENSORS = ["library", "school", "farm", "gym", "park", "clinic", "station", "market"];
const STATEMENTS = [
  "SELECT count(*) FROM observations",
  "SELECT site_name, max(aqi) FROM observations GROUP BY site_name",
  "SELECT * FROM observations WHERE utc < '2020-08-12'",
  "SELECT utc::date, avg(aqi) FROM observations GROUP BY 1",
  "SELECT parameter, avg(aqi) FROM observations GROUP BY parameter",
];

test.use({ deviceScaleFactor: 1.25, timezoneId: "UTC" });

test("the Cluster page after a repair", async ({ page, open, cluster }) => {
  await open("cluster");
  for (const statement of STATEMENTS.slice(0, 2)) await cluster.overlay("sql", statement);
  await cluster.overlay("kill", "D");
  await expect(node(page, "D")).toContainText("Down");
  await expect(region(page, "Events")).toContainText("48 replicas");
  for (const statement of STATEMENTS.slice(2)) await cluster.overlay("sql", statement);
  await expect(region(page, "Recent queries").getByRole("link").first()).toContainText(/^Finished.*GROUP BY parameter/);

  // Stop the packets part of the way along their routes.
  await page.evaluate(() =>
    document.getAnimations().forEach((animation, index) => {
      animation.pause();
      animation.effect!.updateTiming({ delay: 0 });
      animation.currentTime = index % 4 < 2 ? 280 : 1215;
    }),
  );
  await save(page, "console", { scale: "device" });
});

test("the timeline of a retry", async ({ page }) => {
  const run = async (cluster: Cluster) => {
    await signIn(page, cluster);
    await button(page, /^Link A–B:/).click();
    await button(page, "Cut").click();
    await expect(page.getByRole("status")).toHaveText("Cut the link between A and B");
    await button(page, "Close").click();
    await button(page, "Send a query").click();
    const query = region(page, "Recent queries").getByRole("link").first();
    await expect(query).toContainText("A → B failed");
    await query.click();
    const details = region(page, /^Query /);
    await expect(details).toContainText("The Leader retried");
    await save(page, "retry", { clip: { ...(await details.boundingBox())!, height: 425 } });
    await page.close();
  };
  await Cluster.run(run, "auto", { adopt_links: false });
});

test("the smoke of 2020", async ({ page }) => {
  const dataset = { name: "2020-fire", root: FIRE_SEASON, cache: "cache", table: "observations" };
  const run = async (cluster: Cluster) => {
    await cluster.overlay("status", "--wait", "120");
    await signIn(page, cluster);
    await page.goto(`${cluster.url}/#/air?table=observations&time=2020-09-13T17:00Z`);
    await expect(region(page, "Sites")).toContainText("µg/m³");
    // Move the west coast away from the edge. The pause avoids inertia.
    await page.mouse.move(400, 220);
    await page.mouse.down();
    await page.mouse.move(425, 245, { steps: 5 });
    await settle(page);
    await page.mouse.up();
    await page.mouse.move(0, 0);
    await page.locator(":focus").blur();
    await settle(page);
    await save(page, "smoke", { clip: (await page.locator(".card:has(.map)").boundingBox())! });
    await page.close();
  };
  await Cluster.runSingleNode(run, { dataset });
});

test.describe("the network guide", () => {
  test.use({ timezoneId: "America/Los_Angeles" });

  test("the map, the health list, the public page and the report", async ({ page }) => {
    const A = { role: "leader", team: "all", host: "127.0.0.1", port: 0, device_address: "127.0.0.1:0" };
    const run = async (cluster: Cluster) => {
      await cluster.simulatePurpleAir(...SENSORS);
      await signIn(page, cluster);
      await page.goto(`${cluster.url}/#/air?table=air`);
      await expect(region(page, "Sites")).toContainText("µg/m³");
      await settle(page);
      await save(page, "air");

      await page.goto(`${cluster.url}/#/sensors?table=air`);
      await expect(region(page, "Sensors")).toContainText("Channels disagree");
      const list = (await region(page, "Sensors").boundingBox())!;
      await save(page, "health", { clip: { x: 0, y: 0, width: 1280, height: list.y + list.height + 8 } });

      const text = "Volunteers run these sensors.";
      await cluster.overlay("publish", "air", "--title", "Air in our town", "--text", text, "--names");
      await page.setViewportSize({ width: 1100, height: 940 });
      await page.goto(`${cluster.url}/public/air`);
      await expect(page.locator("body")).toContainText("library");
      await settle(page);
      await save(page, "public");

      await cluster.overlay("report", "air", "-o", "report.html");
      await page.setViewportSize({ width: 1072, height: 900 });
      await page.goto("about:blank");
      await page.setContent(await readFile(join(cluster.directory, "report.html"), "utf8"));
      await settle(page);
      const next = (await page.getByText("Sites and days").first().boundingBox())!;
      await save(page, "report", { clip: { x: 0, y: 0, width: 1072, height: next.y } });
      await page.close();
    };
    await Cluster.runSingleNode(run, { processes: { A: { ...A, id: "A", neighbors: [], holds_data: true } } });
  });
});

async function signIn(page: Page, cluster: Cluster) {
  await page.goto(`${cluster.url}/#session=${cluster.token}`);
  await expect(page.getByRole("banner")).toContainText("Operator");
}

/** Waits until the page has not changed for a second. Maps and charts draw on a canvas, and signal no end. */
async function settle(page: Page) {
  let previous: Buffer | undefined;
  await expect(async () => {
    const picture = await page.screenshot({ scale: "css" });
    const isUnchanged = previous?.equals(picture);
    previous = picture;
    expect(isUnchanged).toBe(true);
  }).toPass({ intervals: [1000], timeout: 30_000 });
}

async function save(page: Page, name: string, options: Parameters<Page["screenshot"]>[0] = {}) {
  const picture = await page.screenshot({
    path: join(REPOSITORY, `docs/images/${name}.png`),
    scale: "css",
    ...options,
  });
  expect.soft(picture.length, name).toBeLessThan(PICTURE_BYTES_MAX);
}
