// Regenerates the README's picture: the Cluster page after a node has died and its partitions have been repaired.

import { join } from "node:path";
import { REPOSITORY } from "./cluster";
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
