// Tests the Queries and Fairness pages.

import { Cluster } from "./cluster";
import { button, expect, region, select, test } from "./fixtures";

test("a query from the command line appears with its route", async ({ page, open, cluster }) => {
  await open("cluster");
  const statement = "SELECT max(aqi) AS from_cli FROM observations";
  // A packet is drawn only briefly, and may be gone when the command ends.
  const [footer] = await Promise.all([
    cluster.overlay("sql", "-v", statement),
    expect(page.locator(".packet").first()).toBeAttached(),
  ]);
  const routes = [...new Set(footer.match(/A( → [B-F])+/g))];
  expect(routes.length).toBeGreaterThan(1);

  const item = region(page, "Recent queries").getByRole("link", { name: /from_cli/ });
  await expect(item.locator(".routes > *")).toHaveText(routes.sort());

  await item.click();
  const details = region(page, /^Query /);
  await expect(details).toContainText(statement);
  for (const route of routes) await expect(details).toContainText(`Node ${route.at(-1)} ${route}`);
  await expect(details).toContainText("24 answered");
  await expect(details).toContainText("1 row per chunk");
  await expect(details.locator(".plan .plan").first()).toContainText("OverlayScanExec");
});

test("draws the shuffles of a statement on the mesh", async ({ page }) => {
  await Cluster.run(async (cluster) => {
    await cluster.overlay("sql", "SELECT utc, median(aqi) AS shuffled FROM observations GROUP BY utc");
    await page.goto(cluster.url);
    // A snapshot can be slightly older than the statement.
    await expect(async () => {
      const shuffles = (await cluster.snapshot()).queries[0]?.shuffles ?? [];
      expect(shuffles.length).toBeGreaterThan(10);
      expect(await page.locator(".shuffle").count()).toBe(shuffles.length);
    }).toPass();
    await region(page, "Recent queries")
      .getByRole("link", { name: /shuffled/ })
      .click();
    await expect(region(page, /^Query /)).toContainText(/Shuffled\s*[1-9]/);
    await page.close();
  }, "mesh");
});

test("cancels another client's query", async ({ page, open, cluster }) => {
  await open("queries");
  const endless = "SELECT count(*) AS endless FROM observations a, observations b WHERE a.aqi + b.aqi > random()";
  const outcome = cluster.overlay("sql", endless).catch((error: Error) => error.message);
  await button(page, "Running").click();
  await page.getByRole("link", { name: /endless/ }).click();
  await button(page, "Cancel").click();
  await expect(region(page, /^Query /)).toContainText("Cancelled");
  expect(await outcome).toMatch(/cancelled/i);
});

test("switches the three strategies", async ({ page, open, cluster }) => {
  await open("fairness");
  const initial = (await cluster.snapshot()).strategies;
  await select(page, "Fairness").selectOption("fifo");
  await select(page, "Forwarding").selectOption("round_robin");
  await select(page, "Chunking").selectOption("fixed");
  await expect
    .poll(async () => (await cluster.snapshot()).strategies)
    .toEqual({ fairness: "fifo", forwarding: "round_robin", chunking: "fixed" });

  for (const [kind, name] of Object.entries(initial)) await cluster.overlay("control", kind, name);
  await expect(select(page, "Fairness")).toHaveValue(initial.fairness);
  await expect(select(page, "Chunking")).toHaveValue(initial.chunking);
});

test("runs a load, and shows each team's share and the report", async ({ page, open, cluster }) => {
  await open("fairness");
  await expect(async () => {
    await cluster.overlay("sql", "SELECT avg(aqi) FROM observations");
    const row = region(page, "Teams").getByRole("row", { name: /^no team/ });
    await expect(row).toContainText("no competition", { timeout: 2000 });
  }).toPass();
  await expect(region(page, "Share of CPU time")).toContainText("No teams competed");

  await page.getByRole("spinbutton", { name: "green" }).fill("5");
  await page.getByRole("spinbutton", { name: "pink" }).fill("10");
  await page.getByRole("spinbutton", { name: "Duration" }).fill("2");
  await button(page, "Start load").click();
  const pink = region(page, "Teams").getByRole("row", { name: /^pink/ });
  await expect(pink).toContainText(/[1-9]\d*% received, [1-9]\d*% due/);
  await expect(page.getByRole("img", { name: "Latency per team" }).locator("canvas")).toBeVisible();
  const report = page.getByRole("table", { name: "Report of the last load" });
  await expect(report.getByRole("row", { name: /^pink ([1-9]\d*) of \1 / })).toBeVisible();
});
