// Tests the Air page on small tables whose readings have a known AQI.

import type { Page } from "@playwright/test";
import { button, expect, pixels, region, runSql, select, seriousViolations, test } from "./fixtures";

const MARKUP = "<img src=x onerror=alert(1)><b>O'Hare</b>";
/** The colours of EPA-454/B-24-002. */
const [GREEN, ORANGE, RED, MAROON] = ["#00e400", "#ff7e00", "#e00000", "#7e0023"];

// Under the breakpoints of 2024, 9.0 µg/m³ of PM2.5 is an AQI of 50, 55.4 is 150, and 55.5 is 151.
test.beforeAll(({ cluster }) =>
  cluster.importCsv("smoke", [
    "time,station,lat,lon,pm25",
    "2024-09-10T05:00:00Z,Clean,44,-120,9.0",
    "2024-09-10T05:00:00Z,Border,46,-118,55.4",
    `2024-09-10T05:00:00Z,${MARKUP},45,-123,55.5`,
    "2024-09-10T08:00:00Z,Clean,44,-120,1",
    `2024-09-10T08:00:00Z,${MARKUP},45,-123,9.0`,
  ]),
);

const map = (page: Page) => page.getByRole("img", { name: /^Map of the sites/ });

/** Moves the mouse to the marker that has the given colour. */
async function pointAt(page: Page, color: string) {
  await expect.poll(async () => (await pixels(map(page), color)).length).toBeGreaterThan(20);
  const [pixel] = await pixels(map(page), color);
  await page.mouse.move(pixel!.x + 2, pixel!.y + 4);
}

test("colours sites by their AQI, and plays", async ({ page, open }) => {
  await open("air?table=smoke");
  for (const [color, text] of [
    [GREEN, "Cleanpm25 9 · AQI 50"],
    [ORANGE, "Borderpm25 55.4 · AQI 150"],
    [RED, `${MARKUP}pm25 55.5 · AQI 151`],
  ] as const) {
    await pointAt(page, color);
    await expect(page.getByRole("tooltip")).toHaveText(text);
  }

  const slider = page.getByRole("slider", { name: "Time" });
  await slider.press("ArrowRight");
  await expect(slider).toHaveAttribute("aria-valuetext", "2024-09-10 08:00");
  await expect.poll(() => pixels(map(page), RED)).toEqual([]);
  await expect(region(page, "Sites")).toContainText("BorderNo reading");
  await button(page, "Play").click();
  await expect.poll(() => pixels(map(page), RED), { intervals: [70] }).not.toEqual([]);
});

test("shows a site in the session time zone", async ({ page, open }) => {
  await open("air?table=smoke");
  await pointAt(page, RED);
  await page.mouse.down();
  await page.mouse.up();
  const site = region(page, MARKUP);
  const days = site.getByRole("table", { name: "Daily means" }).locator("td:not(:empty)");
  // The mean of 55.5 and 9.0 is 32.25, which is an AQI of 94.
  await expect(days).toHaveText(["94"]);

  // In Los Angeles, the readings are at 22:00 and at 01:00 on the next day.
  await button(page, "Options").click();
  await select(page, "Time zone").selectOption("America/Los_Angeles");
  await expect(page.getByRole("slider")).toHaveAttribute("aria-valuetext", "2024-09-09 22:00");
  await expect(days).toHaveText(["151", "50"]);
  const profile = site.getByRole("img", { name: /by hour of the day/ });
  await expect(profile.locator("canvas")).toBeVisible();
  // Each section has its own query, so the bar may still be drawn again or move.
  await expect(async () => {
    const tallest = (await pixels(profile.locator("canvas"), "#3560dd"))[0]!;
    await page.mouse.move(tallest.x + 2, tallest.y + 10);
    await expect(profile).toContainText(/22:00.*55\.5/, { timeout: 1000 });
  }).toPass({ timeout: 20_000 });
});

test("reads the columns that the user chooses, whatever their names", async ({ page, open, cluster }) => {
  await cluster.importCsv("odd", [
    'day,"y ""n""",select,kind,reading,aqi',
    "2024-01-01,51.5,-0.1,it's,7,301",
    "2024-01-01,48.9,2.4,other,7,20",
  ]);
  await open("air?table=odd");
  await expect(page.getByText("No coordinates for 1 site")).toBeVisible();
  await button(page, "Options").click();
  await select(page, "Latitude").selectOption('y "n"');
  await select(page, "Longitude").selectOption("select");
  await select(page, "Value column").selectOption("reading");
  await select(page, "AQI column").selectOption("aqi");
  await select(page, "Parameter column").selectOption("kind");
  await expect(region(page, "Sites").getByRole("listitem")).toHaveText(["51.5, -0.1it's 7 · AQI 301"]);
  await pointAt(page, MAROON);
});

test("maps a stored view that has no time", async ({ page, open, cluster }) => {
  await cluster.overlay(
    "sql",
    "CREATE VIEW peaks AS SELECT station, lat, lon, max(pm25) AS pm25 FROM smoke GROUP BY ALL",
  );
  await open("air?table=peaks");
  await expect(region(page, "Sites").getByRole("listitem")).toHaveText([/AQI 151/, /AQI 150/, /Clean.*AQI 50/]);
  await expect(page.getByRole("slider")).toHaveCount(0);
  await cluster.overlay("sql", "DROP VIEW peaks");
});

test("does not combine readings in different units", async ({ page, open, cluster }) => {
  await cluster.importCsv("units", [
    "time,lat,lon,name,parameter,unit,value",
    "2024-01-01T00:00:00Z,10,20,Billion,o3,ppb,90",
    "2024-01-01T00:00:00Z,11,21,Million,o3,ppm,0.09",
  ]);
  await open("air?table=units");
  const sites = region(page, "Sites").getByRole("listitem");
  await expect(sites).toHaveText(["Billion90 ppb · AQI 161"]);
  await select(page, "Parameter").selectOption("o3 (ppm)");
  await expect(sites).toHaveText(["Million0.09 ppm"]);
});

test("a chart's tooltip shows a site name with markup as text", async ({ page, open }) => {
  await open("sql");
  await runSql(page, "SELECT station, max(pm25), station AS series FROM smoke WHERE lat = 45 GROUP BY station");
  await button(page, "Chart").click();
  await select(page, "Series").selectOption("series");
  const chart = page.getByRole("img", { name: /^A bar chart/ });
  await chart.locator("canvas").hover();
  await expect(chart).toContainText(MARKUP + MARKUP);
  await expect(chart.locator("img, b")).toHaveCount(0);
});

test("shows the local standard days of an air-quality table", async ({ page, open, cluster }) => {
  // These hours end from 01:00 Pacific Standard Time, so 24 are on one day and the last is on the next.
  const rows = Array.from({ length: 25 }, (_, hour) => {
    const end = new Date(Date.UTC(2024, 8, 10, 9 + hour)).toISOString();
    return `1,Riverside,pm25,${hour < 24 ? 9.08 + (hour % 2) / 100 : 55.5},µg/m³,${end},45,-123,true`;
  });
  await cluster.importCsv("openaq", [
    "location_id,location_name,parameter,value,unit,datetimeUtc,latitude,longitude,isMonitor",
    ...rows,
  ]);
  await open("air?table=openaq");
  await region(page, "Sites")
    .getByRole("button", { name: /Riverside/ })
    .click();
  const site = region(page, "Riverside");
  await expect(site.getByRole("table", { name: "Daily means" }).locator("td:not(:empty)")).toHaveText(["50", "151*"]);
  await expect(site).toContainText("standard time of America/Los_Angeles");

  // 07:00 UTC on 11 September is 23:00 on the day before in standard time, although clocks there show midnight.
  const outlined = site.locator("[aria-current=date]");
  await page.goto(`${page.url()}&time=2024-09-11T07:00Z`);
  await expect(page.getByRole("slider")).toHaveAttribute("aria-valuetext", "2024-09-11 00:00");
  await expect(page.locator(".player time")).toHaveText("2024-09-11 00:00 PDT");
  await expect(outlined).toHaveText("50");
  await page.getByRole("slider").press("ArrowRight");
  await expect(outlined).toHaveText("151*");
});

test("does not average the variants of a preset", async ({ page, open, cluster }) => {
  // Sensor 2 has only the variant cf_1.
  await cluster.importCsv("purple", [
    "time_stamp,sensor_index,latitude,longitude,pm2.5_atm,pm2.5_cf_1",
    "1725948000,1,45,-123,10,100",
    "1725948000,2,46,-122,,7",
    "1725951600,1,45,-123,20,30",
  ]);
  await open("air?table=purple&step=minute&time=2024-09-10T07:00Z");
  const sites = region(page, "Sites").getByRole("listitem");
  await expect(sites).toHaveText(["120 µg/m³", "2No reading"]);
  // The curve rises from half its height.
  await expect(page.locator(".slider path")).toHaveAttribute("d", "M0,1 0,0.5 1,0 1,1Z");
  await page.getByRole("slider").press("Home");
  await expect(sites).toHaveText(["110 µg/m³", "27 µg/m³"]);
});

test("draws AirNow's published mean beside its hours", async ({ page, open }) => {
  await open("air?table=observations");
  await region(page, "Sites").getByRole("listitem").first().click();
  const key = page.getByRole("list", { name: /^Key/ }).getByRole("listitem");
  await expect(key).toHaveText(["Published mean", "Checked hours"]);
});

test("a table without coordinates has its sites and charts, and a day or month is its mean", async ({
  page,
  open,
  cluster,
}) => {
  // The kerb has 93 ppb in one hour of each day and 21 in the others, which is a mean of 24.
  const rows = Array.from({ length: 48 }, (_, hour) => new Date(Date.UTC(2024, 10, 1, hour)).toISOString()).flatMap(
    (time, hour) => [`${time},kerb,${hour % 24 === 8 ? 93 : 21}`, `${time},park,${4 + 2 * (hour % 2)}`],
  );
  await cluster.importCsv("gas", ["time,site,no2", ...rows]);
  await page.addInitScript(() => localStorage.setItem("overlay.time_zone", '"UTC"'));
  await open("air?table=gas&step=month");
  const sites = region(page, "Sites").getByRole("listitem");
  const days = page.getByRole("table", { name: "Daily means" }).locator("td:not(:empty)");
  await expect(sites).toHaveText(["kerbno2 24", "parkno2 5"]);
  await expect(days).toHaveText(["24", "24"]);
  await expect(map(page)).toHaveCount(0);

  await cluster.overlay(..."table declare gas --site site --value no2=NO2:PPB --checked --duration 1h".split(" "));
  await page.reload();
  await expect(sites).toHaveText(["kerb24 ppb", "park5 ppb"]);
  await expect(page.getByText("Monthly mean")).toBeVisible();
  await button(page, /^park/).click();
  const park = region(page, "park");
  await expect(days).toHaveText(["5", "5"]);
  await expect(park.getByRole("img")).toHaveCount(2);
  await expect(park.getByRole("link", { name: "Sensor page" })).toHaveAttribute(
    "href",
    "#/sensors?table=gas&site=park",
  );
  expect(await seriousViolations(page)).toEqual([]);

  // From 54 to 100 ppb, the AQI of an hour rises from 51 to 100 (EPA-454/B-24-002).
  await select(page, "Step").selectOption("day");
  await expect(sites.first()).toHaveText("kerb24 ppb · AQI 93");
  await expect(page.getByText("Daily mean; AQI of the max 1-hour mean")).toBeVisible();

  // The US rates an hour of a gas by mass, but not its day.
  await cluster.overlay(..."table declare gas --site site --value no2=NO2:UG/M3 --checked --duration 1h".split(" "));
  await page.reload();
  await expect(sites).toHaveText(["kerb24 µg/m³", "park5 µg/m³"]);
  await expect(page.getByRole("list", { name: "NO2 (µg/m³)" })).toBeVisible();
  await select(page, "Step").selectOption("hour");
  await expect(sites.first()).toContainText("AQI");
  await expect(days).toHaveText(["5", "5"]);
});

test("a table whose coordinates are all missing can be shown without them", async ({ page, open, cluster }) => {
  await cluster.importCsv("blank", ["time,site,lat,lon,no2", "2024-11-01T00:00Z,kerb,,,21"]);
  await open("air?table=blank");
  await button(page, "Ignore the coordinates").click();
  await expect(region(page, "Sites").getByRole("listitem")).toHaveText(["kerbno2 21"]);
});
