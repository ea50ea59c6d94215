// Tests a single node as an analyst uses it: the first page, importing, the Tables page, charts and sharing.

import type { Locator, Page, Route } from "@playwright/test";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { Cluster } from "./cluster";
import {
  button,
  columnsOf,
  download,
  expect,
  pixels,
  region,
  runSql,
  select,
  seriousViolations,
  svgTexts,
  test as base,
} from "./fixtures";

const test = base.extend({ cluster: [({}, use) => Cluster.runSingleNode(use), { scope: "worker" }] });

const UK_AIR = `Hourly measurement data supplied by UK-air on 13/02/2025
All Data GMT hour ending
Status: V=Verified P=Provisionaly Verified N=Not Verified S=Suspect
Site Name,,"Example Road",
Date,Time,"Nitrogen dioxide",Status
2024-01-01,23:00:00,3.7,V ugm-3
2024-01-01,24:00:00,No data,

End
`;

function chooseFile(page: Page, name: string, content: string): Promise<void> {
  return page.locator("input[type=file]").setInputFiles({ name, mimeType: "text/csv", buffer: Buffer.from(content) });
}

function cells(scope: Page | Locator, row: RegExp): Locator {
  return scope.getByRole("row", { name: row }).getByRole("cell");
}

const [BLUE, ORANGE] = ["#3560dd", "#c9560b"];

/** Runs a statement, and returns the canvas of its chart. */
async function chartOf(page: Page, statement: string): Promise<Locator> {
  await runSql(page, statement);
  await button(page, "Chart").click();
  return page.locator(".result-chart canvas");
}

/** Returns the pixels of a colour below the legend. */
async function marks(canvas: Locator, color: string) {
  const { y: top } = (await canvas.boundingBox())!;
  return (await pixels(canvas, color)).filter(({ y }) => y > top + 30);
}

test("a single node opens on its data, without the pages about clusters", async ({ page, open, cluster }) => {
  await open("");
  await expect(page).toHaveURL(/#\/tables$/);
  await expect(page.getByText("No tables yet")).toBeVisible();
  const links = page.getByRole("navigation", { name: "Engine" }).getByRole("link");
  await expect(links).toHaveText(["Tables", "SQL", "Queries", "Writes"]);

  await cluster.importCsv("park", ["time,north,east,pm25", "2024-06-01T00:00Z,51.5,-0.1,4"]);
  await open("");
  await expect(page).toHaveURL(/#\/tables$/);
  await cluster.overlay("table", "declare", "park", "--value", "pm25");
  await page.getByRole("link", { name: "park_hourly" }).click();
  await expect(cells(region(page, "park_hourly"), /PM2.5/)).toContainText(["4", "UG/M3"]);

  await open("");
  await expect(page).toHaveURL(/#\/air\?table=park/);
});

test("choosing the first page does not override the user's own choice", async ({ page, cluster }) => {
  const request = new Promise<Route>((resolve) => void page.route("**/api/v1/tables", resolve, { times: 1 }));
  await page.goto(`${cluster.url}/#session=${cluster.token}`);
  const held = await request;
  // After a click on a link, the address changes at once, and the event follows later.
  await page.evaluate(() => history.pushState(null, "", "#/sql"));
  await held.fulfill({ json: [] });
  await expect(page.getByRole("heading", { level: 1 })).toHaveText("SQL");
  await expect(page).toHaveURL(/#\/sql$/);
});

test("a publisher's file gives the same table as on the command line", async ({ page, open, cluster }) => {
  await open("tables");
  await chooseFile(page, "by_console.csv", UK_AIR);
  await expect(cells(page.getByRole("dialog"), /3\.7/)).toContainText(["Example Road", "NO2", "22:00:00", "3.7"]);
  await button(page, "Import").click();
  await expect(page.getByRole("link", { name: "by_console_daily" })).toBeVisible();

  await cluster.write("by_command.csv", UK_AIR);
  await cluster.overlay("import", "by_command.csv");
  const rows = (table: string) => cluster.overlay("sql", "-q", `SELECT * FROM ${table} ORDER BY utc`);
  expect(await rows("by_console")).toBe(await rows("by_command"));
});

test("the import dialog has fields for what it advises", async ({ page, open, cluster }) => {
  await open("tables");
  const dialog = page.getByRole("dialog");
  const values = ["1.5", "2.5", "off", "3.5", "4.5", "5.5"];
  await chooseFile(
    page,
    "gauge.csv",
    `time,level\n,cm\n${values.map((value, hour) => `2024-03-01 0${hour}:00,${value}\n`).join("")}`,
  );
  await expect(select(page, "Type of level")).toHaveValue("VARCHAR");
  await expect(dialog.getByLabel("--unit-lines")).toBeVisible();
  await expect(dialog.getByLabel("--delimiter")).toBeHidden();
  expect(await seriousViolations(page)).toEqual([]);

  await button(dialog, "Apply").click();
  await expect(dialog.getByLabel("--null")).toHaveValue("level=off");
  await expect(dialog).toContainText("Range of level: 1.5 to 5.5");
  await expect(dialog).toContainText('Skipped units of gauge.csv: ",cm"');
  await expect(select(page, "Type of level")).toHaveValue("DOUBLE");
  await dialog.getByLabel("--null").fill("off; 5.5");
  await dialog.getByLabel("Time zone").fill("Asia/Tokyo");
  await button(dialog, "More options").click();
  await expect(dialog.getByLabel("--delimiter")).toBeVisible();
  await expect(cells(dialog, /17:00/)).toHaveText([/^2024-02-29T17:00:00/, "NULL"]);
  await button(page, "Import").click();
  await expect(region(page, "gauge")).toContainText("6 rows");
  expect(await cluster.overlay("sql", "-q", "SELECT sum(level) AS total FROM gauge")).toBe("total\n12.0\n");

  await chooseFile(page, "gauge.csv", "time,level\n2024-03-01 00:00,1.5\n");
  await expect(dialog).toContainText("will be added a second time");
});

test("Tables shows rows, statistics and history, and undoes a change and a removal", async ({
  page,
  open,
  cluster,
}) => {
  // The lowest value is not among the latest thousand rows.
  const lines = Array.from({ length: 1200 }, (_, n) => `${new Date(n * 60_000).toISOString()},${n % 4 === 3 ? "" : n}`);
  await cluster.importCsv("depths", ["time,depth", ...lines]);
  // Otherwise the time zone is that of the sites which earlier tests have imported.
  await page.addInitScript(() => localStorage.setItem("overlay.time_zone", '"UTC"'));
  await open("tables?table=depths");
  const panel = region(page, "depths");
  await expect(cells(panel, /^1 /)).toHaveText([/19:59:00/, "NULL"]);
  await button(panel, "depth").click();
  await expect(cells(panel, /^1 /)).toHaveText([/00:00:00/, "0"]);
  await button(panel, "Columns").click();
  await expect(cells(panel, /^depth /)).toHaveText(["bigint", "field", "0", "1198", "599", /\d/, /\d/, "25%"]);
  expect(await seriousViolations(page)).toEqual([]);

  await cluster.overlay("sql", "DELETE FROM depths WHERE depth < 3");
  await cluster.overlay("sql", "INSERT INTO depths VALUES ('1970-01-02 00:00Z', 5000)");
  await button(panel, "History").click();
  await button(panel.getByRole("row", { name: /delete/ }), "Undo").click();
  await expect(page.getByRole("dialog")).toContainText("deleted 3 rows");
  expect(await seriousViolations(page)).toEqual([]);
  await button(page.getByRole("dialog"), "Undo").click();
  await expect(panel.getByRole("row", { name: /delete/ })).toContainText("Undone by 4");
  const total = () => cluster.overlay("sql", "-q", "SELECT count(*) AS n FROM depths");
  expect(await total()).toBe("n\n1201\n");

  await button(panel, "Remove").click();
  await button(page.getByRole("dialog"), "Remove").click();
  await expect(page.getByRole("link", { name: "depths Removed" })).toBeVisible();
  await expect(total()).rejects.toThrow(/does not exist/);
  await button(panel.getByRole("row", { name: /drop/ }), "Undo").click();
  await button(page.getByRole("dialog"), "Undo").click();
  await expect(page.getByRole("link", { name: "depths 1,201 rows" })).toBeVisible();

  await page.evaluate(() => localStorage.clear());
  await page.reload();
  await button(panel, "History").click();
  await expect(button(panel, "Remove")).toBeDisabled();
  await expect(button(panel, "Undo").first()).toBeDisabled();
});

test("the size of a table includes the readings that have just arrived", async ({ page, open, cluster }) => {
  await open("tables?table=live");
  const headers = { "overlay-session": cluster.token, "x-requested-with": "overlay" };
  await fetch(`${cluster.url}/write`, { method: "POST", headers, body: "live,sensor=a pm25=1\nlive,sensor=b pm25=2" });
  await expect(page.getByRole("link", { name: "live 2 rows" })).toBeVisible();
});

test("the grid sorts exactly, with NULLs last", async ({ page, open }) => {
  await open("sql");
  await runSql(
    page,
    "SELECT * FROM (VALUES (1, 9007199254740993), (2, NULL), (3, 9007199254740992), (4, 95)) t (id, n) ORDER BY id",
  );
  const ids = page.locator("tbody td:nth-of-type(1)");
  for (const order of ["4312", "1342", "1234"]) {
    await button(page, "n").click();
    await expect(ids).toHaveText([...order]);
  }
});

test("a chart has several Y columns, is exported, and survives in a link", async ({ page, open }) => {
  await open("sql");
  await runSql(
    page,
    `SELECT DATE '2024-01-01' + n::int AS day, n AS "a, <b> & c", 9 - n AS monitor, 3 AS other FROM generate_series(1, 5) n`,
  );
  await button(page, "Chart").click();
  await expect(page.getByRole("img", { name: "A line chart of a, <b> & c, monitor, other by day" })).toBeVisible();
  await page.getByRole("checkbox", { name: "other" }).uncheck();
  await button(page, "Bar").click();
  const chart = page.getByRole("img", { name: "A bar chart of a, <b> & c, monitor by day" });
  // The bars of the two columns sum to 15 and 30.
  await expect(async () => {
    const [first, second] = await Promise.all([BLUE, ORANGE].map((color) => pixels(chart.locator("canvas"), color)));
    expect(first!.length / second!.length).toBeCloseTo(0.5, 1);
  }).toPass({ timeout: 10_000 });
  expect(await seriousViolations(page)).toEqual([]);

  expect(await svgTexts(page)).toEqual(expect.arrayContaining(["a, <b> & c", "monitor", "day (2024)"]));
  const orangePixels = await page.evaluate(
    async (base64) => {
      const image = await createImageBitmap(new Blob([Uint8Array.from(atob(base64), (byte) => byte.charCodeAt(0))]));
      const context = new OffscreenCanvas(image.width, image.height).getContext("2d")!;
      context.drawImage(image, 0, 0);
      const colors = new Uint32Array(context.getImageData(0, 0, image.width, image.height).data.buffer);
      return colors.filter((color) => color === 0xff0b56c9).length;
    },
    (await download(page, "PNG")).toString("base64"),
  );
  expect(orangePixels).toBeGreaterThan(100_000);

  await button(page, "Share").click();
  await expect(page.getByText("It opens only on this computer")).toBeVisible();
  const link = page.url();
  await page.goto("about:blank");
  await page.goto(link);
  await button(page, "Run").click();
  await expect(chart).toBeVisible();

  await runSql(page, "SELECT n % 2 AS x, 's' || n AS sensor, n AS y FROM generate_series(1, 30) n");
  await expect(page.getByText("Only the first 24 of 30 series are drawn.")).toBeVisible();
});

test("a query is saved as a view, and replaced", async ({ page, open, cluster, allowedErrors }) => {
  allowedErrors.push(/status of 400/);
  await open("sql");
  const dialog = page.getByRole("dialog");
  async function save(statement: string, action: string) {
    await page.getByRole("textbox", { name: "SQL statement" }).fill(statement);
    await button(page, "Save as view").click();
    await dialog.getByLabel("Name").fill("answer");
    await button(dialog, action).click();
  }
  await save("SELECT missing", "Save");
  await expect(dialog.getByRole("alert")).toContainText("missing");
  await button(dialog, "Cancel").click();
  await save("SELECT 41 AS n;", "Save");
  await expect(button(page, "answer")).toBeVisible();
  await save("-- corrected\nSELECT 42 AS n", "Replace");
  await expect(dialog).toBeHidden();
  expect(await cluster.overlay("sql", "-q", "SELECT * FROM answer")).toBe("n\n42\n");

  await page.getByRole("link", { name: "Tables" }).click();
  await page.getByRole("link", { name: "answer Saved view" }).click();
  await expect(region(page, "answer").getByRole("cell")).toHaveText(["42"]);
  await page.getByRole("link", { name: "Edit" }).click();
  await expect(page.getByRole("textbox")).toContainText("SELECT 42 AS n");
});

test("a result is downloaded as an Excel workbook", async ({ page, open, cluster }) => {
  await open("sql");
  await runSql(page, "SELECT 42 AS n");
  await select(page, "Format").selectOption("Excel");
  const workbook = await download(page, "Download");
  await cluster.overlay("sql", "SELECT 42 AS n", "-o", "expected.xlsx");
  expect(workbook).toEqual(await readFile(join(cluster.directory, "expected.xlsx")));
});

test("chart: a series with gaps is drawn", async ({ page, open }) => {
  await open("sql");
  const canvas = await chartOf(
    page,
    `SELECT TIMESTAMP '2024-01-01' + n * INTERVAL '1 hour' AS hour, n % 5 AS sensor,
      CASE WHEN n % 2 = 0 THEN 9 END AS monitor FROM generate_series(1, 120) n`,
  );
  await expect.poll(async () => columnsOf(await marks(canvas, ORANGE))).toBe(60);

  // Between gaps, two neighbours are less than a pixel apart.
  await chartOf(
    page,
    `SELECT TIMESTAMP '2024-01-01' + n * INTERVAL '1 hour' AS hour, 1 AS sensor,
      CASE WHEN n % 1000 IN (500, 501) THEN 9 END AS monitor FROM generate_series(1, 9000) n ORDER BY n % 7`,
  );
  await expect.poll(async () => columnsOf(await marks(canvas, ORANGE))).toBe(9);
});

test("chart: rows with the same X are told apart or combined", async ({ page, open }) => {
  await open("sql");
  // Monday has 10, 20 and 90, and Tuesday 80 three times.
  const canvas = await chartOf(
    page,
    `SELECT * FROM (VALUES ('Mon', 0, 10.0), ('Mon', 1, 20.0), ('Mon', 2, 90.0), ('Tue', 0, 80.0), ('Tue', 1, 80.0),
      ('Tue', 2, 80.0)) t (weekday, hour, pm25)`,
  );
  await expect.soft(page.getByRole("img", { name: "A line chart of pm25 by hour" })).toBeVisible();
  await expect.soft(select(page, "Series")).toHaveValue("weekday");

  await button(page, "Bar").click();
  await select(page, "X").selectOption("weekday");
  await select(page, "Series").selectOption("");
  await page.getByRole("checkbox", { name: "hour" }).uncheck();
  async function mondayToTuesday() {
    const box = (await canvas.boundingBox())!;
    const bars = await pixels(canvas, BLUE);
    const left = bars.filter(({ x }) => x < box.x + box.width / 2).length;
    return left / (bars.length - left);
  }
  await expect.poll(mondayToTuesday).toBeCloseTo(40 / 80, 1);
  const note = "Values of weekday repeat, so each bar is the mean of up to 3 rows.";
  await expect(page.getByText(note)).toBeVisible();
  expect(await svgTexts(page)).toEqual(expect.arrayContaining([note, "Mean of pm25"]));
  await select(page, "Combine by").selectOption("maximum");
  await expect.poll(mondayToTuesday).toBeCloseTo(90 / 80, 1);
});

test("chart: what is not drawn is named, also in the image", async ({ page, open }) => {
  await open("sql");
  await chartOf(
    page,
    `SELECT DATE '2024-01-01' + nullif(n, 30)::int % 2 AS day, 's' || n AS site,
      CASE WHEN n = 1 THEN 'Infinity'::double ELSE n END AS value FROM generate_series(1, 30) n`,
  );
  expect(await svgTexts(page)).toEqual(
    expect.arrayContaining([
      "Only the first 24 of 29 series are drawn.",
      "Not drawn: 1 row without a value of day.",
      "Not drawn: 1 value of NaN or infinity.",
      "No values to draw: s1.",
    ]),
  );
});

test("chart: a scatter chart has a fit, a limit and labels, in its image and its link", async ({ page, open }) => {
  await open("sql");
  // The first set of Anscombe's quartet, whose published fit is y = 3.0001 + 0.5001 x, with an R² of 0.6665.
  await chartOf(
    page,
    `SELECT *, 'UG/M3' AS unit FROM (VALUES (10, 8.04), (8, 6.95), (13, 7.58), (9, 8.81), (11, 8.33), (14, 9.96), (6, 7.24),
      (4, 4.26), (12, 10.84), (7, 4.82), (5, 5.68), (20, NULL)) t (sensor, monitor)`,
  );
  await page.getByRole("checkbox", { name: "Least-squares fit" }).check();
  await page.getByRole("checkbox", { name: "1:1 line" }).check();
  await button(page, "Labels").click();
  await page.getByLabel("Title").fill("Park <b> & {monitor}");
  await page.getByLabel("Y label").fill("Reference");
  await page.getByLabel("Limit line at").fill("17.5");
  expect(await seriousViolations(page)).toEqual([]);

  await button(page, "Share").click();
  await page.reload();
  await button(page, "Run").click();
  const fit = "Least squares: y = 0.5001 x + 3, R² = 0.667, n = 11.";
  await expect(page.getByText(fit)).toBeVisible();
  expect(await svgTexts(page)).toEqual(
    expect.arrayContaining([fit, "Park <b> & {monitor}", "sensor (µg/m³)", "Reference", "Limit: 17.5", "1:1"]),
  );
  const saved = page.waitForEvent("download");
  await button(page, "SVG").click();
  expect((await saved).suggestedFilename()).toBe("park-b-monitor.svg");

  await select(page, "X").selectOption("monitor");
  await expect(page.getByRole("checkbox", { name: "monitor" })).not.toBeChecked();
});

test("chart: a reading just below zero does not add a step to the axes", async ({ page, open }) => {
  await open("sql");
  await chartOf(page, "SELECT * FROM (VALUES (-1, -2), (120, 100), (290, 280)) t (sensor, monitor)");
  const ticks = (await svgTexts(page)).map(Number).filter(Number.isFinite);
  expect(Math.min(...ticks)).toBeGreaterThanOrEqual(-2);
});

test("chart: Air draws a short episode in a long series", async ({ page, open, cluster }) => {
  const line = (hour: number, pm25: number) => `${new Date(hour * 3_600_000).toISOString()},park,45,-123,${pm25}`;
  const clean = Array.from({ length: 3000 }, (_, index) => line(index < 1502 ? index : index + 100, 1));
  await cluster.importCsv("episode", ["time,station,lat,lon,pm25", ...clean, line(1550, 90), line(1551, 90)]);
  await open("air?table=episode&site=45,-123");
  await expect.soft(page.locator(".slider path")).toHaveAttribute("d", /,0\.98\d+ [\d.]+,0 /);
  const canvas = page.getByRole("img", { name: "pm25 over time" }).locator("canvas");
  const box = (await canvas.boundingBox())!;
  await expect
    .poll(async () => columnsOf((await pixels(canvas, BLUE)).filter(({ y }) => y < box.y + box.height / 2)))
    .toBe(1);
});

test("chart: Fairness draws samples that are far apart", async ({ page, cluster }) => {
  const snapshot = await cluster.snapshot();
  const teams = [{ ...snapshot.teams[0]!, team: "orange", latency_p50_ms: 5, latency_p99_ms: 5 }];
  const events = [40, 30, 20, 10, 0].map((age_s) => ({ ...snapshot, teams, time_ms: snapshot.time_ms - 1000 * age_s }));
  const body = events.map((event) => `data: ${JSON.stringify(event)}\n\n`).join("");
  // The console connects again when the stream ends. That request gets no response.
  await page.route("**/api/v1/events*", () => {});
  await page.route("**/api/v1/events*", (route) => route.fulfill({ body }), { times: 1 });
  await page.goto(`${cluster.url}/#/fairness`);
  const canvas = page.getByRole("img", { name: "Latency per team" }).locator("canvas");
  const box = (await canvas.boundingBox())!;
  // The name of the team is at the right, in the same colour.
  await expect
    .poll(async () => columnsOf((await pixels(canvas, ORANGE)).filter(({ x }) => x < box.x + 0.68 * box.width)))
    .toBe(4);
});
