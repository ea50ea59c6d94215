// Prepares the sites of a response for the map, the list and the search for the nearest one.

import { useMemo } from "preact/hooks";
import {
  formatMeasure,
  scaleOf,
  SILENT,
  unitSymbol,
  UNUSABLE,
  type IndexScale,
  type Scale,
  type UnitSymbols,
} from "../map/readings";
import type { MapSite } from "../map/view";
import { now, type Network, type PublicSite } from "./api";
import { fill, formatAge, formatDistance, indexTexts, locale, number, texts } from "./language";

/** The mean radius of the Earth. */
const EARTH_KM = 6371;
const RADIANS = Math.PI / 180;

export type Point = Pick<PublicSite, "latitude" | "longitude">;

/** The arrays have one element for each site. */
export interface Sensors {
  sites: PublicSite[];
  places: MapSite[];
  /** The index, or that of the latest readings if they are rising. It is NaN if neighbours give the category. */
  measures: number[];
  /** The category from 0, `SILENT` or `UNUSABLE`. The category of a warning replaces that of the index. */
  classes: Int8Array;
  scale: Scale;
  units: UnitSymbols;
}

/** Keeps each part of the result until its content changes, so that a response without news draws nothing. */
export function useSensors(network: Network): Sensors {
  const sites = network.sites.map((site) => expire(site, network));
  const scale = useMemo(() => translateScale(network.scale), [network.scale.name, locale.value]);
  const placesKey = useMemo(
    () => sites.map((site) => `${site.latitude} ${site.longitude} ${site.name}`).join(),
    [network.sites],
  );
  const places = useMemo(() => toPlaces(network), [placesKey, locale.value]);
  const measures = sites.map(measure);
  const classes = Int8Array.from(sites, (site) => classify(site, scale));
  const markers = useMemo(() => ({ measures, classes }), [measures.join(), classes.join()]);
  return { sites, places, ...markers, scale, units: network.unit_symbols };
}

/** Removes the values that have become too old while the server did not answer. */
function expire(site: PublicSite, { generated_at, fresh_max_ms }: Network): PublicSite {
  const fresh_ms = now() - fresh_max_ms;
  if (site.last_seen >= fresh_ms) return site;
  const warning = generated_at >= fresh_ms ? site.warning : null;
  return { ...site, status: "silent", aqi: null, value: null, reading: null, warning };
}

function measure({ aqi, warning }: PublicSite): number {
  if (warning) return warning.kind === "rising" ? warning.aqi : NaN;
  return aqi ?? NaN;
}

function classify({ status, aqi, warning }: PublicSite, scale: Scale): number {
  if (status === "silent") return SILENT;
  // The readings of its neighbours do not make a sensor usable.
  if (aqi === null && warning?.kind !== "rising") return UNUSABLE;
  return warning ? warning.category - 1 : scale.classify(aqi!);
}

function translateScale(index: IndexScale): Scale {
  const words = indexTexts(index);
  const categories = index.categories.map((category, at) => ({
    ...category,
    name: words.categories[at]!.name,
  }));
  const scale = scaleOf({ ...index, label: words.label, categories });
  return {
    ...scale,
    classes: scale.classes.map((style, at) => ({ ...style, shortLabel: words.categories[at]!.short })),
  };
}

/** Returns text such as `AQI 28 · Good`, or the reason why a site has no index. A warning replaces the category. */
export function describeSensor({ sites, classes, scale, units }: Sensors, site: number): string {
  const { aqi, status, warning, parameter, reading, unit } = sites[site]!;
  const reasons: Record<string, string> = texts().status;
  const parts = [
    aqi === null ? (reasons[status] ?? reasons["no index"]) : `${scale.label} ${formatMeasure(aqi, scale, String)}`,
  ];
  if (status === "unconfirmed" && reading !== null)
    parts.push(describeReading(parameter!, reading, unitSymbol(unit ?? "", units)));
  const category = scale.classes[warning ? warning.category - 1 : classes[site]!]?.label;
  if (warning) {
    const figure = formatMeasure(warning.aqi, scale, String);
    parts.push(fill(texts().warning[warning.kind], { category: `${category} (${figure})` }));
  } else if (category) {
    parts.push(category);
  }
  return parts.join(" · ");
}

export function describeReading(parameter: string, value: number, symbol: string): string {
  return `${describeParameter(parameter)} ${number(value)} ${symbol}`;
}

/** Translates the name of a pollutant, unless it is a symbol such as `NO2`. */
export function describeParameter(parameter: string): string {
  return parameter === "OZONE" ? texts().sensor.ozone : parameter;
}

export function describeAge({ sites }: Sensors, site: number): string {
  return formatAge(now() - sites[site]!.last_seen);
}

/** Returns the distance on a great circle, by the haversine formula. */
export function distance_km(from: Point, to: Point): number {
  const north = Math.sin(((to.latitude - from.latitude) * RADIANS) / 2);
  const east = Math.sin(((to.longitude - from.longitude) * RADIANS) / 2);
  const haversine = north ** 2 + Math.cos(from.latitude * RADIANS) * Math.cos(to.latitude * RADIANS) * east ** 2;
  return 2 * EARTH_KM * Math.asin(Math.min(1, Math.sqrt(haversine)));
}

/** Names the sites that have no name by their position, so that a visitor can choose one without the map. */
function toPlaces({ sites, time_zone }: Network): MapSite[] {
  const centre = centreOf(sites);
  return sites.map(({ name, latitude, longitude }) => ({
    name: name || describePosition({ latitude, longitude }, centre, time_zone),
    latitude,
    longitude,
    isUnnamed: !name,
  }));
}

function describePosition(point: Point, centre: Point, timeZone: string | null): string {
  const km = distance_km(centre, point);
  if (km < 0.05) return texts().sensor.centre;
  const east = (point.longitude - centre.longitude) * Math.cos(centre.latitude * RADIANS);
  const bearing = Math.atan2(east, point.latitude - centre.latitude);
  const direction = texts().directions.at(Math.round((bearing / Math.PI) * 4))!;
  return fill(texts().sensor.position, { distance: formatDistance(km, timeZone), direction });
}

/** Returns the median of each coordinate, which one misplaced sensor does not move. */
function centreOf(points: Point[]): Point {
  function median(axis: keyof Point): number {
    const sorted = new Float64Array(points.map((point) => point[axis])).sort();
    return (sorted[(points.length - 1) >> 1]! + sorted[points.length >> 1]!) / 2;
  }
  return { latitude: median("latitude"), longitude: median("longitude") };
}
