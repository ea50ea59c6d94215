// Tests declaring a table on the Tables page, and publishing it.

import { Cluster } from "./cluster";
import { button, expect, select, test } from "./fixtures";

test("declares a table as suggested, publishes it, accepts a new site and stops", ({ page, allowedErrors }, info) =>
  Cluster.runSingleNode(async (cluster) => {
    await cluster.write("air.csv", "time,sensor,pm25_a,pm25_b\n2024-06-01 12:00,roof,5,7\n");
    await cluster.overlay("import", "air.csv", "--time-zone", "Asia/Tokyo");
    await cluster.importCsv("gas", ["time,o3", "2024-06-01 12:00,40"]);
    await page.goto(`${cluster.url}/#session=${cluster.token}`);
    await expect(page.getByRole("banner")).toContainText("Operator");
    const dialog = page.getByRole("dialog");

    // A guessed unit of a gas could be wrong by a factor of 1,000.
    await page.goto(`${cluster.url}/#/tables?table=gas`);
    await button(page, "Declare").click();
    await expect(select(page, "o3 (OZONE)")).toHaveValue("");
    await expect(button(dialog, "Declare")).toBeDisabled();
    await select(page, "o3 (OZONE)").selectOption("PPB");
    await button(dialog, "Declare").click();
    await expect(page.getByRole("link", { name: "gas_hourly" })).toBeVisible();
    expect(await cluster.overlay("sql", "-q", "SELECT parameter, value, unit FROM gas_hourly")).toContain(
      "OZONE,40.0,PPB",
    );

    await page.goto(`${cluster.url}/#/tables?table=air`);
    await expect(page.getByRole("region", { name: "air", exact: true })).toBeVisible();
    await button(page, "Declare").click();
    await expect(dialog).toContainText("--channels pm25_a,pm25_b");
    await expect(cluster.overlay("table", "declare", "air")).rejects.toThrow();
    await button(dialog, "Declare").click();
    await page.getByRole("main").getByRole("link", { name: "Publish" }).click();
    const sites = await cluster.overlay("sql", "SELECT site_id, time_zone FROM air_sites", "--format", "csv");
    expect(sites).toContain("roof,Asia/Tokyo");

    const published = () => fetch(`${cluster.url}/api/v1/public/air`);
    await page.getByLabel("Title").fill("Our air");
    allowedErrors.push(/tile\.openstreetmap\.org|ERR_NAME_NOT_RESOLVED/);
    await button(page, "Streets").click();
    await expect(page.getByText("These sites will be public: roof.")).toBeVisible();
    await button(page, "Publish").click();
    await expect(page.getByRole("link", { name: `${cluster.url}/public/air` })).toHaveAttribute("href", "/public/air");
    expect(await (await published()).json()).toMatchObject({
      title: "Our air",
      map: { attribution: "© OpenStreetMap contributors" },
    });

    for (const site of ["home", "shed"]) await cluster.overlay("site", "air", site, "--add", "--position", "35,139");
    await page.goto(`${cluster.url}/#/sensors?table=air`);
    await expect(page.getByText("Not public yet: 2 new sites.")).toBeVisible();
    await page.screenshot({ path: info.outputPath("waiting.png") });
    await button(page, "Review").click();
    await dialog.getByLabel("home").uncheck();
    await page.screenshot({ path: info.outputPath("review.png") });
    await button(dialog, "Accept").click();
    await expect(page.getByText("Not public yet: 1 new site.")).toBeVisible();
    expect(await cluster.overlay("site", "air")).toMatch(/home .*waiting.*roof .*listed.*shed .*listed/s);

    await page.getByRole("navigation").getByRole("link", { name: "Publish" }).click();
    await expect(page.getByText("Not public yet: 1 new site.")).toBeVisible();
    await page.screenshot({ path: info.outputPath("publish.png") });
    await button(page, "Unpublish").click();
    await button(dialog, "Unpublish").click();
    await expect(button(page, "Publish")).toBeVisible();
    expect((await published()).status).toBe(404);
  }));
