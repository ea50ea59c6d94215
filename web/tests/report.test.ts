// Tests that the pages of `overlay report` and `overlay calibrate -o` draw their charts from a file.
// tests/air_quality/test_report.py checks their numbers.

import { test as base, expect, type Page } from "@playwright/test";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { Cluster } from "./cluster";
import { seriousViolations } from "./fixtures";

const HOUR_MS = 3_600_000;
const START_MS = Date.parse("2024-06-01T08:00:00Z");
const HOSTILE = "</script><img src=x>";

/** The command of each page, and a text in each of its charts. */
const PAGES = [
  {
    command: ["report", "town", "--month", "2024-06", "--limit", `${HOSTILE}=15`],
    labels: [`${HOSTILE}: 15`, "06:00", "Mon"],
  },
  { command: ["report", "town", "--year", "2024"], labels: ["µg/m³"] },
  { command: ["calibrate", "town", "--site", "park"], labels: ["1:1", "Sensor, corrected"] },
];

async function writeTown(cluster: Cluster) {
  const lines = [];
  for (let hour = 0; hour < 240; hour++) {
    const reference = 2 + hour / 6 + ((hour * 7) % 11);
    const ms = START_MS + hour * HOUR_MS;
    lines.push(`town,sensor=park,lat=38.56,lon=-121.73 pm25=${1.6 * reference + (hour % 5)} ${ms}`);
    lines.push(`town,sensor=mill,lat=38.6,lon=-121.7 pm25=${1.5 * reference} ${ms}`);
    lines.push(`agency,sensor=near,lat=38.561,lon=-121.73 pm25=${reference} ${ms}`);
  }
  await cluster.writeLines(lines);
  const columns = "--site sensor --value pm25 --latitude lat --longitude lon --interval 1h".split(" ");
  await cluster.overlay("table", "declare", "town", ...columns);
  await cluster.overlay("table", "declare", "agency", ...columns, "--checked");
  await cluster.overlay("site", "town", "park", "--name", HOSTILE);
}

/** Checks that a laptop's first screen has the first table and a picture, and few words besides that table. */
async function expectAnswerAtAGlance(page: Page) {
  await page.setViewportSize({ width: 1366, height: 800 });
  await expect(page.locator("table").first()).toBeInViewport({ ratio: 1 });
  await expect(page.locator("figure svg").first()).toBeInViewport({ ratio: 0.5 });
  const countWords = () => {
    const texts = document.createTreeWalker(document.querySelector("main")!, NodeFilter.SHOW_TEXT);
    const range = document.createRange();
    let count = 0;
    while (texts.nextNode()) {
      const text = texts.currentNode;
      range.selectNode(text);
      const isShown = text.parentElement!.checkVisibility() && range.getBoundingClientRect().top < innerHeight;
      if (isShown && !document.querySelector("table")!.contains(text)) count += text.nodeValue!.split(" ").length;
    }
    return count;
  };
  await expect.poll(() => page.evaluate(countWords)).toBeLessThanOrEqual(120);
}

// The fixtures of the console allow requests to the node, which a report must not make.
const test = base.extend<{ cluster: Cluster }>({ cluster: ({}, use) => Cluster.runSingleNode(use) });

test("a report and a calibration draw their charts without any request", async ({ page, cluster }) => {
  test.slow();
  await writeTown(cluster);
  const file = join(cluster.directory, "page.html");
  const url = pathToFileURL(file).href;
  const problems: string[] = [];
  page.on("console", (message) => message.type() === "error" && problems.push(message.text()));
  page.on("pageerror", (error) => problems.push(String(error)));
  page.on("request", (request) => request.url() !== url && problems.push(`request to ${request.url()}`));

  for (const { command, labels } of PAGES) {
    await cluster.overlay(...command, "-o", file);
    await page.goto(url);
    await expectAnswerAtAGlance(page);
    await expect(page.locator("main")).toContainText(HOSTILE);
    const charts = page.locator("[data-chart] svg");
    await expect(charts).toContainText(labels);
    await expect(charts).toHaveCount(labels.length);
    for (const chart of await charts.all()) {
      expect(await chart.locator('path[fill="var(--blue)"], path[stroke="var(--blue)"]').count()).toBeGreaterThan(0);
    }
    for (const colorScheme of ["dark", "light"] as const) {
      await page.emulateMedia({ colorScheme });
      expect(await seriousViolations(page), colorScheme).toEqual([]);
    }
    await page.setViewportSize({ width: 360, height: 740 });
    await expect.poll(() => page.evaluate(() => document.documentElement.scrollWidth)).toBe(360);
  }
  expect(problems).toEqual([]);
});

test("a rose and a polar plot point to where the wind comes from", async ({ page, cluster }) => {
  await cluster.writeLines(
    Array.from({ length: 240 }, (_, hour) => `mast pm25=${5 + (hour % 9)},ws=3,wd=90 ${START_MS + hour * HOUR_MS}`),
  );
  await cluster.overlay(..."table declare mast --value pm25 --value ws=WS:M/S --value wd --checked".split(" "));
  const file = join(cluster.directory, "year.html");
  await cluster.overlay("report", "mast", "--year", "2024", "-o", file);
  await page.goto(pathToFileURL(file).href);
  for (const name of ["Pollution rose", "Polar plot"]) {
    const chart = page.getByRole("img", { name });
    const east = (await chart.getByText("E", { exact: true }).boundingBox())!;
    // The darkest colour is at the rim.
    const darkest = await chart.locator('path[fill="rgb(66,10,104)"]').all();
    const boxes = await Promise.all(darkest.map((path) => path.boundingBox()));
    const mark = boxes.toSorted((a, b) => b!.height - a!.height)[0]!;
    expect(Math.abs(mark.y + mark.height / 2 - east.y - east.height / 2), name).toBeLessThan(3);
    expect(east.x - mark.x - mark.width, name).toBeLessThan(40);
  }
  expect(await seriousViolations(page)).toEqual([]);
  await page.setViewportSize({ width: 360, height: 740 });
  await expect.poll(() => page.evaluate(() => document.documentElement.scrollWidth)).toBe(360);
});
