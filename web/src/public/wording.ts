// Puts the summary of an area into words that claim no more than the sensors show.

import { capitalize } from "../lib/format";
import type { Network, PublicSite, Summary } from "./api";
import { fill, plural, texts, type IndexTexts, type Texts } from "./language";

/** With fewer sensors than this, the page says that they are few. */
const SENSORS_MIN = 5;
/** The sentence that stands for the agency's advice in each category. */
const BRIEFS: Record<string, (keyof Texts["advice"])[]> = {
  us: ["usual", "few", "sensitive", "limit", "avoid", "none"],
  eu: ["usual", "usual", "few", "sensitive", "sensitive", "limit"],
  uk: ["usual", "few", "sensitive", "limit"],
  india: ["usual", "few", "sensitive", "limit", "avoid", "none"],
  canada: ["usual", "few", "sensitive", "limit"],
};

/** Returns a sentence such as `Air quality is good.` `staleTime` is the time of the summary, if that is old. */
export function describeAir(summary: Summary, { subject, categories }: IndexTexts, staleTime?: string): string {
  const { level } = categories[summary.category! - 1]!;
  const place = summary.sensors === 1 ? "single" : summary.is_wide ? "wide" : "area";
  return capitalize(fill(texts()[staleTime ? "past" : "present"][place], { subject, level, time: staleTime ?? "" }));
}

/** Returns one short sentence of advice for a category, which counts from 1. */
export function briefAdvice({ name }: { name: string }, category: number): string {
  return texts().advice[BRIEFS[name]![category - 1]!];
}

/** Returns whether the advice for a category is more than a hint for very sensitive people. */
export function isHarmful({ name }: { name: string }, category: number): boolean {
  return BRIEFS[name]!.indexOf("few") + 1 < category;
}

/** The worst of the places for which the median index would wrongly reassure. */
export interface Worse {
  site: number;
  category: number;
  /** The number of other such places. */
  others: number;
  isWarning: boolean;
}

/** Finds the sites that have a warning, or an index whose advice is much stricter than that of the median. */
export function findWorse({ summary, scale }: Network, sites: PublicSite[]): Worse | undefined {
  const median = summary.category ?? 0;
  const found = [];
  for (const [site, { aqi, warning }] of sites.entries()) {
    const level = warning?.aqi ?? aqi ?? NaN;
    const category = scale.categories.filter(({ from }) => level >= from).length;
    const isWarning = warning !== null && summary.warning !== null && category > median;
    const isMuchWorse =
      aqi !== null && isHarmful(scale, category) && (category > median + 1 || !isHarmful(scale, median));
    // The place to name is one that has measured the air itself.
    const isInferred = Number(warning?.kind === "nearby");
    if (isWarning || isMuchWorse) found.push({ site, level, category, isWarning, isInferred });
  }
  const [worst] = found.sort((a, b) => a.isInferred - b.isInferred || b.level - a.level);
  if (!worst) return undefined;
  const isWarning = found.some((place) => place.isWarning);
  return { site: worst.site, category: worst.category, others: found.length - 1, isWarning };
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
