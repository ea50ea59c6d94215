// Visits the pages that read the table `air` of a running node, and fails on any error. `benches/small_machine.py` runs it.

import type { Locator } from "@playwright/test";
import { expect as baseExpect, region, select, test } from "./fixtures";

/** The node's own deadline ends a slow statement first. */
const expect = baseExpect.configure({ timeout: 300_000 });

test("tour", async ({ page }) => {
  test.setTimeout(0);
  async function waitFor(content: Locator) {
    await expect(content.or(page.getByRole("alert")).first()).toBeVisible();
    await expect(page.locator(".spinner, [aria-busy=true]")).toHaveCount(0);
    expect(await page.getByRole("alert").allTextContents()).toEqual([]);
  }
  const open = (route: string) => page.goto(`${process.env.OVERLAY_URL}/#/${route}`);
  const calendar = page.getByRole("table", { name: "Daily means" });

  await open("air?table=air&site=s001");
  await waitFor(calendar);
  await page.getByRole("group", { name: "Period" }).getByRole("button").last().click();
  await waitFor(calendar);
  await page.getByRole("slider").press("Home");
  await waitFor(calendar);
  for (const step of ["day", "month"]) {
    await select(page, "Step").selectOption(step);
    await waitFor(calendar);
  }

  await open("sensors?table=air");
  await waitFor(region(page, "Sensors").getByText(/attention|No problem|Not examined:/));
  await open("sensors?table=air&site=s001");
  await waitFor(page.getByRole("img", { name: /its neighbours/ }));
  await open("sensors?table=air&tab=calibration&site=s001&reference_table=air&reference=s002");
  await waitFor(region(page, "Hourly pairs"));
});
