// Regenerates the pictures of the README and the book: the Cluster page after a repair, and the Air page of a town.

import { join } from "node:path";
import { Cluster, REPOSITORY } from "./cluster";
import { expect, node, region, test } from "./fixtures";

const STATEMENTS = [
  "SELECT count(*) FROM observations",
  "SELECT site_name, max(aqi) FROM observations GROUP BY site_name",
  "SELECT * FROM observations WHERE utc < '2020-08-12'",
  "SELECT utc::date, avg(aqi) FROM observations GROUP BY 1",
  "SELECT parameter, avg(aqi) FROM observations GROUP BY parameter",
];

test.use({ deviceScaleFactor: 1.25, timezoneId: "UTC" });

test("README picture", async ({ page, open, cluster }) => {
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
  const picture = await page.screenshot({ path: join(REPOSITORY, "docs/images/console.png") });
  expect(picture.length).toBeLessThan(250_000);
});

test("picture of the Air page", async ({ page }) => {
  await Cluster.runSingleNode(async (cluster) => {
    await cluster.simulate("--sensors", "50", "--interval", "60", "--history", "172800", "--duration", "0");
    // Two more sensors have stopped.
    const line = (sensor: string, position: string, pm25: number, age_s: number) =>
      `air,sensor=${sensor} pm25=${pm25},${position} ${Date.now() - age_s * 1000}`;
    await cluster.writeLines([
      line("s0050", "latitude=38.566,longitude=-121.79", 8, 3 * 3600),
      line("s0051", "latitude=38.528,longitude=-121.695", 8, 30 * 3600),
    ]);
    const options = "--site sensor --value pm25 --value pm10 --latitude latitude --longitude longitude";
    await cluster.overlay("table", "declare", "air", ...options.split(" "));
    await page.goto(`${cluster.url}/#session=${cluster.token}`);
    await expect(page.getByRole("banner")).toContainText("Operator");
    const names = page.waitForResponse(/towns_/);
    await page.goto(`${cluster.url}/#/air?table=air`);
    await expect(region(page, "Silent sites")).toContainText("s0051");
    await (await names).finished();
    // The names have been drawn by the time that the next sensor is listed. It stands near a fire.
    await cluster.writeLines(
      [7200, 3600, 0].map((age_s) => line("s0052", "latitude=38.57,longitude=-121.7", 74, age_s)),
    );
    await expect(region(page, "Sites")).toContainText("74 µg/m³");
    const picture = await page.screenshot({ path: join(REPOSITORY, "docs/images/air.png"), scale: "css" });
    expect(picture.length).toBeLessThan(250_000);
    await page.goto("about:blank");
  });
});
