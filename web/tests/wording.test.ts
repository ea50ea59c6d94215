// Tests the sentences of the public page, without a browser or a node.

import { expect, test } from "@playwright/test";
import type { Summary } from "../src/public/api";
import { describeAir, describeBasis, describeTime } from "../src/public/wording";

const TOWN: Summary = {
  ...{ aqi: 20, category: 1, trend: null, worst_category: 1, worst_sensors: 30, is_wide: false },
  ...{ sensors: 30, calibrated: 0, corrected: 0 },
};
const CATEGORIES = {
  us: ["Good", "Moderate", "Unhealthy for Sensitive Groups"],
  uk: ["Low"],
  canada: ["Low Risk"],
};

function air(summary: Partial<Summary>, name: keyof typeof CATEGORIES = "us", staleTime?: string): string {
  const categories = CATEGORIES[name].map((name) => ({ name, from: 0, color: "", advice: "" }));
  const scale = { name, categories, label: "", advice_source: "", advice_url: "" };
  return describeAir({ ...TOWN, ...summary }, scale, { isWide: false, staleTime });
}

test("the headline names the category and a known trend, and an old one is in the past tense", () => {
  expect(air({})).toBe("Air quality is good.");
  expect(air({ trend: "worsening" })).toBe("Air quality is good but getting worse.");
  expect(air({ category: 3, trend: "improving" })).toBe(
    "Air quality is unhealthy for sensitive groups, but improving.",
  );
  expect(air({ category: 2, trend: "steady", sensors: 1 })).toBe("At one sensor, air quality is moderate and steady.");
  expect(air({}, "uk")).toBe("Air pollution is low.");
  expect(air({}, "canada")).toBe("The health risk from the air is low.");
  const time = describeTime(Date.parse("2024-07-01T02:05Z"), "America/Los_Angeles");
  expect(air({ trend: "improving" }, "us", time)).toBe("On Sun 19:05 PDT, air quality was good.");
});

test("the basis counts the sensors and their calibrations", () => {
  const basis = (summary: Partial<Summary>) => describeBasis({ ...TOWN, ...summary }, 30, false);
  expect(basis({})).toBe("The median of 30 sensors. No calibration has been applied here.");
  expect(basis({ calibrated: 30 })).toContain("All are calibrated against a reference monitor.");
  expect(basis({ corrected: 30 })).toContain("All have a general correction, but no local calibration.");
  expect(basis({ calibrated: 1, corrected: 2 })).toContain(
    "1 is calibrated against a reference monitor, and 2 have a general correction.",
  );
  expect(basis({ sensors: 4 })).toMatch(/^The median of only 4 sensors \(26 more .*The air elsewhere may differ\.$/);
  expect(basis({ sensors: 5 })).not.toMatch(/only|elsewhere/);
});
