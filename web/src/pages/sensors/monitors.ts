// Finds the reference that `overlay calibrate` chooses if no site is named.

import { select } from "../../api/select";
import type { TableDescription } from "../../api/types";
import { identifier, literal } from "../../lib/sql";
import { during, type Place, type Sensor } from "./pairs";

/** The command needs six pairs to fit and six to test. */
const HOURS_MIN = 12;

/** Returns the nearest agency monitor with data in the sensor's period. A table that fails is skipped. */
export async function nearestMonitor(sensor: Sensor, tables: TableDescription[], signal: AbortSignal) {
  const searched = tables.filter(({ declaration }) => !declaration || declaration.is_checked);
  const found = await Promise.all(
    searched.map(({ name }) => candidates(sensor, name, "is_agency", signal).catch(() => [])),
  );
  return nearest(found.flat());
}

/** Returns the nearest other site of a table with data in the sensor's period, preferably an agency's. */
export async function nearestSite(sensor: Sensor, table: string, signal: AbortSignal) {
  return nearest(await candidates(sensor, table, "true", signal));
}

/** Returns the best two sites of a table that satisfy a SQL condition. The second shows that there is a choice. */
function candidates(sensor: Sensor, table: string, condition: string, signal: AbortSignal) {
  const { latitude, longitude } = sensor;
  const distance = Number.isNaN(latitude)
    ? "NULL::double"
    : `distance_km(latitude, longitude, ${latitude}, ${longitude})`;
  const isOther = table === sensor.table ? `site_id <> ${literal(sensor.id)}` : "true";
  const sql = `SELECT site_id, min(${distance}) AS km, bool_or(is_agency) AS of_agency
    FROM ${identifier(`${table}_checked`)} WHERE ${during(sensor)} AND ${condition} AND ${isOther} AND value IS NOT NULL
    GROUP BY site_id HAVING count(*) >= ${HOURS_MIN} ORDER BY of_agency DESC, km NULLS LAST, site_id LIMIT 2`;
  return select(sql, "UTC", signal, (row) => ({
    table,
    id: row.text(0),
    km: row.number(1),
    isAgency: row.text(2) === "true",
  }));
}

/** Returns null instead of guessing among sites whose distances are unknown. */
function nearest(sites: (Place & { km: number; isAgency: boolean })[]): Place | null {
  const agencies = sites.filter(({ isAgency }) => isAgency);
  const eligible = agencies.length > 0 ? agencies : sites;
  if (eligible.length === 1) return eligible[0]!;
  return eligible.filter(({ km }) => !Number.isNaN(km)).sort((a, b) => a.km - b.km)[0] ?? null;
}
