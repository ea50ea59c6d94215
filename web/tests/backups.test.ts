// Tests the prompt to schedule backups, and their section of the settings.

import { rm } from "node:fs/promises";
import { Cluster } from "./cluster";
import { button, expect, test } from "./fixtures";

test("asks for backups, schedules them, and explains a missing disk", ({ page }, info) =>
  Cluster.runSingleNode(async (cluster) => {
    await cluster.importCsv("gas", ["time,o3", "2024-06-01 12:00,40"]);
    await page.goto(`${cluster.url}/#session=${cluster.token}`);
    await page.getByRole("link", { name: "Set up backups" }).click();
    const card = page.getByRole("region", { name: "Backups" });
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
