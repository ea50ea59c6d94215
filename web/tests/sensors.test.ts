// Tests the list of sensors and their pages against the views of a node.

import type { Page, Route } from "@playwright/test";
import { Cluster } from "./cluster";
import {
  button,
  columnsOf,
  expect,
  pixels,
  region,
  runSql,
  select,
  seriousViolations,
  svgTexts,
  test as base,
} from "./fixtures";

const HOUR_MS = 3_600_000;
const HOURS = 96;
/** The last reading is a few minutes old, so that no sensor is silent while the tests run. */
const LAST_MS = Date.now() - 60_000;
/** This ID must be quoted in SQL. */
const PARK = "o'park";

/** The hours of the sensor in the park and the monitor beside it, the latest first. */
const PAIRS = Array.from({ length: HOURS }, (_, age) => {
  const reference = 5 + ((age * 7) % 23);
  return { ms: LAST_MS - age * HOUR_MS, reference, raw: 3 + 1.6 * reference + ((age * 3) % 5) };
});

const TIME_ZONE = "America/Los_Angeles";
const atSites = (ms: number) => new Date(ms).toLocaleString("sv", { timeZone: TIME_ZONE });

const run = (cluster: Cluster, command: string) => cluster.overlay(...command.split(" "));
const query = (cluster: Cluster, sql: string) => cluster.overlay("sql", "-q", "--format", "csv", sql);

/**
 * Writes three sensors, of which the farm has been silent for 30 hours, and two monitors in another table.
 * The far monitor has only every second hour.
 */
async function writeTown(cluster: Cluster) {
  await cluster.writeLines(
    PAIRS.flatMap(({ ms, raw, reference }, age) => [
      `town,sensor=${PARK},lat=38.56,lon=-121.73 pm25=${raw} ${ms}`,
      `town,sensor=school,lat=38.55,lon=-121.76 pm25=${raw + 1} ${ms}`,
      ...(age >= 30 ? [`town,sensor=farm,lat=38.53,lon=-121.72 pm25=${raw} ${ms}`] : []),
      `agency,sensor=near,lat=38.561,lon=-121.73 pm25=${reference} ${ms}`,
      ...(age % 2 === 0 ? [`agency,sensor=far,lat=38.58,lon=-121.73 pm25=${reference + 60} ${ms}`] : []),
    ]),
  );
  const columns = "--site sensor --value pm25 --latitude lat --longitude lon --interval 1h";
  await run(cluster, `table declare town ${columns}`);
  await run(cluster, `table declare agency ${columns} --checked`);
}

const test = base.extend({
  cluster: [
    ({}, use) =>
      Cluster.runSingleNode(async (cluster) => {
        await writeTown(cluster);
        await use(cluster);
      }),
    { scope: "worker" },
  ],
});

async function expectAccessibleOnPhone(page: Page) {
  for (const colorScheme of ["dark", "light"] as const) {
    await page.emulateMedia({ colorScheme });
    await expect(page.locator("html")).toHaveCSS("color-scheme", colorScheme);
    expect(await seriousViolations(page), colorScheme).toEqual([]);
  }
  await page.setViewportSize({ width: 360, height: 740 });
  await expect.poll(() => page.evaluate(() => document.documentElement.scrollWidth)).toBe(360);
  await page.setViewportSize({ width: 1280, height: 720 });
}

test("the list names a silent sensor, whose page leads to the map", async ({ page, open }) => {
  await open("sensors?table=agency");
  await expect(page.getByText("No problem was found")).toBeVisible();

  await select(page, "Table").selectOption("town");
  const farm = region(page, "Sensors").getByRole("link", { name: /^farm.*Silent/ });
  await expect(farm).toContainText("30 h ago");
  await expectAccessibleOnPhone(page);
  await farm.click();
  await expect(page).toHaveURL(/#\/sensors\?table=town&site=farm$/);
  await expect(page.getByText("No reading has arrived for 30 hours")).toBeVisible();
  // Its neighbours are the park, which read the same, and the school, which read 1 more.
  const { raw } = PAIRS[30]!;
  const [own, theirs] = [raw, raw + 0.5].map((value) => Number(value.toPrecision(3)));
  await expect(region(page, "Readings")).toContainText(`${own} µg/m³Neighbours ${theirs} `);
  await expectAccessibleOnPhone(page);
  await page.getByRole("link", { name: "Show on the map" }).click();
  await expect(region(page, "farm")).toBeVisible();

  await open("sensors?table=town");
  await page.getByRole("link", { name: "Add an alert" }).click();
  await expect(select(page, "Table")).toHaveValue("town");
  await expect(select(page, "Fire when")).toHaveValue("health");
  await page.getByLabel("Name").fill("distrust");
  await button(page, "Add").click();
  await expect(region(page, "Alert distrust").getByRole("cell", { name: /^farm: silent since/ })).toBeVisible();
});

test("a correction covers earlier readings of a site, and a move does not", async ({ page, open, cluster }) => {
  await open("sensors?table=town&tab=sites", { session: false });
  const sites = region(page, "Sensors").getByRole("listitem").locator("strong");
  await expect(sites).toHaveText(["farm", PARK, "school"]);
  await sites.last().click();
  await expect(region(page, "Place and privacy")).toBeVisible();
  await expect(page.getByRole("main").getByRole("button")).toHaveCount(0);

  await open("sensors?table=town");
  await page.getByRole("searchbox", { name: "Find a sensor" }).fill("SCH");
  await expect(sites).toHaveText(["school"]);
  await sites.click();
  await button(page, "Edit").click();
  await page.getByRole("dialog").getByLabel("Name").fill("St Mary's");
  await button(page, "Save").click();
  await expect(page.getByRole("heading", { name: "St Mary's (school)" })).toBeVisible();

  await button(page, "Edit").click();
  await page.getByLabel("Latitude").fill("38.5");
  await select(page, "Status").selectOption("indoor");
  await button(page, "Move or change at a date").click();
  await page.getByLabel(`From, in ${TIME_ZONE}`).fill(
    atSites(LAST_MS - 24 * HOUR_MS)
      .replace(" ", "T")
      .slice(0, 16),
  );
  await expectAccessibleOnPhone(page);
  await button(page, "Save").click();
  await expect(region(page, "Place and privacy")).toContainText(/IndoorPosition38\.5°, -121\.76°/);
  await expectAccessibleOnPhone(page);

  const places = `SELECT DISTINCT site_name, latitude, site_status FROM town_checked
    WHERE site_id = 'school' ORDER BY latitude DESC`;
  expect(await query(cluster, places)).toContain("site_status\nSt Mary's,38.55,outdoor\nSt Mary's,38.5,indoor\n");
});

test("a calibration fits the nearest monitor, and stores the line", async ({ page, open, cluster }) => {
  const mean = (term: (pair: (typeof PAIRS)[number]) => number) => PAIRS.reduce((sum, it) => sum + term(it), 0) / HOURS;
  const x = mean(({ raw }) => raw);
  const y = mean(({ reference }) => reference);
  const covariance = mean(({ raw, reference }) => (raw - x) * (reference - y));
  const slope = covariance / mean(({ raw }) => (raw - x) ** 2);
  const intercept = y - slope * x;
  const r2 = (slope * covariance) / mean(({ reference }) => (reference - y) ** 2);
  const figures = (intercept: number, slope: number) => {
    const rmse = Math.sqrt(mean(({ raw, reference }) => (intercept + slope * raw - reference) ** 2));
    return [HOURS, r2, rmse].map((figure) => String(Number(figure.toPrecision(3))));
  };
  const cells = (name: string) => page.getByRole("row", { name: new RegExp(`^${name} `) }).getByRole("cell");

  await open(`sensors?table=town&tab=calibration&site=${PARK}`);
  await expect(select(page, "Reference")).toHaveValue("near");
  // A degree of latitude is 111 km.
  await expect(select(page, "Reference").getByRole("option")).toHaveText(["near, 0.1 km", "far, 2.2 km"]);
  await expect(cells("Raw")).toHaveText(figures(0, 1));
  await expect(cells("Least squares")).toHaveText(figures(intercept, slope));
  await expect(cells("Corrected")).toHaveText(["0", "–", "–"]);

  const lastDay = atSites(LAST_MS - 48 * HOUR_MS).slice(0, 10);
  const earlier = PAIRS.filter(({ ms }) => atSites(ms).slice(0, 10) <= lastDay);
  await page.getByLabel("Last day").fill(lastDay);
  await expect(cells("Raw").first()).toHaveText(String(earlier.length));
  await page.getByLabel("Last day").fill("");

  await button(page, "Test and apply").click();
  await expect(page.getByRole("dialog")).toContainText(`In a test of ${HOURS / 2} hours`);
  await button(page, "Apply").click();
  await expect(page.getByText("The calibration applies from")).toBeVisible();
  const stored = await query(
    cluster,
    `SELECT max(slope), power(corr(own.value, near.value), 2), sqrt(avg(power(own.value - near.value, 2)))
    FROM town_checked AS own JOIN agency_checked AS near USING (utc) CROSS JOIN town_calibrations
    WHERE own.calibration IS NOT NULL AND near.site_id = 'near'`,
  );
  const row = stored.split("\n")[1]!.split(",");
  const [testedSlope, ...agreement] = row.map((cell) => String(Number(Number(cell).toPrecision(3))));
  await expect(region(page, "Stored calibrations")).toContainText(`+ ${testedSlope} × raw`);
  await expect(region(page, "Stored calibrations")).toContainText("Has a 90% interval");
  await expect(cells("Corrected")).toHaveText([String(HOURS), ...agreement]);
  await expect(page.getByRole("img", { name: /^Scatter chart/ }).locator("canvas")).toBeVisible();
  await expectAccessibleOnPhone(page);
});

test("a reference with every second hour is drawn", async ({ page, open }) => {
  await open("sensors?table=town&tab=calibration&site=farm&reference_table=agency&reference=far");
  const canvas = page.getByRole("img", { name: /values over time$/ }).locator("canvas");
  const box = (await canvas.boundingBox())!;
  const color = await page.evaluate(() => getComputedStyle(document.documentElement).getPropertyValue("--text"));
  // The legend has the same colour. The farm shares 33 hours with the monitor.
  await expect.poll(async () => columnsOf((await pixels(canvas, color)).filter(({ y }) => y > box.y + 24))).toBe(33);
});

test("an archive is not called sound", async ({ page, open, cluster }) => {
  await cluster.importCsv("old", ["time,pm25", "2024-06-01T00:00Z,4"]);
  await run(cluster, "table declare old --value pm25");
  await open("sensors?table=old");
  await expect(region(page, "Sensors")).toContainText(/Not examined: no reading is recent.*oldNot examined/);
});

test("times are in the time zone of the sites, and say so", async ({ page, open }) => {
  await open(`sensors?table=town&site=${PARK}`);
  await expect(region(page, "History")).toContainText(new RegExp(`${atSites(PAIRS.at(-1)!.ms)} P[SD]T`));
  await page.getByRole("link", { name: "Engine" }).click();
  await page.getByRole("link", { name: "Queries" }).click();
  await expect(page.locator("time").first()).toHaveText(/^\d\d:\d\d:\d\d P[SD]T$/);

  await page.getByRole("link", { name: "SQL" }).click();
  await runSql(page, "SELECT TIMESTAMPTZ '2020-12-30 06:49Z' AS utc, 1 AS n");
  await expect(page.getByRole("cell").first()).toHaveText("2020-12-29 22:49:00-08:00");
  await button(page, "Chart").click();
  expect(await svgTexts(page)).toContain(`utc (2020, ${TIME_ZONE})`);

  await select(page, "Time zone").selectOption("UTC");
  await page.getByRole("link", { name: "Queries" }).click();
  await expect(page.locator("time").first()).toHaveText(/ UTC$/);
});

test("a statement waits for the time zone of the sites, and a link does not save its own", async ({
  page,
  cluster,
}) => {
  const held = new Promise<Route>((resolve) => page.route("**/api/v1/time-zone/*", resolve, { times: 1 }));
  const statement = "SELECT TIMESTAMPTZ '2020-12-30 06:49Z' AS utc";
  await page.goto(`${cluster.url}/#/sql`);
  const lookup = await held;
  await runSql(page, statement);
  await expect(page.getByText("Finding the time zone of the sites")).toBeVisible();
  await button(page, "Cancel").click();
  await button(page, "Run").click();
  await lookup.continue();
  await expect(page.getByRole("cell")).toHaveText(["2020-12-29 22:49:00-08:00"]);
  await expect(region(page, "Result")).toContainText(TIME_ZONE);

  await page.goto(`${cluster.url}/#/sql?${new URLSearchParams({ q: statement, tz: "UTC" })}`);
  await expect(select(page, "Time zone")).toHaveValue("UTC");
  await button(page, "Run").click();
  await expect(page.getByRole("cell")).toHaveText(["2020-12-30 06:49:00Z"]);
  await page.getByRole("link", { name: "Settings" }).click();
  await page.reload();
  await expect(select(page, "Time zone")).toHaveValue("");
});
