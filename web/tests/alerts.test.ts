// Manages alerts in the console, and receives their notifications while the Leader is killed.

import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";
import { Cluster } from "./cluster";
import { button, expect, region, seriousViolations, test } from "./fixtures";

interface Instance {
  id: string;
  status: string;
  kind: string;
  labels: Record<string, string>;
}

test("a silent sensor fires an alert, and resolves it after the Leader is killed", ({ page }) =>
  Cluster.run(async (cluster) => {
    const received: Instance[] = [];
    const receiver = createServer(async (request, response) => {
      received.push(...((await json(request)) as { instances: Instance[] }).instances);
      response.end();
    });
    await once(receiver.listen(0, "127.0.0.1").unref(), "listening");
    /** Returns the notifications about sensors, without repeats. */
    const events = () => [
      ...new Set(
        received
          .filter(({ kind, status }) => kind === "row" && status !== "test")
          .map((it) => `${it.labels.site_id} ${it.status} ${it.id}`),
      ),
    ];
    cluster.url = `http://${(await cluster.snapshot()).nodes.find(({ id }) => id === "C")!.address}`;
    await cluster.writeLines(["air,sensor=park pm25=5", `air,sensor=farm pm25=6 ${Date.now() - 3_600_000}`]);
    await cluster.overlay(..."table declare air --site sensor --value pm25".split(" "));

    await page.goto(`${cluster.url}/#session=${cluster.token}`);
    await expect(page.getByRole("banner")).toContainText("Operator");
    await page.getByRole("link", { name: "Alerts" }).click();
    await button(page, "Add an alert").click();
    await page.getByRole("combobox", { name: "Table" }).selectOption("air");
    await page.getByText("More options").click();
    await page.getByLabel("Seconds between evaluations").fill("1");
    await page.getByLabel("Webhook").fill(`http://127.0.0.1:${(receiver.address() as AddressInfo).port}/hook`);
    await page.getByLabel("Name").fill("silent");
    expect(await seriousViolations(page)).toEqual([]);
    await button(page, "Add").click();

    const alert = region(page, "Alert silent");
    await expect(alert.getByRole("cell", { name: "farm" })).toBeVisible();
    await expect(alert).toContainText("Firing");
    await expect.poll(events).toEqual([expect.stringMatching(/^farm firing/)]);
    await cluster.overlay(..."site air farm --name Clubhouse".split(" "));
    await expect(alert.getByRole("cell", { name: /^Clubhouse: no reading for 1 h/ })).toBeVisible();
    await button(page, "Send a test").click();
    await expect(page.getByText("Sent a test message, and the receiver responded with 200 OK.")).toBeVisible();
    expect(received.at(-1)).toMatchObject({ status: "test", site_name: "Clubhouse" });
    await button(page, "Pause silent").click();
    await page.getByRole("dialog").getByRole("button", { name: "Pause" }).click();
    await expect(alert).toContainText("Paused until");
    await button(page, "Resume silent").click();
    await expect(alert).not.toContainText("Paused until");
    for (const colorScheme of ["dark", "light"] as const) {
      await page.emulateMedia({ colorScheme });
      await expect(page.locator("html")).toHaveCSS("color-scheme", colorScheme);
      expect(await seriousViolations(page), colorScheme).toEqual([]);
    }

    await page.goto("about:blank");
    await cluster.overlay("kill", "A");
    await expect(() => cluster.writeLines(["air,sensor=farm pm25=6"])).toPass({ timeout: 60_000 });
    await expect.poll(events).toEqual([events()[0], events()[0]!.replace("firing", "resolved")]);
    await page.goto(`${cluster.url}/#/alerts`);
    await expect(alert.getByText("OK", { exact: true })).toBeVisible();
    await button(page, "Remove silent").click();
    await button(page, "Remove").click();
    await expect(page.getByText("There are no alerts")).toBeVisible();
    await page.close();
  }));
