// Tests the SQL page, and importing on the Tables page.

import { readFile } from "node:fs/promises";
import { statementAt } from "../src/pages/sql/statements";
import { Cluster } from "./cluster";
import { button, expect, pixels, region, runSql, select, test } from "./fixtures";

test("imports a dropped file, queries it, charts it and downloads it", async ({ page, open, cluster }) => {
  const csv = "time,gauge,level\n2024-03-01 00:00,north,1.5\n2024-03-01 01:00,north,2.5\n2024-03-01 00:00,south,9\n";
  await open("tables");
  const dataTransfer = await page.evaluateHandle((csv) => {
    const transfer = new DataTransfer();
    transfer.items.add(new File([csv], "River Levels.csv"));
    return transfer;
  }, csv);
  await region(page, "Import").dispatchEvent("drop", { dataTransfer });
  await expect(select(page, "Type of level")).toHaveValue("DOUBLE");
  await expect(page.getByRole("dialog")).toContainText("3 rows");
  expect(await cluster.overlay("sql", "SHOW TABLES")).not.toContain("river_levels");
  await button(page, "More options").click();
  // The click on Import also leaves this field.
  await page.getByLabel("Time format").fill("%Y-%m-%d %H:%M");
  await button(page, "Import").click();
  await region(page, "river_levels").getByRole("link", { name: "Query" }).click();
  await expect(page.getByRole("textbox")).toContainText("river_levels");

  await runSql(page, "SELECT gauge, sum(level) AS total FROM river_levels GROUP BY gauge ORDER BY gauge");
  await expect(page.getByRole("cell")).toHaveText(["north", "4", "south", "9"]);
  await button(page, "Chart").click();
  const canvas = page.getByRole("img", { name: "A bar chart of total by gauge" }).locator("canvas");
  const box = (await canvas.boundingBox())!;
  await expect(async () => {
    const bars = await pixels(canvas, "#3560dd");
    const left = bars.filter(({ x }) => x < box.x + box.width / 2).length;
    expect(left / (bars.length - left)).toBeCloseTo(4 / 9, 1);
  }).toPass({ timeout: 10_000 });

  const download = page.waitForEvent("download");
  await button(page, "Download").click();
  expect(await readFile(await (await download).path(), "utf8")).toBe("gauge,total\nnorth,4.0\nsouth,9.0\n");
});

test("imports a file with an invalid row only if the user agrees to skip it", async ({
  page,
  open,
  cluster,
  allowedErrors,
}) => {
  allowedErrors.push(/status of 400/);
  await open("tables");
  const buffer = Buffer.from("time,code\n2024-03-01 00:00,1\n2024-03-01 01:00,2,3\n");
  await page.locator("input[type=file]").setInputFiles({ name: "codes.csv", mimeType: "text/csv", buffer });
  await expect(page.getByRole("alert")).toContainText("expected 2 fields, found 3");
  await expect(button(page, "Import")).toBeDisabled();
  await page.getByLabel("Skip invalid rows").check();
  await select(page, "Type of code").selectOption("VARCHAR");
  await button(page, "Import").click();
  await expect(region(page, "codes")).toContainText("1 row");
  expect(await cluster.overlay("sql", "DESCRIBE codes")).toMatch(/code\W+VARCHAR/);
});

test("shows that a result is possibly stale", async ({ page, open }) => {
  await page.route(/\/api\/v1\/query\?/, async (route) => {
    const response = await route.fetch();
    await route.fulfill({ response, headers: { "overlay-stale": "A reaches 1 of 3 members" } });
  });
  await open("sql");
  await runSql(page, "SELECT 1");
  await expect(region(page, "Result")).toContainText("possibly stale: A reaches 1 of 3 members");
});

test("scrolls through a million rows while rendering few of them", async ({ page, open }) => {
  await open("sql");
  await runSql(page, "SELECT a * 1000 + b AS n FROM generate_series(0, 999) a, generate_series(1, 1000) b ORDER BY n");
  await expect(region(page, "Result")).toContainText("1,000,000 rows");
  const grid = page.getByRole("group", { name: "Rows of the result" });
  const cells = grid.getByRole("cell");
  await grid.press("ArrowDown");
  await expect(cells.first()).toHaveText("2");
  await grid.press("End");
  await expect(cells.last()).toHaveText("1000000");
  await expect(cells.last()).toBeInViewport({ ratio: 1 });
  await grid.evaluate((grid) => (grid.scrollTop = (grid.scrollHeight - grid.clientHeight) / 2));
  await expect(cells.first()).toHaveText(/^(49999|50000)\d$/);
  expect(await cells.count()).toBeLessThan(30);
});

test("shows values exactly, and instants in the session time zone", async ({ page, open }) => {
  const values = {
    "9007199254740993": "9007199254740993",
    "'-0.05'::numeric(20, 3)": "-0.050",
    "TIMESTAMPTZ '2020-11-01 08:30:00.000001Z'": "2020-11-01 01:30:00.000001-07:00",
    "TIMESTAMPTZ '2020-11-01 09:30Z'": "2020-11-01 01:30:00-08:00",
    "TIMESTAMP '1969-12-31 23:59:59.5'": "1969-12-31 23:59:59.5",
    "DATE '2020-02-29'": "2020-02-29",
    "INTERVAL '3 days 2 hours'": "3 days 02:00:00",
    "INTERVAL '2600 hours'": "2600:00:00",
    "'<b>bold</b>'": "<b>bold</b>",
  };
  await open("sql");
  await select(page, "Time zone").selectOption("America/Los_Angeles");
  await runSql(page, `SELECT ${Object.keys(values)}`);
  await expect(page.getByRole("cell")).toHaveText(Object.values(values));
});

test("completes names, keeps a history, and shares a link that does not run", async ({ page, open, cluster }) => {
  await open("sql");
  await expect(button(page, "observations")).toBeVisible();
  const editor = page.getByRole("textbox", { name: "SQL statement" });
  await editor.fill("SELECT 'a+b&c' AS shared, ");
  await editor.pressSequentially("raw_c");
  await page.getByRole("option", { name: /^raw_concentration/ }).click();
  await editor.pressSequentially(" FROM obse");
  await page.getByRole("option", { name: "observations", exact: true }).click();
  const statement = "SELECT 'a+b&c' AS shared, raw_concentration FROM observations";
  await button(page, "Share").click();
  await expect(page).toHaveURL(/q=SELECT/);

  const link = page.url();
  await editor.fill("SELECT 2");
  await page.goto("about:blank");
  await page.goto(link);
  await expect(editor).toHaveText(statement);
  await expect(region(page, "Result")).toContainText("No result yet");
  expect((await cluster.snapshot()).queries.map((query) => query.statement)).not.toContain(statement);

  await editor.press("Control+Enter");
  await expect(page.getByRole("cell").first()).toHaveText("a+b&c");
  await page.reload();
  await editor.fill("");
  await button(page, "History").click();
  await button(page, /^SELECT 'a\+b&c'/).click();
  await expect(editor).toHaveText(statement);
});

test("reports an invalid statement and a result that breaks off", async ({ page, open, cluster, allowedErrors }) => {
  allowedErrors.push(/status of 400/, /ERR_INCOMPLETE_CHUNKED_ENCODING/);
  await open("sql");
  await runSql(page, "SELECT nothing_here FROM observations");
  await expect(page.getByRole("alert")).toContainText('column "nothing_here" does not exist');

  const response = page.waitForResponse(/\/query\?/);
  await runSql(page, "SELECT a FROM generate_series(1, 99999) a, generate_series(1, 99999) b WHERE (a + b) % 100 = 0");
  const id = (await response).headers()["overlay-query-id"]!.slice(0, 12);
  await expect(region(page, "Result")).toContainText("Received");
  const headers = { "overlay-session": cluster.token, "x-requested-with": "overlay" };
  await fetch(`${cluster.url}/api/v1/cancel/${id}`, { method: "POST", headers });
  await expect(page.getByRole("alert")).toContainText("incomplete");
  await expect(page.getByRole("cell")).toHaveCount(0);
});

test("finds the statement at the cursor", () => {
  for (const [marked, expected] of [
    ["|", ""],
    ["a|; b", "a"],
    ["a;| b", "a"],
    ["a; b|", "b"],
    ["a; -- note|\nb", "a"],
    ["a;\n|b;\nc", "b"],
    ["a;\n-- no|te\nb", "-- note\nb"],
    ["a;;\n-- the end;\n|", "a"],
    ["|;;a;b", "a"],
    [`|a ';''' ";" -- ;\n b; c`, `a ';''' ";" -- ;\n b`],
    ["|a /* ; /* ; */ ; */ b; c", "a /* ; /* ; */ ; */ b"],
    ["|a E'\\';' date'\\'; c", "a E'\\';' date'\\'"],
    ["|a $$;$$ $x$;$$;$x$ $1; c", "a $$;$$ $x$;$$;$x$ $1"],
    ["|a '; b", "a '; b"],
  ] as const) {
    expect(statementAt(marked.replace("|", ""), marked.indexOf("|")), marked).toBe(expected);
  }
});

test("runs only the statement at the cursor", ({ page }) =>
  Cluster.runSingleNode(async (cluster) => {
    await page.goto(`${cluster.url}/#/sql`);
    await runSql(page, "SELECT 'a;' || 'b' AS first;\nSELECT 6 * 7 AS second;");
    await expect(page.getByRole("cell")).toHaveText(["42"]);
    await page.getByRole("textbox", { name: "SQL statement" }).press("Control+Home");
    await page.keyboard.press("Control+Enter");
    await expect(page.getByRole("cell")).toHaveText(["a;b"]);
    await expect(region(page, "Result")).toContainText("Ran only the statement at the cursor");

    // The reader of a link has another cursor.
    await button(page, "Share").click();
    expect(new URLSearchParams(page.url().split("?")[1]).get("q")).toBe("SELECT 'a;' || 'b' AS first");
    await expect(page.getByRole("textbox", { name: "SQL statement" })).toContainText("second");
  }));
