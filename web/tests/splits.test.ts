// Cuts links as the labs do, and checks that the console shows lost requests, retries and missing data.

import type { Page, Request } from "@playwright/test";
import type { QueryDetail } from "../src/api/types";
import { Cluster } from "./cluster";
import { button, expect, region, seriousViolations, test } from "./fixtures";

test("shows the timeout and the retry after a cut, and the missing data after a split", async ({ page }) => {
  const pending = new Set<Request>();
  page.on("request", (request) => /\/v1\/(time-zone|tables)/.test(request.url()) && pending.add(request));
  page.on("response", (response) => pending.delete(response.request()));
  page.on("requestfailed", (request) => pending.delete(request));
  const run = async (cluster: Cluster) => {
    await page.goto(`${cluster.url}/#session=${cluster.token}`);
    await test.step("a request is lost", () => loseRequest(page, cluster));
    // The console queries the time zone of the sites in the background, which the split would interrupt.
    await expect.poll(() => pending.size).toBe(0);
    await test.step("the cluster is split", () => split(page, cluster));
    await page.close();
  };
  await Cluster.run(run, "auto", { adopt_links: false });
});

async function loseRequest(page: Page, cluster: Cluster) {
  const packets = await page.evaluateHandle(() => {
    const seen = new Set<string>();
    const note = (packet: HTMLElement) => seen.add(`${packet.classList[1]} ${packet.dataset.route}`);
    const observer = new MutationObserver(() => document.querySelectorAll<HTMLElement>(".packet").forEach(note));
    observer.observe(document.body, { subtree: true, childList: true, attributeFilter: ["class"] });
    return seen;
  });
  const drawn = () => packets.evaluate((seen) => [...seen]);

  await button(page, /^Link A–B:/).click();
  await button(page, "Cut").click();
  await expect(page.getByRole("status")).toHaveText("Cut the link between A and B");
  await button(page, "Close").click();
  await button(page, "Send a query").click();
  await expect(page.getByRole("status")).toContainText(/Scanned [1-9][\d,]+ rows of observations/);
  await expect.poll(drawn).toContainEqual(expect.stringMatching(/^result A E D B/));
  expect((await drawn()).filter((packet) => packet.includes("A B"))).toEqual(["lost A B"]);

  const [toast, legend] = await Promise.all(
    [".toast", ".graph-legend"].map((name) => page.locator(name).boundingBox()),
  );
  expect(toast!.x).toBeGreaterThan(legend!.x + legend!.width);

  const { id, routes, failed_routes, rows_scanned } = (await cluster.snapshot()).queries[0]!;
  const { scans } = await cluster.get<QueryDetail>(`queries/${id}`);
  expect(failed_routes).toEqual([["A", "B"]]);
  expect(routes.filter((route) => route[1] === "B")).toEqual([]);
  expect(rows_scanned).toBe((await cluster.snapshot()).tables[0]!.rows);
  for (const { route, outcome, replaced_by } of scans) {
    const isLost = route[1] === "B";
    expect(outcome, `${route}`).toBe(isLost ? "timed_out" : "answered");
    expect(replaced_by.length > 0, `${route}`).toBe(isLost);
    for (const index of replaced_by) expect(scans[index]!.route.slice(0, 4)).toEqual(["A", "E", "D", "B"]);
  }

  const item = region(page, "Recent queries").getByRole("link").first();
  await expect(item).toContainText("A → B failed");
  await item.click();
  const details = region(page, /^Query /);
  const lost = details.locator(".span", { hasText: "Node B A → B" });
  await expect(lost).toContainText("Timed out");
  expect(await page.locator(".toast").count()).toBe(0);
  await expect(details).toContainText(/The scan on B timed out after .* The Leader retried on [BC] \(A → E → D → B/);
  const bar = (await lost.locator(".scan").boundingBox())!;
  const arrow = (await details.getByRole("img", { name: "Replaces the scan on B" }).first().boundingBox())!;
  expect(Math.abs(arrow.y - (bar.y + bar.height))).toBeLessThan(3);
  expect(Math.abs(arrow.x - (bar.x + bar.width))).toBeLessThan(20);
  expect(await seriousViolations(page)).toEqual([]);
}

async function split(page: Page, cluster: Cluster) {
  const { partitions } = await cluster.status();
  const green = partitions.filter(({ replica_nodes }) => replica_nodes.includes("B")).map(({ date }) => date);
  // Like a cut of B–D, but detected at once.
  await cluster.overlay("fault", "kill", "D");
  await page.getByRole("link", { name: "Cluster" }).click();
  await expect(button(page, /^Link B–C:/)).toHaveText("unknown");
  expect(await region(page, "Summary").textContent()).toContain(`${green.length} missing`);
  expect(await cluster.overlay("inspect", "peers", "--format", "csv")).toContain("B,C,configured,unknown");

  await expect(cluster.overlay("sql", "SELECT avg(aqi) AS split FROM observations")).rejects.toThrow(/are missing/);
  await region(page, "Recent queries").getByRole("link", { name: /split/ }).click();
  const details = region(page, /^Query /);
  await expect(details).toContainText(`${partitions.length - green.length} answered`);
  await expect(details).toContainText(`${green.length} missing`);
  await expect(details.locator(".gaps li")).toHaveText(green);
  expect(await seriousViolations(page)).toEqual([]);

  await page.goto(`${cluster.url}/#/tables?table=observations`);
  const replicas = page.getByRole("row", { name: /^[BC] / }).getByRole("img", { name: /^Unavailable/ });
  await expect(replicas).toHaveCount(2 * green.length);
}
