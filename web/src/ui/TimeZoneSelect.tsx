// The session time zone, which the pages share.

import { stored } from "../lib/stored";
import { Select } from "./controls";

export const timeZone = stored("time_zone", "UTC");

/** Air-quality regulations use standard time, for which these time zones have a fixed offset. Their sign is inverted. */
const FIXED_TIME_ZONES = Array.from({ length: 27 }, (_, index) => 12 - index)
  .filter((hours) => hours !== 0)
  .map((hours) => `Etc/GMT${hours > 0 ? "+" : ""}${hours}`);
const TIME_ZONES = ["UTC", Intl.DateTimeFormat().resolvedOptions().timeZone, ...Intl.supportedValuesOf("timeZone")];

export function TimeZoneSelect() {
  const options = [...new Set([...TIME_ZONES, ...FIXED_TIME_ZONES, timeZone.value])];
  return (
    <Select label="Time zone" value={timeZone.value} options={options} onChange={(name) => (timeZone.value = name)} />
  );
}
