// Tests the languages, the warnings and the address of the public page. The tests supply the state of the sensors.

import type { Page } from "@playwright/test";
import type { IndexScale } from "../src/map/readings";
import type { Network, PublicSite, Summary } from "../src/public/api";
import { indexTexts, LANGUAGES } from "../src/public/language";
import { Cluster } from "./cluster";
import { button, expect, region, select, seriousViolations, test as base } from "./fixtures";

const test = base.extend({ cluster: [({}, use) => Cluster.runSingleNode(use), { scope: "worker" }] });
test.use({ locale: "de-DE", viewport: { width: 360, height: 740 } });

let published: Network;

test.beforeAll(async ({ cluster }) => {
  await cluster.writeLines(
    [0, 1, 2].map((hours) => `air,sensor=Park,lat=48.78,lon=9.18 pm25=5.5 ${Date.now() - hours * 3_600_000}`),
  );
  await cluster.overlay(..."table declare air --site sensor --value pm25 --latitude lat --longitude lon".split(" "));
  await cluster.overlay("publish", "air", "--names", "--text", "Siehe https://example.org/rauch.");
  published = await (await fetch(`${cluster.url}/api/v1/public/air`)).json();
});

/** Serves a sensor with an interval and an unconfirmed one, and makes an open page request them. */
async function serve(page: Page, air: "clean" | "smoke") {
  const park: PublicSite = { ...published.sites[0]!, value_low: 2.5, value_high: 9 };
  const farm = { ...park, id: "farm", name: "Hof", latitude: 48.8, status: "unconfirmed", reading: 1678 };
  const json: Network = { ...structuredClone(published), sites: [{ ...farm, aqi: null, value: null }, park] };
  if (air === "smoke") {
    park.warning = { kind: "rising", parameter: "PM2.5", value: 150, aqi: 225, category: 5 };
    park.may_miss_smoke = false;
    json.summary.warning = { aqi: 225, category: 5, sensors: 1, is_widespread: true };
  }
  await page.route("**/api/v1/public/air", (route) => route.fulfill({ json }));
  await page.evaluate(() => dispatchEvent(new Event("visibilitychange")));
}

/** Imitates Chrome's translator, which puts an element in the place of each text. */
function translate() {
  for (const parent of document.querySelectorAll("main *")) {
    for (const node of [...parent.childNodes]) {
      if (node instanceof Text)
        node.replaceWith(Object.assign(document.createElement("font"), { textContent: node.data }));
    }
  }
}

test("the English texts of every index are those of the node", async ({ cluster }) => {
  const { indices }: { indices: IndexScale[] } = await (await fetch(`${cluster.url}/api/v1/air-rules`)).json();
  for (const index of indices) {
    const categories = index.categories.map(({ name, advice }) => ({ name, advice }));
    expect(indexTexts(index)).toMatchObject({ label: index.label, source: index.advice_source, categories });
  }
});

test("the page follows the browser's language, states errors, and remembers its visitor", async ({ page, cluster }) => {
  await serve(page, "clean");
  await page.goto(`${cluster.url}/public/air`);
  await expect(page.locator("html")).toHaveAttribute("lang", "de");
  await expect(page.getByRole("link", { name: /example/ })).toHaveAttribute("href", "https://example.org/rauch");
  await expect(region(page, "Sensoren").getByRole("listitem")).toHaveText([
    /^Park.*AQI 31 · Gut$/,
    /^Hof.*Unbestätigt · PM2.5 1\.678 µg\/m³$/,
  ]);
  await button(page, /^Park/).click();
  await expect(region(page, "Park")).toContainText(/In 9 von 10 Fällen .* zwischen 2,5 und 9 µg\/m³/);
  await select(page, "Zeitraum").selectOption("Heute");
  await expect(region(page, "Park")).toContainText("18 Uhr");
  await select(page, "Zeitraum").selectOption("Letzte 30 Tage");
  await expect(page.locator(".marks span")).toHaveCount(5);
  expect(await page.evaluate(() => document.documentElement.scrollWidth)).toBe(360);
  await page.goBack();
  await expect(region(page, "Sensoren")).toBeVisible();

  // The visitor stands at the unconfirmed sensor.
  await page.context().grantPermissions(["geolocation"]);
  await page.context().setGeolocation({ latitude: 48.8, longitude: 9.18 });
  await button(page, "Sensor in meiner Nähe finden").click();
  await select(page, "Sprache").selectOption("Español");
  await expect(region(page, "Sensor más cercano")).toContainText(/Park.*Buena/);
  await page.reload();
  await expect(region(page, "Sensor más cercano")).toContainText(/Hof.*Sin confirmar.*Park.*Buena/);
  await button(page, "Olvidar mi ubicación").click();
  expect(await page.evaluate(() => Object.keys(localStorage))).toEqual(["overlay.language"]);
});

test("a warning replaces all reassurance, also under a translator and in a frame", async ({ page, cluster }) => {
  await serve(page, "clean");
  await page.goto(`${cluster.url}/public/air?lang=en#site=${published.sites[0]!.id}`);
  await expect(region(page, "Park")).toContainText("It is a good time");
  for (const name of ["Summary", "Park"]) await expect(region(page, name)).toContainText("If you see or smell smoke");
  await page.evaluate(translate);
  await serve(page, "smoke");
  for (const name of ["Summary", "Park"]) {
    await expect(region(page, name)).toContainText(/AQI 31.*Warning.*Very Unhealthy.*avoid all physical activity/);
    await expect(region(page, name)).not.toContainText(/good|9 times/i);
  }
  await page.getByText("Details", { exact: true }).click();
  await expect(region(page, "Summary").getByRole("listitem")).toHaveText([/windows/, /filter/, /mask/]);

  await page.setViewportSize({ width: 320, height: 300 });
  await page.goto(`${cluster.url}/public/air?embed`);
  for (const text of [/^Warnung/, /nicht muttersprachlich/]) await expect(page.getByText(text)).toBeInViewport();
});

/** Returns the words on the screen, except those of the map. */
function visibleWords(): string[] {
  const words = [document.querySelector("select")!.selectedOptions[0]!.text];
  const texts = document.createTreeWalker(document.querySelector("main")!, NodeFilter.SHOW_TEXT);
  while (texts.nextNode()) {
    const range = document.createRange();
    range.selectNode(texts.currentNode);
    const { top, width } = range.getBoundingClientRect();
    if (width === 0 || top >= innerHeight || texts.currentNode.parentElement!.closest(".map")) continue;
    words.push(...(range.toString().match(/\S+/g) ?? []));
  }
  return words;
}

test("a phone's first screen answers in at most 45 words, in every situation and language", async ({
  page,
  cluster,
}) => {
  const rising = (aqi: number, category: number): Partial<PublicSite> => ({
    warning: { kind: "rising", parameter: "PM2.5", value: 50, aqi, category },
  });
  const local = (aqi: number, category: number) => ({ aqi, category, sensors: 1, is_widespread: false });
  const faulty = { status: "unconfirmed", aqi: null, reading: 1678 };
  const [GREEN, ORANGE, RED] = ["rgb(0, 228, 0)", "rgb(255, 126, 0)", "rgb(224, 0, 0)"];
  // Each has the changes of the summary, of the bakery and of the visitor's sensor, and then what the page shows.
  const situations: [Partial<Summary>, Partial<PublicSite>, Partial<PublicSite>, color: string, text: RegExp][] = [
    [{ trend: "steady", may_miss_smoke: true }, {}, {}, GREEN, /^AQI 31 Air quality is good\. Steady Enjoy/],
    [{ aqi: 168, category: 4 }, { aqi: 276 }, { aqi: 160 }, RED, /^AQI 168 Air quality is unhealthy\. Limit/],
    [
      { aqi: 168, category: 4, trend: "worsening", warning: local(400, 6) },
      rising(400, 6),
      faulty,
      RED,
      /^AQI 168 Air quality is unhealthy\. Getting worse Limit .* Warning near Bakery: Hazardous .*Unconfirmed/,
    ],
    [
      { aqi: 120, category: 3, trend: "worsening", warning: local(400, 6) },
      rising(400, 6),
      { aqi: 250 },
      ORANGE,
      /^AQI 120 .* Near you: Avoid outdoor exertion.* Warning near Bakery: Hazardous/,
    ],
    [{}, {}, { may_miss_smoke: true }, GREEN, /^AQI 31 Air quality is good\. Enjoy .* If you see or smell smoke/],
    [
      { trend: "worsening", warning: local(120, 3) },
      { ...rising(120, 3), name: null },
      { name: null },
      GREEN,
      /^AQI 31 Air quality is good\. Getting worse Warning 2\.2 km north of centre: Unhealthy for .* Near there: Children/,
    ],
    [
      { warning: { ...local(120, 3), is_widespread: true } },
      rising(130, 3),
      rising(120, 3),
      ORANGE,
      /^AQI 120 Air quality is unhealthy for sensitive groups\. Up from AQI 31 Children.* Warning near Bakery/,
    ],
    [
      { is_wide: true, trend: "worsening" },
      { aqi: 697, name: "Fresno - Sierra Skypark" },
      { name: "Portland Near Road" },
      GREEN,
      /^AQI 31 Air quality is typically good\. Getting worse Worse near Fresno .* Near there: Everyone should avoid/,
    ],
  ];
  const park = { ...published.sites[0]!, may_miss_smoke: false };
  const home = { latitude: park.latitude - 0.02, longitude: park.longitude, accuracy: 20 };
  await page.addInitScript((home) => localStorage.setItem("overlay.position", home), JSON.stringify(home));
  await page.setViewportSize({ width: 390, height: 750 });
  for (const [summary, bakery, own, color, text] of situations) {
    const json: Network = {
      ...published,
      title: "Air in our town",
      summary: { ...published.summary, sensors: 3, trend: null, may_miss_smoke: false, ...summary },
      sites: [
        park,
        { ...park, id: "bakery", name: "Bakery", latitude: park.latitude + 0.02, ...bakery },
        { ...park, id: "clinic", name: "Clinic", latitude: home.latitude, ...own },
      ],
    };
    await page.route("**/api/v1/public/air", (route) => route.fulfill({ json }));
    await page.goto(`${cluster.url}/public/air?lang=en`);
    await expect(page.locator(".headline .figure")).toHaveCSS("background-color", color);
    const words = await page.evaluate(visibleWords);
    expect(words.join(" ").replace("English Air in our town ", "")).toMatch(text);
    expect(words.length, words.join(" ")).toBeLessThanOrEqual(45);
    if (bakery.warning?.category === 6)
      await expect(page.locator(".headline details")).toContainText("Near there: Everyone");
    expect(await seriousViolations(page)).toEqual([]);
    for (const code of Object.keys(LANGUAGES)) {
      await page.locator("header select").selectOption(code);
      for (const part of [".headline", ".nearest"]) await expect(page.locator(part)).toBeInViewport({ ratio: 1 });
      await expect(page.locator(".map")).toBeInViewport({ ratio: 0.5 });
    }
  }
});

test("the bare address leads a visitor to the page, which links to the console", async ({
  page,
  cluster,
  allowedErrors,
}) => {
  allowedErrors.push(/status of 401/);
  const json = { error: { reason: "ACCESS_TOKEN", message: "a token is required" } };
  await page.route("**/api/v1/events*", (route) => route.fulfill({ status: 401, json }));
  await page.goto(cluster.url);
  await page.getByRole("link", { name: "Anmeldung für Betreiber" }).click();
  await expect(page.getByRole("link", { name: "Air quality" })).toHaveAttribute("href", "/public/air");
  await expect(page.getByLabel("Access token")).toBeVisible();
});
