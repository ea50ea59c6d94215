// Checks that apply to every page: loading, accessibility, small screens and the operator session.

import type { Page } from "@playwright/test";
import { gzipSync } from "node:zlib";
import { button, expect, node, region, runSql, select, seriousViolations, test } from "./fixtures";

/** Brings each page into a state that shows most of its parts. */
const PAGES: Record<string, (page: Page) => Promise<unknown>> = {
  async Cluster(page) {
    await button(page, "Send a query").click();
    await expect(region(page, "Recent queries")).toContainText("A → B");
    await node(page, "B").press("Enter");
    await expect(page.getByRole("group", { name: "Log of node B" })).toBeVisible();
  },
  Queries: (page) => expect(page.getByText("Node B")).toBeVisible(),
  Fairness: (page) => expect(select(page, "Fairness")).toBeVisible(),
  async SQL(page) {
    await runSql(page, "SELECT 1 AS one, 'text' AS two, NULL AS three -- comment");
    await expect(page.getByRole("cell", { name: "NULL" })).toBeVisible();
  },
  Tables: (page) => expect(page.getByRole("img", { name: /^Stored/ }).first()).toBeVisible(),
  async Map(page) {
    await region(page, "Sites").getByRole("button", { name: /AQI/ }).first().click();
    await expect(page.getByRole("table", { name: "Daily means" })).toBeVisible();
  },
};

test("every page is accessible in both themes and fits a phone", async ({ page, open }) => {
  await open("");
  for (const [name, prepare] of Object.entries(PAGES)) {
    await page.setViewportSize({ width: 1280, height: 720 });
    await page.getByRole("navigation").getByRole("link", { name, exact: true }).press("Enter");
    await expect(page).toHaveTitle(`${name} · Overlay`);
    await prepare(page);
    for (const colorScheme of ["light", "dark"] as const) {
      await page.emulateMedia({ colorScheme });
      await expect(page.locator("html")).toHaveCSS("color-scheme", colorScheme);
      expect.soft(await seriousViolations(page), `${name}, ${colorScheme}`).toEqual([]);
    }
    await page.setViewportSize({ width: 360, height: 740 });
    await expect.poll(() => page.evaluate(() => document.documentElement.scrollWidth), name).toBe(360);
  }
});

test("the first load is under 400 KB compressed", async ({ page, open }) => {
  const sizes: Promise<number>[] = [];
  page.on("response", (response) => {
    if (response.url().includes("/api/")) return;
    // Files that are served from disk are not compressed.
    const isFromDisk = process.env.OVERLAY_WEB_DIST !== undefined;
    sizes.push(
      isFromDisk
        ? response.body().then((body) => gzipSync(body).length)
        : response
            .request()
            .sizes()
            .then((sizes) => sizes.responseBodySize),
    );
  });
  await open("", { session: false });
  await expect(node(page, "F")).toBeVisible();
  await page.evaluate(() => document.fonts.ready);
  const total = (await Promise.all(sizes)).reduce((a, b) => a + b);
  expect(total).toBeGreaterThan(10_000);
  expect(total).toBeLessThan(400_000);
});

test("the console is read-only without a session", async ({ page, open }) => {
  await open("cluster?select=F", { session: false });
  await expect(button(page, "Kill")).toBeDisabled();
  await expect(region(page, "Node F")).toContainText("To inject faults, run overlay console");
  await page.getByRole("link", { name: "Fairness" }).click();
  await expect(select(page, "Fairness")).toBeDisabled();
  await expect(button(page, "Start load")).toBeDisabled();
  await page.getByRole("link", { name: "Tables" }).click();
  await expect(button(page, "Choose a file")).toBeDisabled();
});

test("a session leaves the address bar and survives a reload and an invalid link", async ({
  page,
  cluster,
  allowedErrors,
}) => {
  await page.goto(`${cluster.url}/#session=${cluster.token}`);
  await expect(page).toHaveURL(`${cluster.url}/#/`);
  await page.reload();
  await expect(page.getByRole("banner")).toContainText("Operator");

  allowedErrors.push(/status of 40[13]/);
  await page.goto(`${cluster.url}/#session=invalid`);
  await expect(page.getByText("This link is invalid or has expired")).toBeVisible();
  await expect(page.getByRole("banner")).toContainText("Operator");

  await page.evaluate(() => localStorage.clear());
  await page.goto("about:blank");
  await page.goto(`${cluster.url}/#session=invalid`);
  await expect(page.getByText("This link is invalid or has expired")).toBeVisible();
  await expect(page.getByRole("banner")).toContainText("Read-only");
});
