// Adds a device in a cluster without tables, watches its first messages arrive, and removes it.

import { Cluster } from "./cluster";
import { expect, region, test } from "./fixtures";

const TABLES = /\/api\/v1\/tables\??$/;

test("an operator connects a device", ({ page }) =>
  Cluster.runSingleNode(async (cluster) => {
    await page.goto(`${cluster.url}/#session=${cluster.token}`);
    await expect(page.getByRole("banner")).toContainText(/Live from A.*Operator/);
    await page.goto(`${cluster.url}/#/sensors?tab=devices`);
    await page.getByRole("button", { name: "Add a sensor" }).click();
    const dialog = page.getByRole("dialog");
    await dialog.getByLabel("Kind").selectOption("line-protocol");
    await dialog.getByLabel("Name", { exact: true }).fill("porch");
    await dialog.getByLabel("Latitude").fill("42.1");
    await dialog.getByLabel("Longitude").fill("-122.7");
    await dialog.getByRole("button", { name: "Add", exact: true }).click();

    const settings = region(page, "Settings for porch");
    await expect(settings).toContainText(/listener for devices is off.*Waiting for the first reading/s);
    const token = /ovl_[0-9a-f]{32}/.exec(await settings.innerText())![0];
    const write = async (body: string) =>
      (await fetch(`${cluster.url}/write?p=${token}`, { method: "POST", body })).status;
    expect(await write("air,sensor=other pm25=1")).toBe(400);
    await expect(settings).toContainText("Refused: the token writes only the site porch");
    // The reading creates its table and then declares it. The page may list the tables in between.
    await page.route(TABLES, (route) => route.fulfill({ json: [] }));
    const listed = page.waitForResponse(TABLES);
    expect(await write("air pm25=12.5")).toBe(204);
    await listed;
    await expect(settings).toContainText("Received a reading");
    await expect(settings.getByLabel("Its secret")).toHaveValue(token);
    await settings.getByRole("link", { name: "Show it" }).click();
    await page.unroute(TABLES);
    await expect(region(page, "Place and privacy")).toContainText("42.1°, -122.7°");
    expect(await write("air,sensor=other pm25=1")).toBe(400);
    await expect(page.getByRole("main")).toContainText(/Readings refused.*Refused: the token writes only/);

    expect(await write("air o3=0.05")).toBe(204);
    await page.getByRole("button", { name: "1 used, 1 unused" }).click();
    await expect(dialog).toContainText(/PM2\.5:UG\/M3 in pm25.*o3.*Unused/s);
    await dialog.getByLabel("Key to assign").fill("o3");
    await dialog.getByLabel("Its parameter and unit").fill("OZONE:PPM");
    await dialog.getByRole("button", { name: "Assign" }).click();
    await expect(page.getByRole("button", { name: "2 used, 0 unused" })).toBeVisible();

    await page.getByRole("button", { name: "Remove" }).click();
    await dialog.getByRole("button", { name: "Remove", exact: true }).click();
    await expect(page.getByRole("button", { name: "Remove" })).toHaveCount(0);
    expect(await write("air pm25=1")).toBe(401);
  }));
