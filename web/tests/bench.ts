// Measures the first load, map playback and scrolling. Run it on an idle machine.

import type { Locator } from "@playwright/test";
import { button, expect, region, runSql, select, test } from "./fixtures";

const LOADS = 15;
const SITES = 1200;
const STEPS = 120;

function print(name: string, samples: number[]) {
  const sorted = samples.toSorted((a, b) => a - b);
  const at = (fraction: number) => sorted[Math.round(fraction * (sorted.length - 1))]!.toFixed(1);
  console.log(`${name}: median ${at(0.5)} ms, min ${at(0)}, p95 ${at(0.95)}, max ${at(1)} (n = ${sorted.length})`);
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
    const position = [30 + (site % 30) * 0.6, -122 + Math.floor(site / 30) * 1.2];
    return `${time},Site ${site},${position},${(site + 7 * step) % 300}`;
  });
  await cluster.importCsv("playback", ["time,site,lat,lon,pm25", ...rows]);
  await open("air?table=playback");
  await expect(region(page, "Sites")).toContainText("of 1,200");
  const slider = page.getByRole("slider");
  await slider.press("Home");
  await expect(region(page, "Map")).toHaveAttribute("aria-busy", "false");
  print("drawing one step of 1,200 sites", await measureSteps(slider, STEPS));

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

test("scrolling", async ({ page, open }) => {
  await open("sql");
  const columns = "a, b, random(), 'site ' || a, to_timestamp(a * b)";
  await runSql(page, `SELECT ${columns} FROM generate_series(1, 1000) a, generate_series(1, 1000) b`);
  await expect(region(page, "Result")).toContainText("1,000,000 rows", { timeout: 60_000 });
  print("drawing one jump in 1,000,000 rows", await measureSteps(page.getByRole("group", { name: /^Rows/ }), 100));
});
