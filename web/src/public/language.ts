// Provides the texts and the formats of the visitor's language. A component that uses them follows a change of it.

import { computed, signal } from "@preact/signals";
import de from "./languages/de.json" with { type: "json" };
import en from "./languages/en.json" with { type: "json" };
import es from "./languages/es.json" with { type: "json" };
import fr from "./languages/fr.json" with { type: "json" };

export type Texts = typeof en;
type Values = Record<string, string | number>;

export interface IndexTexts {
  label: string;
  /** The subject of the headline, of which a category's `level` is the predicate. */
  subject: string;
  source: string;
  /** `short` replaces `name` in the legend. */
  categories: { name: string; short?: string; level: string; advice: string }[];
}

export const LANGUAGES: Record<string, Texts> = { en, es, de, fr };
const MILE_KM = 1.609344;
/** The regions that use miles, and their time zones. Browsers all over the world are set to American English. */
const MILE_ZONES: Record<string, RegExp> = { US: /^(America\/|Pacific\/Honolulu)/, GB: /^Europe\/London/ };

/** A tag such as `es-MX`, whose language is one of `LANGUAGES`. */
export const locale = signal("en");
export const language = computed(() => languageOf(locale.value));
const whole = computed(() => new Intl.NumberFormat(locale.value, { maximumFractionDigits: 0 }));
const significant = computed(() => new Intl.NumberFormat(locale.value, { maximumSignificantDigits: 3 }));

/** Returns the first known language of `chosen` and `browser`, or English, with the browser's region for it. */
export function negotiate(chosen: string[], browser: readonly string[]): string {
  const known = [...chosen, ...browser].map(languageOf).find((code) => Object.hasOwn(LANGUAGES, code)) ?? "en";
  // Some systems report tags that `Intl` rejects, such as `en-US@posix`.
  return browser.find((tag) => languageOf(tag) === known && /^[a-z]{2}-([a-z]{2}|\d{3})$/i.test(tag)) ?? known;
}

function languageOf(tag: string): string {
  return tag.split("-")[0]!.toLowerCase();
}

export function texts(): Texts {
  return LANGUAGES[language.value]!;
}

export function indexTexts({ name }: { name: string }): IndexTexts {
  return texts().indices[name as keyof Texts["indices"]];
}

/** Replaces placeholders such as `{count}`. */
export function fill(text: string, values: Values): string {
  return text.replace(/\{(\w+)\}/g, (placeholder, name) => {
    const value = values[name] ?? placeholder;
    return typeof value === "number" ? number(value) : value;
  });
}

/** Fills the form that suits `count`. */
export function plural(forms: { one: string; other: string }, count: number, values: Values = {}): string {
  const isOne = new Intl.PluralRules(locale.value).select(count) === "one";
  return fill(isOne ? forms.one : forms.other, { count, ...values });
}

/** Rounds to three significant digits, but keeps every digit before the point. */
export function number(value: number): string {
  return (Math.abs(value) >= 100 ? whole : significant).value.format(value);
}

/** Returns whether both the visitor and the sites in `timeZone` seem to be in a country that uses miles. */
export function usesMiles(timeZone: string | null): boolean {
  const region = locale.value.split("-")[1]?.toUpperCase() ?? "";
  return MILE_ZONES[region]?.test(timeZone ?? "") ?? false;
}

export function formatDistance(km: number, timeZone: string | null): string {
  const [length, unit] = usesMiles(timeZone) ? [km / MILE_KM, "mi"] : [km, "km"];
  const rounded = Number(length.toFixed(length < 10 ? 1 : 0));
  return `${number(Math.max(0.1, rounded))} ${unit}`;
}

/** Formats an instant as `Thu 2:05 PM PST` or `Do., 14:05 MEZ`. */
export function formatTime(ms: number, timeZone: string): string {
  const parts = { weekday: "short", hour: "numeric", minute: "2-digit", timeZoneName: "short" } as const;
  return new Date(ms).toLocaleString(locale.value, { timeZone, ...parts });
}

/** Formats an age in one unit, rounded down. */
export function formatAge(ms: number): string {
  const { age } = texts();
  const seconds = Math.max(0, Math.floor(ms / 1000));
  if (seconds < 60) return fill(age.seconds, { count: seconds });
  if (seconds < 3600) return fill(age.minutes, { count: Math.floor(seconds / 60) });
  if (seconds < 48 * 3600) return fill(age.hours, { count: Math.floor(seconds / 3600) });
  return fill(age.days, { count: Math.floor(seconds / 86_400) });
}
