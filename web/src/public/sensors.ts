// Prepares the sites of a response for the map, the list and the search for the nearest one.

import { useMemo } from "preact/hooks";
import { describeStatus, scaleOf, SILENT, span, UNUSABLE, type Scale } from "../map/readings";
import type { MapSite } from "../map/view";
import { now, type Network, type PublicSite } from "./api";

/** The mean radius of the Earth. */
const EARTH_KM = 6371;
const RADIANS = Math.PI / 180;
const DIRECTIONS = ["N", "NE", "E", "SE", "S", "SW", "W", "NW"];
/** The statuses whose words in the console assume knowledge of sensors or of Overlay. */
const VISITOR_WORDS = new Map([
  ["channels disagree", "Inconsistent readings"],
  ["channel missing", "Sensor partly failed"],
  ["flagged", "Withheld by the operator"],
  ["no humidity", "Humidity missing"],
  ["too few hours", "Too few readings"],
  ["no index", "Cannot be rated"],
]);

export type Point = Pick<PublicSite, "latitude" | "longitude">;

/** The arrays have one element for each site. */
export interface Sensors {
  sites: PublicSite[];
  places: MapSite[];
  /** The index, or NaN. */
  measures: number[];
  /** The category from 0, `SILENT` or `UNUSABLE`. */
  classes: Int8Array;
  scale: Scale;
}

/** Keeps each part of the result until its content changes, so that a response without news draws nothing. */
export function useSensors({ sites, scale: index, fresh_max_ms }: Network): Sensors {
  const scale = useMemo(() => scaleOf(index), [index.name]);
  const placesKey = useMemo(
    () => sites.map((site) => `${site.latitude} ${site.longitude} ${site.name}`).join(),
    [sites],
  );
  const places = useMemo(() => toPlaces(sites), [placesKey]);

  // Readings also expire while the server does not answer.
  const fresh_ms = now() - fresh_max_ms;
  const states = sites.map((site) =>
    site.status === "silent" || site.last_seen < fresh_ms ? SILENT : (site.aqi ?? UNUSABLE),
  );
  const { measures, classes } = useMemo(
    () => ({
      measures: states.map((state) => (state < 0 ? NaN : state)),
      classes: Int8Array.from(states, (state) => (state < 0 ? state : scale.classify(state))),
    }),
    [states.join(), scale],
  );
  return { sites, places, measures, classes, scale };
}

/** Returns text such as `AQI 28 · Good`, or the reason why a site has no index. */
export function describeSensor({ sites, measures, classes, scale }: Sensors, site: number): string {
  const category = scale.classes[classes[site]!];
  if (category) return `${scale.label} ${measures[site]} · ${category.label}`;
  const { status } = sites[site]!;
  return classes[site] === SILENT ? "Silent" : (VISITOR_WORDS.get(status) ?? describeStatus(status));
}

export function describeAge({ sites }: Sensors, site: number): string {
  return `${span(now() - sites[site]!.last_seen)} ago`;
}

/** Returns the distance on a great circle, by the haversine formula. */
export function distance_km(from: Point, to: Point): number {
  const north = Math.sin(((to.latitude - from.latitude) * RADIANS) / 2);
  const east = Math.sin(((to.longitude - from.longitude) * RADIANS) / 2);
  const haversine = north ** 2 + Math.cos(from.latitude * RADIANS) * Math.cos(to.latitude * RADIANS) * east ** 2;
  return 2 * EARTH_KM * Math.asin(Math.min(1, Math.sqrt(haversine)));
}

/** Names the sites that have no name by their position, so that a visitor can choose one without the map. */
function toPlaces(sites: PublicSite[]): MapSite[] {
  const centre = centreOf(sites);
  return sites.map(({ name, latitude, longitude }) => ({
    name: name || describePosition({ latitude, longitude }, centre),
    latitude,
    longitude,
    isUnnamed: !name,
  }));
}

function describePosition(point: Point, centre: Point): string {
  const km = distance_km(centre, point);
  if (km < 0.05) return "At the centre";
  const east = (point.longitude - centre.longitude) * Math.cos(centre.latitude * RADIANS);
  const direction = DIRECTIONS.at(Math.round((Math.atan2(east, point.latitude - centre.latitude) / Math.PI) * 4));
  return `${km.toFixed(km < 100 ? 1 : 0)} km ${direction} of centre`;
}

/** Returns the median of each coordinate, which one misplaced sensor does not move. */
function centreOf(points: Point[]): Point {
  function median(axis: keyof Point): number {
    const sorted = new Float64Array(points.map((point) => point[axis])).sort();
    return (sorted[(points.length - 1) >> 1]! + sorted[points.length >> 1]!) / 2;
  }
  return { latitude: median("latitude"), longitude: median("longitude") };
}
