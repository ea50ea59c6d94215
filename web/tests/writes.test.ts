// Shows a refused line beside the last write of its token, in the console and on the command line.

import { Cluster } from "./cluster";
import { expect, region, test } from "./fixtures";

test("an operator sees why a device's line was refused", ({ page }) =>
  Cluster.runSingleNode(async (cluster) => {
    const token = /ovl_\w+/.exec(await cluster.overlay("token", "create", "--role", "append", "--name", "garden"))![0];
    const response = await fetch(`${cluster.url}/write?p=${token}`, { method: "POST", body: "air v=1\nair v=nan" });
    expect(response.status).toBe(400);
    expect(await cluster.overlay("inspect", "writes")).toMatch(/INVALID_ROWS \(1x\): token garden.*> air v=nan/s);

    await page.goto(`${cluster.url}/#session=${cluster.token}`);
    await expect(page.getByRole("banner")).toContainText(/Live from A.*Operator/);
    await page.goto(`${cluster.url}/#/writes`);
    await expect(region(page, "Refused writes")).toContainText(/garden127\.0\.0\.1AairINVALID_ROWS.*air v=nan/);
    await expect(region(page, "Tokens")).toContainText(/gardenvalid\d{4}-.*INVALID_ROWS/);
  }));
