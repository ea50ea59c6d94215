// Tests the Air page and the public page on sensors that are writing.

import type { Page } from "@playwright/test";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import type { QueryDetail } from "../src/api/types";
import { sum } from "../src/lib/format";
import { Cluster } from "./cluster";
import { button, expect, pixels, region, select, seriousViolations, test as base } from "./fixtures";

const test = base.extend({ cluster: [({}, use) => Cluster.runSingleNode(use), { scope: "worker" }] });

const [MINUTE_MS, HOUR_MS, DAY_MS] = [60_000, 3_600_000, 86_400_000];
/** The colours of EPA-454/B-24-002, with a darker red. Of PM2.5, 5 µg/m³ is an AQI of 28, and 100 µg/m³ one of 182. */
const [GREEN, RED] = ["#00e400", "#e00000"];
/** The ages of enough readings for a NowCast. */
const AGES_MS = [2 * HOUR_MS, HOUR_MS, 0];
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
    ...AGES_MS.flatMap((age_ms) => [line("school", 5, age_ms), line("park", 4, age_ms + 5 * MINUTE_MS)]),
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
  await expect(region(page, "Map")).toContainText("Now: checked values");
  await expect.poll(async () => [await hasColor(page, GREEN), await hasColor(page, RED)]).toEqual([true, false]);
  await expectAccessible(page);

  await cluster.writeLines(AGES_MS.map((age_ms) => line("farm", 100, age_ms)));
  await expect.poll(() => hasColor(page, RED), { timeout: 5000, intervals: [200] }).toBe(true);
  await cluster.writeLines([
    ...AGES_MS.map((age_ms) => `town,sensor=new,lat=38.6,lon=-121.7 pm25=7 ${Date.now() - age_ms}`),
    "town,sensor=lost pm25=7",
  ]);
  await expect(items(page, "Sites")).toHaveText([/^farm/, /^new/, /^school/, /^park/, /^lost/], { timeout: 5000 });
  await select(page, "Step").selectOption("minute");
  await cluster.writeLines([line("school", 6)]);
  await expect(items(page, "Sites").filter({ hasText: "school" })).toHaveText(/^school6 µg\/m³\d+ s ago/);
  await expect(region(page, "Map")).toContainText("Raw readings");
  await select(page, "Step").selectOption("hour");
  await expect(region(page, "Silent sites")).toHaveCount(0);
  await expect(region(page, "Map")).toContainText("No coordinates for 1 site. Add them");
  await button(page, "Options").click();
  await select(page, "Silent after").selectOption("5 min");
  await expect(items(page, "Silent sites")).toHaveText([/^park/]);

  await run(cluster, "flag town --site school --reason test");
  await expect(items(page, "Sites").filter({ hasText: "school" })).toHaveText(/^schoolFlagged\d+ s ago/);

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

test("a network of several tables is one map, and a site has one history", async ({ page, open, cluster }) => {
  // Sensor 1 has a file until 06:00 on its second day, and then writes. Sensor 2 is only in the file.
  const start_ms = Date.UTC(2024, 5, 1);
  const hours = Array.from({ length: 48 }, (_, hour) => ({ ms: start_ms + hour * HOUR_MS, pm25: 4 + 2 * (hour % 2) }));
  await cluster.importCsv("archive", [
    "time,station,lat,lon,fine",
    ...hours
      .slice(0, 30)
      .flatMap(({ ms, pm25 }) =>
        [1, 2].map((id) => `${new Date(ms).toISOString()},${id},64.1${id},-21.9,${id * pm25}`),
      ),
  ]);
  await cluster.writeLines(
    hours
      .slice(30)
      .map(({ ms, pm25 }, hour) => `valley,sensor=1,lat=64.11,lon=-21.9 pm25=${pm25},wd=${hour % 2 ? 350 : 30} ${ms}`),
  );
  await run(cluster, "table declare archive --site station --value fine=PM2.5 --latitude lat --longitude lon");
  await run(
    cluster,
    "table declare valley --site sensor --value pm25 --value wd=WD:DEGREES --latitude lat --longitude lon",
  );
  await run(cluster, "network valley --add archive");

  await open("air?table=archive&time=2024-06-01T02:00Z");
  await expect(items(page, "Sites")).toHaveText([/^28 µg/, /^14 µg/]);
  await expect(page.getByRole("option", { name: "archive" })).toHaveCount(0);
  await items(page, "Sites").last().click();
  await expect(page).toHaveURL(/table=valley/);
  // Neither day is marked as incomplete.
  await expect(page.getByRole("table", { name: "Daily means" }).locator("td:not(:empty)")).toHaveText(["28", "28"]);
  await page.getByRole("slider").press("End");
  await expect(page.locator(".current")).toContainText("6 µg/m³");

  await page.goto(`${cluster.url}/#/air?table=valley&show=WD&step=month&site=1`);
  await expect(page.locator(".current")).toContainText(/^\s*10 DEGREES/);
});

test("the sites and steps of a network come from summaries", async ({ page, open, cluster }) => {
  // A smaller partition has no summary.
  const times = Array.from({ length: 32_768 }, (_, row) => new Date(Date.UTC(2024, 5, 1) + row * 2000).toISOString());
  await cluster.importCsv("dense", [
    "time,sensor,lat,lon,pm25_a,pm25_b",
    ...times.map((time) => `${time},roof,64.14,-21.9,5,7`),
  ]);
  await run(cluster, "table declare dense --site sensor --value pm25_a --value pm25_b --latitude lat --longitude lon");

  await open("air?table=dense");
  await expect(items(page, "Sites")).toHaveText([/^roof/]);
  for (const pattern of [/^SELECT "group key" AS key/, /^SELECT \* FROM \(SELECT date_trunc\('hour', start/]) {
    // The list can appear before the steps are planned, and a cached result has no plan.
    const readPlan = async () => {
      const { queries } = await cluster.snapshot();
      const query = queries.find(({ statement, cached }) => !cached && pattern.test(statement));
      if (!query) return "";
      const detail: QueryDetail = await (await fetch(`${cluster.url}/api/v1/queries/${query.id}`)).json();
      return detail.plan.map(({ operator, details }) => `${operator} ${details}`).join("\n");
    };
    let plan = "";
    await expect.poll(async () => (plan = await readPlan())).not.toBe("");
    const scans = plan.match(/OverlayScanExec.*partitions=[1-9].*/g) ?? [];
    expect(scans, plan).not.toEqual([]);
    for (const scan of scans) expect(scan).toContain("summaries");
  }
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
  await button(page, "Options").click();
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
  await expect(flags).toHaveText(["From 2024-06-01 06:00 until 2024-06-01 08:00Flagged PM2.5 · it's stuck"]);
  expect(await kept()).toBe("kept 8 up to 5");
  expect(await run(cluster, "flag tall")).toMatch(/PM2\.5.*04:00.*06:00.*it's stuck/);
  await page.goto(`${cluster.url}/#/air?table=tall&site=7&time=2024-06-01T05:00Z`);
  await expect(site.locator(".current")).toHaveText("Flagged");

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

test("the Air page and the public page show the same indices and silent sites, with a flag applied", async ({
  page,
  open,
  cluster,
}) => {
  const now_ms = Date.now();
  const line = (sensor: keyof typeof POSITIONS, pm25: number, hours: number) =>
    `both,sensor=${sensor},${POSITIONS[sensor]} pm25=${pm25},pm10=3 ${now_ms - hours * HOUR_MS}`;
  await cluster.writeLines([line("school", 999, 2), line("school", 100, 1), line("school", 10, 0)]);
  // A sensor that reports hourly is silent after three hours.
  await cluster.writeLines([0, 1, 2].flatMap((hours) => [line("park", 5, hours + 1.5), line("farm", 5, hours + 3.5)]));
  await declareTown(cluster, "both");
  await run(cluster, `flag both --site school --to ${new Date(now_ms - 1.5 * HOUR_MS).toISOString()} --reason test`);
  await run(cluster, "publish both --names");

  // The NowCast is (10 + 100 / 2) / 1.5 = 40 µg/m³. The last reading alone is an AQI of 53.
  await open("air?table=both");
  await expect(items(page, "Sites")).toHaveText([
    /^school40 µg\/m³ · AQI 112\d+ (s|min) ago/,
    "park5 µg/m³ · AQI 281 h ago",
  ]);
  await expect(items(page, "Silent sites")).toHaveText(["farmlast seen 3 h ago"]);
  await page.goto(`${cluster.url}/public/both`);
  await expect(items(page, "Sensors")).toHaveText([
    /^school.*AQI 112 · /,
    "park1 h agoAQI 28 · Good",
    "farm3 h agoSilent",
  ]);
});

test("every page, an alert and SQL agree on a calibrated site, and none rates a failed channel", async ({
  page,
  open,
  cluster,
}) => {
  // Both sensors report every 2 minutes. Channel B of the park has failed.
  const now_ms = Math.floor(Date.now() / 1000) * 1000;
  const LEVELS = [42, 30, 22];
  const readings = LEVELS.flatMap((level, hour) =>
    Array.from({ length: 30 }, (_, index) => ({ level, time_ms: now_ms - hour * HOUR_MS - 2 * index * MINUTE_MS })),
  );
  await cluster.writeLines(
    readings.flatMap(({ level, time_ms }) => [
      `pair,sensor=school,${POSITIONS.school} pm25_a=${level + 2},pm25_b=${level - 2},rh=60 ${time_ms}`,
      `pair,sensor=park,${POSITIONS.park} pm25_a=22,pm25_b=${1500 + level},rh=60 ${time_ms}`,
    ]),
  );
  const values = "--value pm25_a --value pm25_b --value rh=RHUM:PERCENT";
  await run(cluster, `table declare pair --site sensor ${values} --latitude lat --longitude lon`);
  await cluster.overlay(
    "sql",
    `CREATE TABLE pair_calibrations AS SELECT NULL::text AS site_id, 'PM2.5' AS parameter,
      NULL::timestamptz AS from_utc, NULL::timestamptz AS to_utc, 'linear' AS model, 2::float8 AS intercept,
      0.5::float8 AS slope, -0.05::float8 AS humidity_slope`,
  );
  await run(cluster, "publish pair --names");
  await run(cluster, "alert add smoke --table pair --aqi 51 --every 1s");

  const corrected = (raw: number) => 2 + 0.5 * raw - 0.05 * 60;
  const truncated = (pm25: number) => Math.floor(pm25 * 10 + 1e-6) / 10;
  // From 9.1 to 35.4 µg/m³, the AQI rises from 51 to 100 (EPA-454/B-24-002).
  const aqiOf = (pm25: number) => Math.round(51 + (49 * (truncated(pm25) - 9.1)) / (35.4 - 9.1));
  // The lowest hour is half the highest, so each hour of the NowCast has half the weight of the next.
  const nowcast = truncated(sum([0, 1, 2], (hour) => corrected(LEVELS[hour]!) / 2 ** hour) / 1.75);
  const aqi = aqiOf(nowcast);

  const sql = "SELECT site_id, value, aqi, status FROM pair_current WHERE parameter = 'PM2.5' ORDER BY 1";
  expect(await cluster.overlay("sql", "--format", "csv", sql)).toContain(
    `park,,,channels disagree\nschool,${nowcast},${aqi},ok\n`,
  );
  await expect.poll(() => run(cluster, "alert list")).toMatch(new RegExp(`school: Moderate, US AQI ${aqi},`, "i"));
  expect(await run(cluster, "alert list")).not.toContain("park");
  await run(cluster, "alert remove smoke");

  await page.goto(`${cluster.url}/public/pair`);
  await expect(items(page, "Sensors")).toHaveText([
    new RegExp(`^school.*agoAQI ${aqi} · Moderate$`),
    /^park.*agoInconsistent readings$/,
  ]);
  await expect(region(page, "Map")).toContainText("Unusable");
  await expect(region(page, "Summary")).toContainText(
    "Based on only 1 sensor (1 more without a value). It is calibrated against a reference monitor.",
  );
  await button(page, /^school/).click();
  await expect(region(page, "school")).toContainText(`PM2.5 ${nowcast} µg/m³, calibrated`);

  await open("air?table=pair");
  await expect(select(page, "Parameter").getByRole("option")).toHaveText(["PM2.5", "RHUM"]);
  await expect(items(page, "Sites")).toHaveText([
    new RegExp(`^school${nowcast} µg/m³ · AQI ${aqi}\\d+ (s|min) ago$`),
    /^parkChannels disagree\d+ (s|min) ago$/,
  ]);
  await expect(region(page, "Map")).toContainText("Unusable");
  await button(page, /^park/).click();
  const park = region(page, "park");
  await expect(park.getByRole("list", { name: /^Key/ })).toContainText(
    /RawChannel AChannel B.*Channels disagree: \d hours/,
  );
  await expectAccessible(page);

  // Without its failed channel, the park has a value.
  await button(park, "Flag…").click();
  await park.getByLabel("From", { exact: true }).fill("");
  await park.getByLabel("Until just before").fill("");
  await select(page, "Channel").selectOption("pm25_b");
  await button(park, "Flag readings").click();
  await expect(park.getByRole("list", { name: "Flags" })).toContainText("only pm25_b");
  await expect(park.locator(".current")).toContainText(`${corrected(22)} µg/m³ · AQI ${aqiOf(corrected(22))}`);

  // A past hour is rated by itself.
  const hour_ms = (Math.floor(now_ms / HOUR_MS) - 1) * HOUR_MS;
  const ofHour = readings.filter(({ time_ms }) => time_ms >= hour_ms && time_ms < hour_ms + HOUR_MS);
  const mean = corrected(sum(ofHour, ({ level }) => level) / ofHour.length);
  await page.goto(`${cluster.url}/#/air?table=pair&site=school&time=${new Date(hour_ms).toISOString()}`);
  const school = region(page, "school");
  await expect(school.locator(".current")).toContainText(`${truncated(mean)} µg/m³ · AQI ${aqiOf(mean)}`);
  await expect(school.getByRole("list", { name: /^Key/ })).toContainText(/Corrected.*Calibration: linear/);

  // The edit comes first, because the open console reads a new publication at once, and the node caches that response.
  await run(cluster, "site pair park --status indoor");
  await run(cluster, "publish pair --names --index eu");
  // The newest hour, 20 µg/m³, is in the European band from 16 to 50.
  await page.goto(`${cluster.url}/public/pair`);
  await expect(items(page, "Sensors")).toHaveText([/^school.*agoEuropean AQI 3 · Moderate$/]);
  await open("air?table=pair");
  await expect(items(page, "Sites")).toHaveText([/^school20 µg\/m³ · European AQI 3/, /^park \(indoor\)/]);
  await page.goto(`${cluster.url}/#/alerts?add=aqi&table=pair`);
  await expect(select(page, "Index")).toHaveValue("eu");
  await expect(page.getByLabel("Lowest index that fires")).toHaveValue("4");

  await page.goto(`${cluster.url}/#/publish?table=pair`);
  await select(page, "Rules").selectOption("canada");
  await page.getByRole("button", { name: "Change", exact: true }).click();
  await page.goto(`${cluster.url}/#/air?table=pair`);
  await expect(items(page, "Sites").first()).toContainText("AQHI");
});

test("the public page gives advice, the nearest sensor and a sensor's week, on a phone and in a frame", async ({
  page,
  cluster,
  allowedErrors,
}) => {
  const line = await writeTown(cluster, "shared");
  await declareTown(cluster, "shared");
  const address = `${cluster.url}/public/shared`;
  const tile = await page.screenshot({ clip: { x: 0, y: 0, width: 8, height: 8 } });
  const home = `<link rel="icon" href="/home"><iframe src="${address}?embed" width="720" height="450">`;
  const host = createServer(({ url }, response) =>
    url === "/home" ? response.setHeader("content-type", "text/html").end(home) : response.end(tile),
  );
  await once(host.listen(0, "127.0.0.1").unref(), "listening");
  const origin = `http://127.0.0.1:${(host.address() as AddressInfo).port}`;
  await run(cluster, `publish shared --title <b>Town</b> --embed ${origin} --street-map ${origin}/{z}/{x}/{y}.png`);

  await page.goto(`${origin}/home`);
  const frame = page.frameLocator("iframe");
  await expect(frame.getByRole("heading", { name: "<b>Town</b>" })).toBeVisible();
  await expect(frame.locator("canvas.leaflet-tile-loaded").first()).toHaveAttribute("width", "8");

  const summary = region(page, "Summary");
  await page.setViewportSize({ width: 720, height: 450 });
  await page.goto(`${address}?embed`);
  await expect(summary).toContainText(/^AQI 28Air quality is good/);
  await expect.poll(() => hasColor(page, GREEN)).toBe(true);
  await expectAccessible(page);
  await page.setViewportSize({ width: 320, height: 300 });
  const link = page.getByRole("link", { name: "Open the full map" });
  await expect(link).toHaveAttribute("href", "/public/shared?lang=en");
  for (const part of [summary.getByText(/^Enjoy your usual/), link]) await expect(part).toBeInViewport({ ratio: 1 });
  await page.goto("about:blank");
  host.close();

  await run(cluster, "publish shared --no-street-map --no-embed");
  await cluster.overlay("publish", "shared", "--names", "--text", "Run by <i>volunteers</i>.\n\nAsk at the library.");
  const requested = new Set<string>();
  page.on("request", (request) => {
    const path = request.url().replace(cluster.url, "");
    requested.add(`${request.method()} ${path.replace(/^\/assets\/[\w.-]+$/, "assets")}`);
  });
  await page.setViewportSize({ width: 360, height: 740 });
  await page.goto(address);
  await expect(items(page, "Sensors")).toHaveText([
    "park5 min agoAQI 22 · Good",
    /^school\d+ s agoAQI 28 · Good$/,
    "farm30 h agoSilent",
  ]);
  await summary.getByText("Details").click();
  await expect(summary).toContainText("The higher of only 2 sensors (1 more without a value). No calibration");
  await expect(summary).toContainText("It is a good time to be active outdoors.");
  await expect(summary.getByRole("link")).toHaveAttribute("href", /^https:\/\/www\.airnow\.gov\//);
  const paragraphs = region(page, "About this network").getByRole("paragraph");
  await expect(paragraphs).toHaveText(["Run by <i>volunteers</i>.", "Ask at the library."]);
  const csv = await page.getByRole("link", { name: /CSV/ }).getAttribute("href");
  expect(await (await fetch(cluster.url + csv)).text()).toContain("school");
  await expect(page.getByText("Positions are rounded to 500 metres")).toBeVisible();
  await expect.poll(async () => [await hasColor(page, GREEN), await hasColor(page, RED)]).toEqual([true, false]);
  await expectAccessible(page);
  await cluster.writeLines(AGES_MS.map((age_ms) => line("farm", 100, age_ms)));
  // The node reuses the list for ten times as long as it took, and the page then needs two requests to get a new one.
  const refresh = { timeout: 60_000 };
  await expect.poll(() => hasColor(page, RED), refresh).toBe(true);
  await expect(summary).toContainText(
    /^AQI 28.*Worse near farm: UnhealthyNear there: Limit .*The median of only 3 sensors\./,
  );

  const nearest = region(page, "Nearest sensor");
  await button(nearest, "Find my nearest sensor").click();
  await expect(nearest).toContainText("This page may not use your position.");
  // The visitor is 0.2° south of the farm, which is 13.8 mi. Rounding moves the farm by at most 250 m north or south.
  await page.context().grantPermissions(["geolocation"]);
  await page.context().setGeolocation({ latitude: 38.33, longitude: -121.72 });
  await button(nearest, "Find my nearest sensor").click();
  await expect(nearest).toContainText("182 farm 14 mi away UnhealthyIt is too far away");
  // No request has a body or a query, which could hold the position or the nearest sensor.
  expect([...requested].sort()).toEqual([
    "GET /api/v1/map",
    "GET /api/v1/public/shared",
    "GET /public/shared",
    "GET assets",
  ]);

  await button(page, /^school/).press("Enter");
  await expect(page.getByRole("img", { name: /^Hourly means of PM2.5/ }).locator("rect")).toHaveCount(3);
  await page.getByText("Days as a table").first().click();
  await expect(page.getByRole("table", { name: "PM2.5 by day" })).toContainText("5 µg/m³5 µg/m³");
  await expectAccessible(page);
  expect(await page.evaluate(() => document.documentElement.scrollWidth)).toBe(360);

  await cluster.writeLines(
    AGES_MS.map((age_ms) => `shared,sensor=city,lat=34.05,lon=-118.24 pm25=4 ${Date.now() - age_ms}`),
  );
  await run(cluster, "site shared city --accept");
  await expect(summary).toContainText("Air quality is typically good", refresh);

  allowedErrors.push(/status of 404/);
  await run(cluster, "publish shared --remove");
  await expect(page.getByRole("alert")).toHaveText("This map is not published.");
  await expect(map(page)).toHaveCount(0);
});
