// Tests the prompt to schedule backups, and their section of the settings.

import { cp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { Cluster } from "./cluster";
import { button, expect, test } from "./fixtures";

test("asks for backups, schedules them, and explains a missing disk", ({ page }, info) =>
  Cluster.runSingleNode(async (cluster) => {
    await cluster.importCsv("gas", ["time,o3", "2024-06-01 12:00,40"]);
    await page.goto(`${cluster.url}/#session=${cluster.token}`);
    await page.getByRole("link", { name: "Set up backups" }).click();
    const card = page.getByRole("region", { name: "Backups", exact: true });
    const stick = info.outputPath("stick");
    await card.getByLabel("Folder").fill(stick);
    await button(card, "Schedule backups").click();
    await expect(card).toContainText(/The last backup succeeded .* 1 table, 1 row/);

    await rm(stick, { recursive: true });
    await button(card, "Back up now").click();
    await expect(card).toContainText(/The last backup failed .* connect and mount/);
    await page.setViewportSize({ width: 390, height: 844 });
    await card.screenshot({ path: info.outputPath("backups.png") });

    await button(card, "Stop backups").click();
    await button(page.getByRole("dialog"), "Stop").click();
    await expect(card).toContainText("No backup is scheduled");
  }));

test("discards damaged edits, and keeps private sites off the list", ({ page, allowedErrors }, info) =>
  Cluster.runSingleNode(async (cluster) => {
    // Queries of the network fail while its edits are missing.
    allowedErrors.push(/status of 503/);
    await cluster.importCsv("air", ["time,sensor,pm25", "2024-06-01 12:00,home,4", "2024-06-01 12:00,park,5"]);
    await cluster.overlay(..."table declare air --site sensor --value pm25 --interval 1h".split(" "));
    await cluster.overlay("backup", info.outputPath("stick"), "--every", "1d");
    await cluster.overlay("site", "air", "home", "--status", "private");
    await cluster.overlay("publish", "air");
    await cluster.overlay("down");
    for (const name of await readdir(cluster.directory, { recursive: true })) {
      const file = join(cluster.directory, name);
      if (name.endsWith(".parquet") && (await readFile(file)).includes("edited_utc")) await writeFile(file, "damaged");
    }
    // A node that stops just after a write still has its uploads.
    const state = join(cluster.directory, "state/nodes/A");
    await rm(join(state, "uploads"), { recursive: true });
    await cp(join(state, "copies"), join(state, "uploads"), { recursive: true });
    await cluster.up();
    await expect.poll(async () => JSON.stringify(await cluster.get("problems"))).toContain("air_site_edits");

    await page.goto(`${cluster.url}/#session=${cluster.token}`);
    await page.getByRole("navigation").getByRole("link", { name: "Settings" }).click();
    await button(page, "Repair").click();
    await expect(page.getByText("The repair has started")).toBeVisible();
    await page.screenshot({ path: info.outputPath("damage.png") });
    await button(page, "Set up the sites again").click();
    await button(page, "Discard the edits").click();
    await expect(page.getByText("The edits are discarded")).toBeVisible();
    expect(await cluster.overlay("site", "air")).toMatch(/home +outdoor +withdrawn.*park +outdoor +listed/s);
  }));
