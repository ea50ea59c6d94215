// Divides a long history into the stretches of days that the node can read at once.

import { DAY_MS, fromWallClock, wallClock } from "../../lib/time";
import type { Site } from "./data";
import type { Range } from "./flags";

/** Returns the stretch that contains an instant. They are counted back from the last reading, so playback seldom changes it. */
export function stretchAt({ days_max, first_ms, last_ms }: Site, time_ms: number, timeZone: string): Range {
  if (!days_max) return { from_ms: -Infinity, to_ms: Infinity };
  const midnight = (ms: number) => Math.floor(wallClock(ms, timeZone) / DAY_MS) * DAY_MS;
  const length_ms = days_max * DAY_MS;
  const lastDay = midnight(last_ms || first_ms);
  const day = Math.min(midnight(Math.max(time_ms, first_ms)), lastDay);
  const end = lastDay + DAY_MS - Math.floor((lastDay - day) / length_ms) * length_ms;
  return { from_ms: fromWallClock(end - length_ms, timeZone), to_ms: fromWallClock(end, timeZone) };
}
