// Measures the first load, map playback and scrolling. Run it on an idle machine.

import type { Locator } from "@playwright/test";
import { loadavg } from "node:os";
import { button, expect, region, runSql, select, test } from "./fixtures";

const LOADS = 15;
const SITES = 5000;
const STEPS = 72;

function print(name: string, samples: number[]) {
  const sorted = samples.toSorted((a, b) => a - b);
  const at = (fraction: number) => sorted[Math.round(fraction * (sorted.length - 1))]!.toFixed(1);
  console.log(
    `${name}: median ${at(0.5)} ms, min ${at(0)}, p95 ${at(0.95)}, max ${at(1)} (n = ${sorted.length}, load ${loadavg()[0]!.toFixed(1)})`,
  );
}

/** Moves a slider or a scroll bar in steps, and returns the time from each move until its frame is painted. */
function measureSteps(element: Locator, steps: number): Promise<number[]> {
  return element.evaluate(async (element, steps) => {
    const times = [];
    for (let step = 0; step < steps; step++) {
      // This pause gives the pace of the fastest playback, so that loading blocks is included.
      await new Promise((resolve) => setTimeout(resolve, 35));
      await new Promise(requestAnimationFrame);
      const start = performance.now();
      if (element instanceof HTMLInputElement) {
        element.value = String(step);
        element.dispatchEvent(new Event("input"));
      } else {
        element.scrollTop = (element.scrollHeight * step) / steps;
        element.dispatchEvent(new Event("scroll"));
      }
      // A task that is queued during a frame runs after that frame has been painted.
      do await new Promise((resolve) => setTimeout(resolve));
      while (document.querySelector("[aria-busy=true]"));
      times.push(performance.now() - start);
    }
    return times;
  }, steps);
}

test("first load", async ({ page, cluster }) => {
  const session = await page.context().newCDPSession(page);
  await page.addInitScript(() => {
    const observer = new MutationObserver(() => {
      if (!document.querySelector(".node")) return;
      observer.disconnect();
      requestAnimationFrame(() => setTimeout(() => performance.mark("graph")));
    });
    observer.observe(document, { childList: true, subtree: true });
  });
  const times = [];
  for (let load = 0; load < LOADS; load++) {
    await page.goto("about:blank");
    await session.send("Network.clearBrowserCache");
    await page.goto(cluster.url);
    const mark = await page.waitForFunction(() => performance.getEntriesByName("graph")[0]?.startTime);
    times.push((await mark.jsonValue())!);
  }
  const bytes = await page.evaluate(async () => {
    await document.fonts.ready;
    const entries = [...performance.getEntriesByType("navigation"), ...performance.getEntriesByType("resource")];
    return entries.reduce((sum, entry) => sum + (entry as PerformanceResourceTiming).transferSize, 0);
  });
  print(`first load with an empty cache, until the graph is painted (${Math.round(bytes / 1000)} KB)`, times);
});

test("map playback", async ({ page, open, cluster }) => {
  const rows = Array.from({ length: SITES * STEPS }, (_, row) => {
    const [site, step] = [row % SITES, Math.floor(row / SITES)];
    const time = new Date(Date.UTC(2024, 8, 1, step)).toISOString();
    const position = [30 + (site % 50) * 0.36, -122 + Math.floor(site / 50) * 0.48];
    return `${time},Site ${site},${position},${(site + 7 * step) % 300}`;
  });
  await cluster.importCsv("playback", ["time,site,lat,lon,pm25", ...rows]);
  await open("air?table=playback");
  await expect(region(page, "Sites")).toContainText("of 5,000");
  const slider = page.getByRole("slider");
  await slider.press("Home");
  await expect(region(page, "Map")).toHaveAttribute("aria-busy", "false");
  const session = await page.context().newCDPSession(page);
  await session.send("Performance.enable", { timeDomain: "threadTicks" });
  print("drawing one step of 5,000 sites", await measureSteps(slider, STEPS));
  const cpu_s = (await session.send("Performance.getMetrics")).metrics.find(
    ({ name }) => name === "TaskDuration",
  )!.value;
  console.log(`CPU time of the page's thread for one step: mean ${((1000 * cpu_s) / STEPS).toFixed(1)} ms`);

  await select(page, "Speed").selectOption("20");
  await button(page, "Play").click();
  const intervals = await page.locator(".player time").evaluate(async (label, steps) => {
    const times: number[] = [];
    await new Promise<void>((resolve) =>
      new MutationObserver(() => times.push(performance.now()) > steps && resolve()).observe(label, {
        characterData: true,
        subtree: true,
      }),
    );
    return times.slice(1).map((time, index) => time - times[index]!);
  }, STEPS);
  print("interval between steps when playing at 20 steps/s", intervals);
});

test("the present", async ({ page, open, cluster }) => {
  const line = (site: number, pm25: number, time_ms: number) =>
    `network,sensor=s${site} pm25=${pm25},lat=${38 + (site % 50) / 100},lon=${-122 + Math.floor(site / 50) / 100} ${time_ms}`;
  const round = (pm25: number, time_ms: number) =>
    cluster.writeLines(Array.from({ length: SITES }, (_, site) => line(site, pm25 + (site % 7), time_ms)));
  for (let minute = 30; minute > 0; minute--) await round(5, Date.now() - minute * 60_000);
  await cluster.overlay(
    ..."table declare network --site sensor --value pm25 --latitude lat --longitude lon".split(" "),
  );
  await open("air?table=network&step=minute");
  const highest = region(page, "Sites").getByRole("listitem").first();
  await expect(highest).toContainText("11 µg/m³");
  const times = [];
  for (let pm25 = 20; pm25 < 120; pm25 += 10) {
    await round(pm25, Date.now());
    const start = performance.now();
    await highest.filter({ hasText: `${pm25 + 6} µg/m³` }).waitFor();
    times.push(performance.now() - start);
  }
  print("from a write of 5,000 sensors until the page shows it", times);
});

test("scrolling", async ({ page, open }) => {
  await open("sql");
  const columns = "a, b, random(), 'site ' || a, to_timestamp(a * b)";
  await runSql(page, `SELECT ${columns} FROM generate_series(1, 1000) a, generate_series(1, 1000) b`);
  await expect(region(page, "Result")).toContainText("1,000,000 rows", { timeout: 60_000 });
  print("drawing one jump in 1,000,000 rows", await measureSteps(page.getByRole("group", { name: /^Rows/ }), 100));
});
