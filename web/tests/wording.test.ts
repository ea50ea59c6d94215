// Tests the sentences of the public page, without a browser or a node.

import { expect, test } from "@playwright/test";
import { formatMeasure, scaleOf } from "../src/map/readings";
import type { Network, PublicSite, Summary } from "../src/public/api";
import { formatDistance, formatTime, indexTexts, LANGUAGES, locale, negotiate } from "../src/public/language";
import { briefAdvice, describeAir, describeBasis, findWorse } from "../src/public/wording";

const TOWN: Summary = {
  ...{ aqi: 20, category: 1, trend: null, is_wide: false },
  ...{ sensors: 30, calibrated: 0, corrected: 0, warning: null, may_miss_smoke: false },
};

function air(summary: Partial<Summary>, name = "us", staleTime?: string): string {
  return describeAir({ ...TOWN, ...summary }, indexTexts({ name }), staleTime);
}

/** Replaces each text with its placeholders, and an empty one with null. */
function shapeOf(part: string | object): unknown {
  if (typeof part === "string") return part ? (part.match(/\{.*?\}/g) ?? []).sort() : null;
  return Object.fromEntries(Object.entries(part).map(([key, value]) => [key, shapeOf(value)]));
}

test.afterEach(() => void (locale.value = "en"));

test("Canada's index has no number above 10", () => {
  const categories = [1, 11].map((from) => ({ from, name: "", color: "#000000", advice: "" }));
  const scale = scaleOf({ name: "", label: "AQHI", advice_source: "", advice_url: "", shown_max: 10, categories });
  expect([10, 11, 22].map((index) => formatMeasure(index, scale))).toEqual(["10", "10+", "10+"]);
});

test("all languages have the same keys and placeholders", () => {
  for (const [code, texts] of Object.entries(LANGUAGES)) expect(shapeOf(texts), code).toEqual(shapeOf(LANGUAGES.en!));
});

test("a chosen language comes before the browser's, and English last", () => {
  expect(negotiate([""], ["it-IT", "es-MX", "en"])).toBe("es-MX");
  expect(negotiate(["constructor", "FR"], ["de", "fr-CA"])).toBe("fr-CA");
  expect(negotiate([], ["ja", "en-US@posix"])).toBe("en");
  expect(negotiate([], [])).toBe("en");
});

test("distances are in miles only if they suit the visitor and the place", () => {
  locale.value = "en-US";
  expect(formatDistance(3.5, "America/Denver")).toBe("2.2 mi");
  expect(formatDistance(3.5, "Europe/Berlin")).toBe("3.5 km");
  locale.value = "de-DE";
  expect(formatDistance(3.5, "America/Denver")).toBe("3,5 km");
});

test("every category of every index has one short sentence of advice", () => {
  for (const [name, { categories }] of Object.entries(LANGUAGES.en!.indices)) {
    for (const at of categories.keys()) expect(briefAdvice({ name }, at + 1)).toMatch(/^(\S+ ){1,8}\S+\.$/);
  }
});

test("a place is named only if the median would wrongly reassure there", () => {
  const categories = [0, 51, 101, 151, 201, 301].map((from) => ({ from, name: "", color: "#000000", advice: "" }));
  const scale = { name: "us", categories };
  const steady = (aqi: number) => ({ aqi, warning: null }) as PublicSite;
  const warned = (kind: string, aqi: number) => ({ aqi: 20, warning: { kind, aqi } }) as PublicSite;
  const warning = { aqi: 180, category: 4, sensors: 2, is_widespread: false };
  const find = (summary: Partial<Summary>, ...sites: PublicSite[]) =>
    findWorse({ summary: { ...TOWN, ...summary }, scale } as Network, sites);

  expect(find({ category: 1 }, steady(20), steady(100))).toBeUndefined();
  expect(find({ category: 4 }, steady(160), steady(276))).toBeUndefined();
  expect(find({ category: 2 }, steady(60), steady(101))).toEqual({ site: 1, category: 3, others: 0, isWarning: false });
  expect(find({ category: 3 }, steady(120), steady(201))).toMatchObject({ site: 1, category: 5 });
  const sites = [warned("nearby", 250), warned("rising", 120), warned("rising", 180)];
  expect(find({ warning }, ...sites)).toEqual({ site: 2, category: 4, others: 2, isWarning: true });
});

test("the headline names the category, and an old one is in the past tense", () => {
  expect(air({})).toBe("Air quality is good.");
  expect(air({ category: 2, sensors: 1 })).toBe("At one sensor, air quality is moderate.");
  expect(air({}, "uk")).toBe("Air pollution is low.");
  expect(air({}, "canada")).toBe("The health risk from the air is low.");
  const time = formatTime(Date.parse("2024-07-01T02:05Z"), "America/Los_Angeles");
  expect(air({}, "us", time)).toMatch(/^On Sun,? 7:05\sPM PDT, air quality was good\.$/);
});

test("the basis counts the sensors and their calibrations", () => {
  const basis = (summary: Partial<Summary>) => describeBasis({ ...TOWN, ...summary }, 30);
  expect(basis({})).toBe("The median of 30 sensors. No calibration has been applied here.");
  expect(basis({ calibrated: 30 })).toContain("All are calibrated against a reference monitor.");
  expect(basis({ corrected: 30 })).toContain("All have a general correction, but no local calibration.");
  expect(basis({ calibrated: 1, corrected: 2 })).toContain(
    "1 is calibrated against a reference monitor. 2 have only a general correction.",
  );
  expect(basis({ sensors: 4 })).toMatch(/^The median of only 4 sensors \(26 more .*The air elsewhere may differ\.$/);
  expect(basis({ sensors: 5 })).not.toMatch(/only|elsewhere/);
});
