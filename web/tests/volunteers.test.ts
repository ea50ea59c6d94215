// Two volunteers do the routine jobs after `overlay init`: the owner at a desk, and a caretaker on a phone.
// If OVERLAY_SCREENSHOTS names a directory, it gets a picture of each step.

import type { Page } from "@playwright/test";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import type { Network } from "../src/public/api";
import { Cluster } from "./cluster";
import { button, download, expect, region, select, test, violations, watchForErrors } from "./fixtures";

const PHONE = { viewport: { width: 390, height: 750 }, isMobile: true, hasTouch: true };
const NOT_SIGNED_IN = /status of 401/;
const PORCH = { latitude: 38.555, longitude: -121.745 };

// The browser does not know the node's certificate authority.
test.use({ ignoreHTTPSErrors: true, viewport: { width: 1366, height: 800 }, permissions: ["clipboard-read"] });

test("two volunteers run a network without a terminal", ({ page: owner, browser, allowedErrors }) =>
  Cluster.runInitialized(async (cluster) => {
    test.slow();
    allowedErrors.push(NOT_SIGNED_IN);
    const messages: string[] = [];
    const chat = createServer(async (request, response) => {
      // It also stands for AirNow, which has no files.
      if (request.method === "GET") response.statusCode = 404;
      messages.push(request.method === "GET" ? request.url! : JSON.parse(await text(request)).text);
      response.end();
    });
    await once(chat.listen(0, "127.0.0.1").unref(), "listening");
    const webhook = `http://127.0.0.1:${(chat.address() as AddressInfo).port}/secret`;
    const phone = await browser.newContext({ ...PHONE, geolocation: PORCH, permissions: ["geolocation"] });
    const errors = await watchForErrors(phone);
    const caretaker = await phone.newPage();

    await accept(owner, cluster.invitation, "Operator");
    await connectSensors(owner, cluster);
    await setUpNode(owner, webhook, join(cluster.directory, "stick"));
    await accept(caretaker, await invite(owner), "Caretaker");
    await publish(owner, caretaker, cluster.url);
    await remedyFaults(caretaker, cluster);
    await placeSensor(caretaker);
    // Only the owner may give an address on the node's own host.
    await addAlert(owner, "Smoke warning", "The AQI is high", webhook);
    await addAlert(caretaker, "Stuck sensors", "A value is stuck", "maria@example.org");
    await editAlert(caretaker, messages);
    await calibrate(caretaker, cluster);
    await getReport(caretaker);
    await addHistory(owner, cluster);
    await addMonitors(owner, webhook, messages);

    await go(owner, "Settings");
    await button(owner, "Remove María López").click();
    expect(errors.filter((error) => !NOT_SIGNED_IN.test(error))).toEqual([]);
    await submit(owner, "Remove");
    await expect(caretaker.getByRole("banner")).toContainText("Not signed in");
    await phone.close();
    await owner.close();
  }));

async function accept(page: Page, link: string, role: string) {
  await page.goto(link);
  await expect(button(page, "Accept invitation")).toBeVisible();
  await inspect(page, "invitation");
  await button(page, "Accept invitation").click();
  await expect(page.getByRole("banner")).toContainText(role);
}

/** In the simulation, the second sensor has a failed channel, and the third falls silent. */
async function connectSensors(page: Page, cluster: Cluster) {
  await expect(page.getByRole("heading", { level: 1 })).toHaveText("Sensors");
  let settings = "";
  for (const name of ["Elm Street", "St Mary's School", "Müller's farm"]) {
    await button(page, "Add a sensor").click();
    await select(page, "Kind").selectOption("PurpleAir");
    await page.getByLabel("Name", { exact: true }).fill(name);
    await expect(page.getByRole("dialog")).not.toContainText(/broker|Latitude/);
    await submit(page, "Add");
    await button(region(page, `Settings for ${name}`), "Copy").click();
    const address = await page.evaluate(() => navigator.clipboard.readText());
    expect(address).toMatch(/^http:\S+\/device\/ovl_\w+$/);
    settings += `${address}\n`;
  }
  await cluster.simulateDevices(settings);
  await expect(page.getByText("Received a reading")).toBeVisible();
  await expect(sensor(page, "Elm Street")).toBeVisible();
  await inspect(page, "devices");
}

async function setUpNode(page: Page, webhook: string, folder: string) {
  await go(page, "Settings");
  await button(page, "Change notifications").click();
  await page.getByLabel("Mail server").fill("localhost");
  await page.getByLabel("Sender's address").fill("air@example.org");
  await page.getByLabel("Webhook").fill(webhook);
  await inspect(page, "notifications");
  await submit(page, "Save");
  await button(page, "Send a test message").click();
  await expect(page.getByText("Sent the test message")).toBeVisible();
  await page.getByLabel("Folder").fill(folder);
  await button(page, "Schedule backups").click();
  await expect(region(page, "Backups")).toContainText("The last backup succeeded");
}

async function invite(page: Page): Promise<string> {
  await button(page, "Invite a person").click();
  await page.getByRole("dialog").getByLabel("Name").fill("María López");
  await submit(page, "Create link");
  await inspect(page, "settings");
  return page.getByLabel("Invitation link").inputValue();
}

async function publish(owner: Page, caretaker: Page, url: string) {
  const visit = () => owner.request.get(`${url}/api/v1/public/air`);
  await go(owner, "Publish");
  await owner.getByLabel("Title").fill("Air in our town");
  await owner.getByLabel("Show the names").check();
  await expect(owner.frameLocator("iframe").locator("main")).toContainText(/Air in our town.*Elm Street/s);
  expect((await visit()).status()).toBe(404);
  await button(owner, "Publish").click();
  await expect(button(owner, "Unpublish")).toBeVisible();
  await inspect(owner, "page");
  const before: Network = await (await visit()).json();

  await go(caretaker, "Publish");
  await caretaker.getByLabel("Text, such as").fill("Volunteers run these sensors.");
  await caretaker.getByText("Public names of single sites").click();
  await caretaker.getByLabel("Name for visitors").fill("Old town");
  await expect(caretaker.frameLocator("iframe").locator("main")).toContainText(/Volunteers run.*Old town/s);
  await inspect(caretaker, "page");
  await button(caretaker, "Save").click();
  await expect(caretaker.getByText("Saved the public page")).toBeVisible();
  const after: Network = await (await visit()).json();
  expect(after).toMatchObject({ title: "Air in our town", text: "Volunteers run these sensors." });
  const { id } = before.sites.find(({ name }) => name === "Elm Street")!;
  expect(after.sites.find((site) => site.id === id)?.name).toBe("Old town");
}

async function remedyFaults(page: Page, cluster: Cluster) {
  await go(page, "Sensors");
  await expect(region(page, "Sensors")).toContainText("2 of 3 need attention");
  await inspect(page, "sensors");
  await sensor(page, "Müller's farm").filter({ hasText: "Silent" }).click();
  await button(page, "Retire").click();
  await submit(page, "Retire");

  await go(page, "Sensors");
  await sensor(page, "St Mary's School").filter({ hasText: "Channels disagree" }).click();
  await expect(page.getByRole("img", { name: /its neighbours/ })).toBeVisible();
  await expect(page.getByRole("main")).toContainText("Channels disagree");
  await inspect(page, "sensor");
  await button(page, "Choose a channel").click();
  await button(page, "Channel B").click();
  await submit(page, "Use channel B");
  await button(page, "Undo").click();
  await submit(page, "Undo");
  await expect(button(page, "Undo")).toHaveCount(0);
  await button(page, "Choose a channel").click();
  await expect(page.getByRole("dialog")).toContainText(/Neighbours[\d.]+ µg\/m³Channel A is closer/);
  await inspect(page, "channel");
  await submit(page, "Use channel A");
  await expect(page.getByText("channel B failed")).toBeVisible();
  await go(page, "Sensors");
  await expect(page.getByText("No problem was found")).toBeVisible();

  await sensor(page, "St Mary's School").click();
  await expect(button(page, "Undo")).toBeVisible();
  await button(page, "Note a repair").click();
  await page.getByLabel("What was done").fill("Removed a spider");
  await expect(page.getByLabel("Stop excluding readings")).toBeChecked();
  await inspect(page, "repair");
  await submit(page, "Save");
  await expect(region(page, "History")).toContainText("Removed a spider");
  const ended = await cluster.overlay("sql", "SELECT channel, reason FROM air_flags WHERE to_utc <= now() ORDER BY 1");
  expect(ended).toMatch(/pm10_b.*pm25_atm_b.*Removed a spider/s);
}

async function placeSensor(page: Page) {
  await go(page, "Sensors");
  await button(page, "Add a sensor").click();
  await select(page, "Kind").selectOption("AirGradient");
  await page.getByLabel("Name", { exact: true }).fill("elm street");
  await button(page, "Add").click();
  await expect(page.getByRole("dialog").getByRole("alert")).toContainText("has a device already");
  await page.getByLabel("Name", { exact: true }).fill("12 Oak Lane");
  await button(page, "Use my location").click();
  const latitude = page.getByLabel("Latitude");
  await expect(latitude).toHaveValue("38.55500");
  await page.getByRole("group", { name: "Map controls" }).tap({ position: { x: 120, y: 50 } });
  await expect(latitude).not.toHaveValue("38.55500");
  const north = Number(await latitude.inputValue());
  expect(north).toBeCloseTo(PORCH.latitude, 0);
  await inspect(page, "pin");
  await submit(page, "Add");
  await inspect(page, "devices");
  await sensor(page, "12 Oak Lane").click();
  await expect(region(page, "Place and privacy")).toContainText(`${north}°`);
  await inspect(page, "new-sensor");
}

async function addHistory(page: Page, cluster: Cluster) {
  await go(page, "Sensors");
  await sensor(page, "Müller's farm").click();
  await button(page, "Edit").click();
  await select(page, "Status").selectOption("outdoor");
  await submit(page, "Save");
  await button(page, "Make private").click();
  await submit(page, "Make private");
  await expect(region(page, "Place and privacy")).toContainText("StatusPrivate");

  const choose = (name: string, lines: string[]) =>
    page
      .getByLabel("Files of this")
      .setInputFiles({ name, mimeType: "text/csv", buffer: Buffer.from(`${lines.join("\n")}\n`) });
  await button(page, "Add history").click();
  // The second sensor begins after the rows that a preview shows.
  const first = Array.from({ length: 20 }, (_, minute) => `2024-05-01 12:${minute + 10},a,7`);
  await choose("both.csv", ["time,sensor,pm25_atm_a", ...first, "2024-05-01 13:00,b,8"]);
  await expect(page.getByRole("dialog").getByRole("alert")).toContainText("several sensors");
  await choose("other.csv", ["time,sensor,pm25_atm_a", ...first]);
  await expect(page.getByRole("dialog").getByRole("alert")).toContainText("the sensor a.");
  const hours = [0, 1, 2].map((hour) => `2024-06-01T1${hour}:00:00Z,50,9,9.2`);
  await choose("100001 60-Minute Average.csv", ["time_stamp,humidity,pm2.5_atm_a,pm2.5_atm_b", ...hours]);
  await expect(page.getByRole("dialog")).toContainText("9 readings");
  await inspect(page, "history");
  await submit(page, "Add");
  await expect(region(page, "History")).toContainText("First reading 2024-06-01 03:00:00 PDT");

  await button(page, "Add history").click();
  await choose("own.csv", ["time,pm25_atm_a,pm25_atm_b", "2024-05-01 12:00,7,8"]);
  await submit(page, "Add");
  await expect(region(page, "History")).toContainText("First reading 2024-05-01 12:00:00 PDT");
  const past = `SELECT site_id, listing FROM air_site_states WHERE first_utc < '2025-01-01'`;
  expect(await cluster.overlay("sql", "-q", past)).toBe("site_id,listing\nmullers_farm,withdrawn\n");

  await go(page, "Engine");
  await expect(page.getByRole("link", { name: /^air_history / })).toBeVisible();
  await expect(page.getByRole("link", { name: /^air.*_daily$/ })).toHaveText(["air_daily"]);
}

async function addMonitors(page: Page, base_url: string, requests: string[]) {
  await page.route("**/api/v1/jobs/air", (route) => {
    const monitors = route.request().postDataJSON()?.add_monitors;
    return route.continue(monitors && { postData: { add_monitors: { ...monitors, base_url } } });
  });
  await go(page, "Sensors");
  await button(page, "Add nearby monitors").click();
  await inspect(page, "monitors");
  await submit(page, "Add nearby monitors");
  await expect(region(page, "Monitors")).toContainText("Import AirNow into air");
  await expect.poll(() => requests).toContainEqual(expect.stringMatching(/Hourly.*\.dat$/));
  await button(page, "Stop").click();
  await submit(page, "Stop");
  await expect(region(page, "Monitors")).not.toContainText("AirNow");
}

async function addAlert(page: Page, name: string, condition: string, destination: string) {
  await go(page, "Alerts");
  await button(page, "Add an alert").click();
  await page.getByLabel("Name").fill(name);
  await select(page, "Fire when").selectOption(condition);
  await page.getByLabel("Send to").fill(destination);
  await submit(page, "Add");
}

async function editAlert(page: Page, messages: string[]) {
  await expect(region(page, "Alert Stuck sensors")).toContainText("@example.org");
  await button(page, "Edit Smoke warning").click();
  await expect(page.getByLabel("Lowest index")).toHaveValue("151");
  await page.getByLabel("Lowest index").fill("101");
  await inspect(page, "alert");
  await submit(page, "Save");
  const alert = region(page, "Alert Smoke warning");
  await expect(alert).toContainText(/101 or more.*Elm Street/s);
  await inspect(page, "alerts");
  // The form never saw the webhook, and must have kept it.
  await button(alert, "Send a test").click();
  await expect.poll(() => messages).toContainEqual(expect.stringMatching(/Smoke warning.*101/));
}

async function calibrate(page: Page, cluster: Cluster) {
  // This stands for the feed of an agency, whose monitor stood beside the sensor before the smoke.
  // The simulated air depends on the clock, so the tested hours can lie above the fitted range. There, a line below
  // EPA's curve returns to the curve, and may be refused. This line is far above it, so it is always an improvement.
  const hours = `SELECT time, 'Town hall' AS site, latitude, longitude, 15 + 0.8 * pm25_atm_a AS pm25
    FROM air WHERE sensor = 'elm_street' AND time < now() - INTERVAL '42 hours'`;
  await cluster.importCsv("agency", [(await cluster.overlay("sql", "-q", "--format", "csv", hours)).trim()]);
  const columns = "--site site --value pm25 --latitude latitude --longitude longitude --interval 1h --checked";
  await cluster.overlay("table", "declare", "agency", ...columns.split(" "));

  await go(page, "Sensors");
  await sensor(page, "Elm Street").click();
  await page.getByRole("link", { name: "Calibrate" }).click();
  await button(page, "Test and apply").click();
  await expect(page.getByRole("dialog")).toContainText("with this calibration");
  await inspect(page, "calibration");
  await submit(page, "Apply");
  await expect(region(page, "Stored calibrations")).toContainText("agency:Town hall");
}

async function getReport(page: Page) {
  await go(page, "Publish", "Report");
  await page.getByLabel("Title").fill("Report for the council");
  await page.getByLabel("Show the names").check();
  const report = (await download(page, "Download the report")).toString();
  for (const part of ["Report for the council", "Elm Street", "<script>"])
    expect(report.includes(part), part).toBe(true);
  await inspect(page, "report");
  await page.getByLabel("Period").selectOption({ index: 1 });
  const yearly = (await download(page, "Download the report")).toString();
  expect(yearly.includes("Verdicts, from the worst")).toBe(true);
}

async function go(page: Page, name: string, tab?: string) {
  const links = page.getByRole("navigation", { name: "Pages" }).getByRole("link");
  await expect(links).toHaveText(["Map", "Sensors", "Alerts", "Publish", "Settings", "Engine"]);
  await expect(links.last()).toBeInViewport({ ratio: 1 });
  await links.filter({ hasText: name }).click();
  if (tab) await button(page, tab).click();
}

function sensor(page: Page, name: string) {
  return region(page, "Sensors").getByRole("link", { name });
}

async function submit(page: Page, action: string) {
  await button(page.getByRole("dialog"), action).click();
  await expect(page.getByRole("dialog")).toHaveText([]);
}

/** Checks that a step fits the screen, is accessible and shows no command, and takes its picture. */
async function inspect(page: Page, step: string) {
  const { width } = page.viewportSize()!;
  const directory = process.env.OVERLAY_SCREENSHOTS;
  if (directory) await page.screenshot({ path: join(directory, `${width}-${step}.png`) });
  expect.soft(await page.evaluate(() => document.documentElement.scrollWidth), step).toBe(width);
  expect.soft(await violations(page), step).toEqual([]);
  expect.soft((await page.getByRole("main").innerText()).match(/.*(\boverlay | --)[a-z].*/g), step).toBeNull();
}
