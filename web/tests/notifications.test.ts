// Sets and tests where a node reports its problems, and shows a problem with its remedy.

import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { Cluster } from "./cluster";
import { button, expect, region, seriousViolations, test } from "./fixtures";

test("keeps a secret webhook, sends a test message, and shows problems", ({ page }, info) =>
  Cluster.runSingleNode(async (cluster) => {
    const paths: string[] = [];
    const receiver = createServer((request, response) => {
      paths.push(request.url!);
      response.end();
    });
    await once(receiver.listen(0, "127.0.0.1").unref(), "listening");
    const origin = `http://127.0.0.1:${(receiver.address() as AddressInfo).port}`;
    const problems = [
      { kind: "storage", subject: "", message: "The disk is full.", remedy: "Free some space." },
      { kind: "clock", subject: "park", message: "The clock of park is wrong.", remedy: "Restart it." },
    ];
    await page.route("**/api/v1/problems", (route) => route.fulfill({ json: problems }));
    await page.setViewportSize({ width: 390, height: 844 });
    await page.goto(`${cluster.url}/#session=${cluster.token}`);
    await expect(page.getByRole("alert")).toContainText("The disk is full. Free some space.");
    await page.getByRole("link", { name: "Show all 2 problems" }).click();
    await expect(page.getByText("Restart it.")).toBeVisible();

    const card = region(page, "Notifications");
    await button(card, "Change notifications").click();
    await page.getByLabel("Webhook of a chat").fill(`${origin}/secret`);
    expect(await seriousViolations(page)).toEqual([]);
    await page.screenshot({ path: info.outputPath("form.png") });
    await button(card, "Save").click();
    await expect(card).toContainText(origin);
    await button(card, "Change notifications").click();
    await expect(page.getByLabel("Keep the webhook")).toBeChecked();
    await button(card, "Save").click();

    await button(card, "Send a test message").click();
    await expect(page.getByText("Sent the test message")).toBeVisible();
    expect(paths).toEqual(["/secret"]);
    await expect(card).not.toContainText("secret");
    await page.screenshot({ path: info.outputPath("settings.png") });
    // The page would keep polling the stopped node.
    await page.close();
  }));
