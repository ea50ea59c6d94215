// Puts the summary of an area into words that claim no more than the sensors show.

import { capitalize } from "../lib/format";
import type { Summary } from "./api";
import { fill, plural, texts, type IndexTexts } from "./language";

/** With fewer sensors than this, the page says that they are few. */
const SENSORS_MIN = 5;
/** Warnings at up to this share of the sensors, such as from a barbecue, do not hide the category of the area. */
const ISOLATED_SHARE_MAX = 0.05;

/**
 * Returns a sentence such as `Air quality is good but getting worse.` A warning replaces the category and the trend.
 * `staleTime` is the time of the summary, if it is too old to describe the present.
 */
export function describeAir(summary: Summary, index: IndexTexts, staleTime?: string): string {
  const { subject, categories } = index;
  const { warning } = summary;
  if (warning) {
    const category = categories[warning.category - 1]!.name;
    if (staleTime) return fill(texts().warning.past, { category, time: staleTime });
    const sentence = plural(texts().warning.area, warning.sensors, { category });
    if (warning.sensors > ISOLATED_SHARE_MAX * summary.sensors) return sentence;
    const area = describeAir({ ...summary, warning: null }, index);
    return `${sentence} ${fill(texts().headline.elsewhere, { advice: area })}`;
  }
  if (summary.category === null) return texts().headline.unknown;
  const { level } = categories[summary.category - 1]!;
  const place = summary.sensors === 1 ? "single" : summary.is_wide ? "wide" : "area";
  if (staleTime) return capitalize(fill(texts().past[place], { subject, level, time: staleTime }));
  return capitalize(fill(texts().present[place], { subject, level, trend: describeTrend(summary) }));
}

function describeTrend({ trend, category }: Summary): string {
  if (trend === "worsening" && category === 1) return texts().trend.butWorsening;
  if (trend === "improving" && category! > 2) return texts().trend.butImproving;
  return trend ? texts().trend[trend] : "";
}

/** Says how many of the `total` sensors the summary rests on, how they are calibrated, and what they cannot tell. */
export function describeBasis(summary: Summary, total: number): string {
  const { basis } = texts();
  const count = summary.sensors;
  const isFew = count < SENSORS_MIN;
  const method = count === 1 ? basis.single : count === 2 ? basis.pair : isFew ? basis.few : basis.many;
  const others = total > count ? fill(basis.others, { count: total - count }) : "";
  const sentences = [fill(method, { count, others }), describeCalibration(summary)];
  if (summary.is_wide) sentences.push(basis.wide);
  else if (isFew) sentences.push(basis.elsewhere);
  return sentences.join(" ");
}

function describeCalibration({ sensors, calibrated, corrected }: Summary): string {
  const { calibration } = texts();
  // The values may come from reference monitors, or have been corrected before they arrived.
  if (calibrated + corrected === 0) return calibration.none;
  if (calibrated === sensors) return plural(calibration.allLocal, sensors);
  if (corrected === sensors) return plural(calibration.allGeneral, sensors);
  const sentences = [];
  if (calibrated > 0) sentences.push(plural(calibration.local, calibrated));
  if (corrected > 0) sentences.push(plural(calibration.general, corrected));
  return sentences.join(" ");
}
