// Signs in to a node that uses TLS and access tokens.

import { expect, test } from "@playwright/test";
import { Cluster } from "./cluster";
import { button, runSql } from "./fixtures";

// The browser does not know the cluster's certificate authority.
test.use({ ignoreHTTPSErrors: true });

test("a token opens the console with its role, until it is revoked", ({ page }) =>
  Cluster.run(
    async (cluster) => {
      await page.goto(`${cluster.url}/#/sql`);
      for (const [role, label] of Object.entries({ read: "Read-only", write: "Read and write", admin: "Operator" })) {
        const output = await cluster.overlay("token", "create", "--team", "pink", "--role", role, "--name", role);
        await page.getByLabel("Access token").fill(/ovl_\w+/.exec(output)![0]);
        await button(page, "Sign in").click();
        await expect(page.getByRole("banner")).toContainText(new RegExp(`Live from A.*${label}`));
        await runSql(page, "SELECT 'forty' || 'two' AS answer");
        await expect(page.getByText("fortytwo")).toBeVisible();
        await cluster.overlay("token", "revoke", role);
        await expect(page.getByText(`the access token ${role} is revoked`)).toBeVisible();
      }
    },
    "auto",
    { tls: true },
  ));

test("a token for a view lists, queries and charts only that view", ({ page }) =>
  Cluster.runSingleNode(
    async (cluster) => {
      await cluster.importCsv("homes", ["sensor,total", "mine,5", "other,6"]);
      await cluster.overlay("sql", "CREATE VIEW own AS SELECT * FROM homes WHERE sensor = 'mine'");
      const output = await cluster.overlay("token", "create", "--role", "read", "--table", "own");
      await page.goto(cluster.url);
      await page.getByLabel("Access token").fill(/ovl_\w+/.exec(output)![0]);
      const failed: string[] = [];
      page.on("response", (response) => {
        const isSignedIn = "authorization" in response.request().headers();
        if (isSignedIn && !response.ok()) failed.push(response.url());
      });
      await button(page, "Sign in").click();
      await expect(page.getByRole("navigation", { name: "Pages" }).getByRole("link")).toHaveText(["SQL", "Map"]);
      await expect(page.locator(".table-name")).toHaveText(["own"]);
      await runSql(page, "SELECT sensor, total FROM own");
      await expect(page.getByRole("status").filter({ hasText: "1 row ·" })).toBeVisible();
      await button(page, "Chart").click();
      await expect(page.getByRole("img", { name: /chart of total by sensor/ })).toBeVisible();
      expect(failed).toEqual([]);
    },
    { tls: true },
  ));

test("an invitation signs in one browser, until the person is removed", ({ page, browser }, info) =>
  Cluster.runSingleNode(
    async (cluster) => {
      await cluster.importCsv("homes", ["sensor,total", "mine,5"]);
      await page.goto(/https:\S+/.exec(await cluster.overlay("invite", "Owner", "--role", "admin"))![0]);
      await button(page, "Accept invitation").click();
      await page.getByRole("link", { name: "Settings", exact: true }).click();
      await button(page, "Invite a person").click();
      await page.getByRole("dialog").getByLabel("Name").fill("María López");
      await button(page, "Create link").click();
      const link = await page.getByLabel("Invitation link").inputValue();
      await expect(button(page, "Remove María López")).toBeVisible();
      await page.getByRole("region", { name: "People" }).screenshot({ path: info.outputPath("people.png") });

      const preview = await browser.newPage();
      await preview.goto(link);
      await expect(button(preview, "Accept invitation")).toBeVisible();
      const phone = await browser.newPage({ viewport: { width: 390, height: 800 } });
      await phone.goto(link);
      await button(phone, "Accept invitation").click();
      await expect(phone.getByRole("banner")).toContainText("Caretaker");
      await button(preview, "Accept invitation").click();
      await expect(preview.getByRole("alert")).toContainText("already used");

      const restarted = await browser.newPage({ storageState: await phone.context().storageState() });
      await restarted.goto(new URL("#/tables?table=homes&tab=history", link).href);
      await expect(restarted.getByText("To undo a change, ask an administrator.")).toBeVisible();
      await expect(restarted.getByRole("button", { name: /^(Remove|Undo|Declare|Choose a file)$/ })).toHaveCount(0);
      await phone.goto(new URL("#/settings", link).href);
      await button(phone, "Sign in another device").click();
      await expect(phone.getByLabel("Invitation link")).toHaveValue(/#invitation=\w{64}$/);
      await expect(button(phone, "Invite a person")).toHaveCount(0);
      await phone.screenshot({ path: info.outputPath("phone.png") });

      await button(page, "Remove María López").click();
      await button(page.getByRole("dialog"), "Remove").click();
      await expect(restarted.getByText("is revoked").first()).toBeVisible();
      await Promise.all([preview, phone, restarted].map((other) => other.close()));
    },
    { tls: true },
  ));
