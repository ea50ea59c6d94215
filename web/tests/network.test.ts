// Tests the Air page and the public page on sensors that are writing.

import type { Page } from "@playwright/test";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { Cluster } from "./cluster";
import { button, expect, pixels, region, select, seriousViolations, test as base } from "./fixtures";

const test = base.extend({ cluster: [({}, use) => Cluster.runSingleNode(use), { scope: "worker" }] });

const [MINUTE_MS, HOUR_MS, DAY_MS] = [60_000, 3_600_000, 86_400_000];
/** The colours of EPA-454/B-24-002. Of PM2.5, 5 µg/m³ is an AQI of 28, and 100 µg/m³ one of 182. */
const [GREEN, RED] = ["#00e400", "#ff0000"];
const POSITIONS = { school: "lat=38.55,lon=-121.76", park: "lat=38.56,lon=-121.73", farm: "lat=38.53,lon=-121.72" };

const map = (page: Page) => page.getByRole("img", { name: "Map of the sites" });
const hasColor = async (page: Page, color: string) => (await pixels(map(page), color)).length > 100;
const items = (page: Page, name: string) => region(page, name).getByRole("listitem");
const run = (cluster: Cluster, command: string) => cluster.overlay(...command.split(" "));

/** Writes a table in which the air was bad nine days ago and is clean now. The farm has been silent for 30 hours. */
async function writeTown(cluster: Cluster, table: string) {
  const line = (sensor: keyof typeof POSITIONS, pm25: number, age_ms = 0) =>
    `${table},sensor=${sensor},${POSITIONS[sensor]} pm25=${pm25},pm10=3 ${Date.now() - age_ms}`;
  await cluster.writeLines([
    ...(["school", "park", "farm"] as const).map((sensor) => line(sensor, 100, 9 * DAY_MS)),
    line("farm", 100, 30 * HOUR_MS),
    ...[2 * HOUR_MS, HOUR_MS, 0].flatMap((age_ms) => [
      line("school", 5, age_ms),
      line("park", 4, age_ms + 5 * MINUTE_MS),
    ]),
  ]);
  return line;
}

const declareTown = (cluster: Cluster, table: string) =>
  run(cluster, `table declare ${table} --site sensor --value pm25 --value pm10 --latitude lat --longitude lon`);

async function expectAccessible(page: Page) {
  for (const colorScheme of ["dark", "light"] as const) {
    await page.emulateMedia({ colorScheme });
    await expect(page.locator("html")).toHaveCSS("color-scheme", colorScheme);
    expect(await seriousViolations(page), colorScheme).toEqual([]);
  }
}

test("a table with recent rows opens at the present and follows it", async ({ page, open, cluster, allowedErrors }) => {
  const line = await writeTown(cluster, "town");
  await open("air?table=town");
  await expect(items(page, "Sites")).toHaveText([/^schoolpm25 5 · AQI 28\d+ s ago/, /^park.*5 min ago/]);

  await declareTown(cluster, "town");
  await page.reload();
  await expect(items(page, "Sites")).toHaveText([/^school5 µg\/m³ · AQI 28\d+ s ago/, /^park.*5 min ago/]);
  await expect(items(page, "Silent sites")).toHaveText(["farmlast seen 30 h ago"]);
  await expect(region(page, "Map")).toContainText("Now: latest readings");
  await expect.poll(async () => [await hasColor(page, GREEN), await hasColor(page, RED)]).toEqual([true, false]);
  await expectAccessible(page);

  await cluster.writeLines([line("farm", 100)]);
  await expect.poll(() => hasColor(page, RED), { timeout: 5000, intervals: [200] }).toBe(true);
  await cluster.writeLines([
    line("school", 6),
    "town,sensor=new,lat=38.6,lon=-121.7 pm25=7",
    "town,sensor=lost pm25=7",
  ]);
  await expect(items(page, "Sites")).toHaveText([/^farm/, /^new/, /^school6 µg/, /^park/], { timeout: 5000 });
  await expect(region(page, "Silent sites")).toHaveCount(0);
  await expect(region(page, "Map")).toContainText("No coordinates for 1 site: lost");
  await select(page, "Silent after").selectOption("5 min");
  await expect(items(page, "Silent sites")).toHaveText([/^park/]);

  await run(cluster, "flag town --site school --reason test");
  await expect(items(page, "Sites").last()).toHaveText(/^schoolFlagged\d+ s ago/);

  await button(page, /^park/).click();
  await page.getByRole("slider").press("Home");
  await expect(page).toHaveURL(/site=park&time=\d{4}-/);
  await page.reload();
  await expect(region(page, "Map")).toContainText(/Past: .*, 9 days ago/);
  await expect(region(page, "park")).toContainText("100 µg/m³ · AQI 182");
  await button(page, "Now").click();
  await expect(region(page, "park")).toContainText("Silent");

  allowedErrors.push(/Failed to load resource/);
  await page.context().setOffline(true);
  await expect(region(page, "Map")).toContainText("Not updating");
});

test("flags readings by dragging or by keyboard, and removes the flags", async ({ page, open, cluster }) => {
  // The two hours from 04:00 are bad.
  const hours = Array.from(
    { length: 10 },
    (_, hour) => `2024-06-01T0${hour}:00:00Z,7,pm25,ug/m3,${hour >> 1 === 2 ? 999 : 5}`,
  );
  await cluster.importCsv("tall", ["time,station,pollutant,unit,value", ...hours]);
  await cluster.importCsv("stations", ["station,name,latitude,longitude", "7,Harbour,51.5,-0.1"]);
  await run(
    cluster,
    "table declare tall --site station --value value --parameter pollutant --unit unit --sites stations",
  );
  const kept = async () => {
    const sql = "SELECT 'kept ' || count(value) || ' up to ' || coalesce(max(value)::int, 0) FROM tall_hourly";
    return /kept \d+ up to \d+/.exec(await cluster.overlay("sql", sql))![0];
  };
  await open("air?table=tall&site=7");
  const site = region(page, "Harbour");
  await expect(site.locator(".current")).toContainText("999 µg/m³");
  await page.getByRole("slider").press("ArrowRight");
  await select(page, "Time zone").selectOption("Europe/Berlin");

  await expect(site.getByRole("img", { name: "PM2.5 over time" }).locator("canvas")).toBeVisible();
  const plot = (await site.locator(".bands").boundingBox())!;
  await page.mouse.move(plot.x + 0.4 * plot.width, plot.y + 20);
  await page.mouse.down();
  await page.mouse.move(plot.x + 0.6 * plot.width, plot.y + 20, { steps: 3 });
  await page.mouse.up();
  await site.getByLabel("Reason").fill("it's stuck");
  await expectAccessible(page);
  await button(site, "Flag readings").click();
  const flags = site.getByRole("list", { name: "Flags" }).getByRole("listitem");
  await expect(flags).toHaveText(["From 2024-06-01 06:00 until 2024-06-01 07:01Flagged PM2.5 · it's stuck"]);
  expect(await kept()).toBe("kept 8 up to 5");
  expect(await run(cluster, "flag tall")).toMatch(/PM2\.5.*04:00.*05:01.*it's stuck/);
  await page.goto(`${cluster.url}/#/air?table=tall&site=7&time=2024-06-01T05:00Z`);
  await expect(site.locator(".current")).not.toContainText("999");

  await button(site, "Flag…").press("Enter");
  await expect(site.getByLabel("From", { exact: true })).toBeFocused();
  await site.getByLabel("From", { exact: true }).fill("2024-06-01T10:00");
  await site.getByLabel("Until just before").fill("");
  await site.getByLabel("Reason").press("Enter");
  await expect(flags).toHaveCount(2);
  expect(await kept()).toBe("kept 6 up to 5");

  await button(site, /^Remove the flag from 2024-06-01 06:00/).press("Enter");
  await expect(flags).toHaveText(["From 2024-06-01 10:00Flagged PM2.5"]);
  expect(await kept()).toBe("kept 8 up to 999");
  await expect(site.locator(".current")).toContainText("999 µg/m³");
});

test("the Air page and the public page show the same index, with a flag applied", async ({ page, open, cluster }) => {
  const now_ms = Date.now();
  const line = (pm25: number, hours: number) =>
    `both,sensor=school,${POSITIONS.school} pm25=${pm25},pm10=3 ${now_ms - hours * HOUR_MS}`;
  await cluster.writeLines([line(999, 2), line(100, 1), line(10, 0)]);
  await declareTown(cluster, "both");
  await run(cluster, `flag both --site school --to ${new Date(now_ms - 1.5 * HOUR_MS).toISOString()} --reason test`);
  await run(cluster, "publish both --names");

  // The NowCast is (10 + 100 / 2) / 1.5 = 40 µg/m³. The last reading alone is an AQI of 53.
  await open("air?table=both");
  await expect(items(page, "Sites")).toHaveText([/^school10 µg\/m³ · AQI 112\d+ s ago/]);
  await page.goto(`${cluster.url}/public/both`);
  await expect(items(page, "Sensors")).toHaveText([/^school.*AQI 112 · /]);
});

test("the public page shows the present and a sensor's week, on a phone and in a frame", async ({
  page,
  cluster,
  allowedErrors,
}) => {
  const line = await writeTown(cluster, "shared");
  await declareTown(cluster, "shared");
  const address = `${cluster.url}/public/shared`;
  const host = createServer((_, response) =>
    response.setHeader("content-type", "text/html").end(`<link rel="icon" href="/home"><iframe src="${address}">`),
  );
  await once(host.listen(0, "127.0.0.1").unref(), "listening");
  const origin = `http://127.0.0.1:${(host.address() as AddressInfo).port}`;
  await run(cluster, `publish shared --title <b>Town</b> --names --embed ${origin}`);

  await page.goto(`${origin}/home`);
  await expect(page.frameLocator("iframe").getByRole("heading", { name: "<b>Town</b>" })).toBeVisible();
  host.close();

  const requested = new Set<string>();
  page.on("request", (request) => requested.add(new URL(request.url()).pathname.replace(/^\/assets\/.*/, "assets")));
  await page.setViewportSize({ width: 360, height: 740 });
  await page.goto(address);
  await expect(items(page, "Sensors")).toHaveText([
    "park5 min agoAQI 22 · Good",
    /^school\d+ s agoAQI 28 · Good$/,
    "farm30 h agoSilent",
  ]);
  await expect(page.getByText("Positions are rounded to 500 metres")).toBeVisible();
  await expect.poll(async () => [await hasColor(page, GREEN), await hasColor(page, RED)]).toEqual([true, false]);
  await expectAccessible(page);
  await cluster.writeLines([line("farm", 100)]);
  await expect.poll(() => hasColor(page, RED)).toBe(true);

  await button(page, /^school/).press("Enter");
  await expect(page.getByRole("img", { name: /^Hourly means of PM2.5/ }).locator("rect")).toHaveCount(3);
  await page.getByText("Days as a table").first().click();
  await expect(page.getByRole("table", { name: "PM2.5 by day" })).toContainText("5 µg/m³5 µg/m³");
  await expectAccessible(page);
  expect(await page.evaluate(() => document.documentElement.scrollWidth)).toBe(360);
  expect([...requested].sort()).toEqual(["/api/v1/map", "/api/v1/public/shared", "/public/shared", "assets"]);

  allowedErrors.push(/status of 404/);
  await run(cluster, "publish shared --remove");
  await expect(page.getByRole("alert")).toHaveText("This map is not published.");
  await expect(map(page)).toHaveCount(0);
});
