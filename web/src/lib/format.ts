// Formats quantities with their units. An unknown quantity is shown as a dash.

const UNKNOWN = "–";
const whole = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const significant = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 3 });
const abbreviated = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 3 });

/** Rounds to three significant digits, but keeps every digit before the point. */
export function number(value: number): string {
  if (Number.isNaN(value)) return UNKNOWN;
  return (Math.abs(value) >= 100 ? whole : significant).format(value);
}

export function compact(value: number): string {
  return abbreviated.format(value);
}

export function count(value: number, singular: string, plural = `${singular}s`): string {
  return `${whole.format(value)} ${value === 1 ? singular : plural}`;
}

export function percent(fraction: number | null): string {
  return fraction === null ? UNKNOWN : `${whole.format(fraction * 100)}%`;
}

export function bytes(value: number | null): string {
  if (value === null) return UNKNOWN;
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), units.length - 1);
  return `${number(value / 1024 ** power)} ${units[power]}`;
}

export function duration(ms: number | null): string {
  if (ms === null) return UNKNOWN;
  if (ms < 1000) return `${number(Math.round(ms * 10) / 10)} ms`;
  if (ms < 120_000) return `${number(ms / 1000)} s`;
  if (ms < 7_200_000) return `${whole.format(ms / 60_000)} min`;
  return `${number(ms / 3_600_000)} h`;
}

export function capitalize(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

export function sum<T>(items: readonly T[], value: (item: T) => number): number {
  return items.reduce((total, item) => total + value(item), 0);
}

/** Returns the smallest of 1, 2 or 5 times a power of ten that is at least `value`. */
export function roundStep(value: number): number {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * ([1, 2, 5].find((factor) => factor * power >= value) ?? 10);
}

/** Gives a message of the node a capital letter and a full stop. */
export function sentence(message: string): string {
  return capitalize(message) + (/[.?!]$/.test(message) ? "" : ".");
}
