// Loads the names of the places in view, for a map without tiles.

import type { Place, View } from "./view";

/** At this zoom level, a large screen shows about one cell of towns. */
const TOWNS_ZOOM_MIN = 8;

/** Returns the places that may be in view, with the cities first. */
export async function loadPlaces({ zoom, bounds }: View): Promise<Place[]> {
  const { CELL_DEGREES, groups } = await import("virtual:places");
  const [west, south, east, north] = bounds.map((degrees, edge) =>
    Math.floor((degrees + (edge % 2 === 0 ? 180 : 90)) / CELL_DEGREES),
  ) as View["bounds"];
  const names = ["cities"];
  for (let column = west; column <= east && zoom >= TOWNS_ZOOM_MIN; column++) {
    for (let row = south; row <= north; row++) names.push(`towns_${column}_${row}`);
  }
  const modules = await Promise.all(names.flatMap((name) => groups[name]?.() ?? []));
  return modules.flatMap((module) =>
    module.default.split("\n").map((line) => {
      const [name, latitude, longitude] = line.split("\t");
      return { name: name!, latitude: Number(latitude), longitude: Number(longitude) };
    }),
  );
}

/** Returns a string that changes when `loadPlaces` may return other places. */
export function placesVersion({ zoom, bounds }: View): string {
  return zoom < TOWNS_ZOOM_MIN ? "" : bounds.map(Math.floor).join();
}
