// The session time zone, which the SQL and Air pages share.

import { stored } from "../lib/stored";
import { Select } from "./controls";

export const timeZone = stored("time_zone", "UTC");

/** Air-quality regulations use standard time, for which these zones have a fixed offset. Their sign is inverted. */
const FIXED_ZONES = Array.from({ length: 27 }, (_, index) => 12 - index)
  .filter((hours) => hours !== 0)
  .map((hours) => `Etc/GMT${hours > 0 ? "+" : ""}${hours}`);
const ZONES = ["UTC", Intl.DateTimeFormat().resolvedOptions().timeZone, ...Intl.supportedValuesOf("timeZone")];

export function TimeZoneSelect() {
  const options = [...new Set([...ZONES, ...FIXED_ZONES, timeZone.value])];
  return (
    <Select label="Time zone" value={timeZone.value} options={options} onChange={(zone) => (timeZone.value = zone)} />
  );
}
