// Projects coordinates, and draws outlines and sites on canvases.

import { geoMercator, geoPath, type GeoContext, type GeoPermissibleObjects } from "d3-geo";
import { zoomIdentity, type ZoomTransform } from "d3-zoom";
import { feature, mesh } from "topojson-client";
import statesUrl from "us-atlas/states-10m.json?url";
import countriesUrl from "world-atlas/countries-50m.json?url";
import { roundStep } from "../../lib/format";
import type { Size } from "../../lib/hooks";
import { themeValue } from "../../lib/theme";
import type { Site } from "./data";
import type { Class } from "./scale";

/** The width of the projected world, before zooming. */
const WORLD = 4096;
const EQUATOR_KM = 40_075;
/** The radius of a site by class, so that colour is not the only signal. */
const RADII = [3, 3.8, 4.7, 5.6, 6.6, 7.6];
const HALO_RADIUS = 17;
const HALO_RESOLUTION = 0.1;

const haloLayer = document.createElement("canvas");
const projection = geoMercator()
  .scale(WORLD / 2 / Math.PI)
  .translate([WORLD / 2, WORLD / 2]);

export type Position = [x: number, y: number];

export function project({ longitude, latitude }: Site): Position {
  return projection([longitude, Math.max(-85, Math.min(85, latitude))])!;
}

/** Returns the view that shows the sites. If there are many, it ignores a few remote ones. */
export function fit(positions: Position[], { width, height }: Size): ZoomTransform {
  const skipped = positions.length >= 200 ? Math.floor(positions.length * 0.015) : 0;
  const [x, y] = [0, 1].map((axis) => {
    const sorted = Float64Array.from(positions, (position) => position[axis]!).sort();
    const [low, high] = [sorted[skipped]!, sorted.at(-1 - skipped)!];
    // A single site is shown with its region.
    return { middle: (low + high) / 2, extent: high - low || (positions.length > 1 ? 0.1 : WORLD / 40) };
  });
  const scale = (positions.length < 20 ? 0.6 : 0.86) * Math.min(width / x!.extent, height / y!.extent);
  return zoomIdentity
    .translate(width / 2, height / 2)
    .scale(scale)
    .translate(-x!.middle, -y!.middle);
}

/** Returns a round distance and its length in pixels at the middle of the map. */
export function scaleBar(view: ZoomTransform, { width, height }: Size): { km: number; pixels: number } {
  const [, latitude] = projection.invert!(view.invert([width / 2, height / 2]))!;
  const pixel_km = (EQUATOR_KM * Math.cos((latitude * Math.PI) / 180)) / (WORLD * view.k);
  const km = roundStep(50 * pixel_km);
  return { km, pixels: km / pixel_km };
}

export interface Outlines {
  countries: Path2D;
  states: Path2D;
}

let outlines: Outlines | undefined;

export async function loadOutlines(): Promise<Outlines> {
  if (outlines) return outlines;
  const [world, us] = await Promise.all([countriesUrl, statesUrl].map(async (url) => (await fetch(url)).json()));
  const trace = (shape: GeoPermissibleObjects) => {
    const path = new Path2D();
    geoPath(projection, path as unknown as GeoContext)(shape);
    return path;
  };
  const borders = mesh(us, us.objects.states, (a, b) => a !== b);
  return (outlines = { countries: trace(feature(world, world.objects.countries)), states: trace(borders) });
}

export function drawOutlines(canvas: HTMLCanvasElement, size: Size, view: ZoomTransform, outlines: Outlines) {
  const context = clear(canvas, size);
  context.transform(view.k, 0, 0, view.k, view.x, view.y);
  context.fillStyle = themeValue("land");
  context.strokeStyle = themeValue("boundary");
  context.lineJoin = "round";
  context.fill(outlines.countries);
  context.lineWidth = 0.9 / view.k;
  context.stroke(outlines.countries);
  context.lineWidth = 0.6 / view.k;
  context.stroke(outlines.states);
}

export interface Markers {
  /** In pixels. */
  positions: Position[];
  /** The class of each site, or -1 if it has no reading. */
  classes: Int8Array;
  styles: Class[];
  selected: number | undefined;
}

/** Draws the sites, the worst ones last. */
export function drawSites(canvas: HTMLCanvasElement, size: Size, { positions, classes, styles, selected }: Markers) {
  const magnification = positions.length < 100 ? 1.6 : size.width < 500 ? 0.7 : 1;
  const members = (index: number) => positions.filter((_, site) => classes[site] === index);

  // Halos are drawn at a low resolution. Enlarging them then blurs them, which is much cheaper than gradients.
  const halos = clear(haloLayer, size, HALO_RESOLUTION);
  styles.forEach(({ color, hasHalo }, index) => {
    if (hasHalo) circles(halos, members(index), HALO_RADIUS * magnification, { fill: `${color}24` });
  });
  const context = clear(canvas, size);
  context.drawImage(haloLayer, 0, 0, size.width, size.height);

  circles(context, members(-1), 1.8 * magnification, { stroke: `${themeValue("muted")}99` });
  styles.forEach(({ color, ink }, index) => {
    const stroke = ink === "#fff" ? "#ffffffd0" : "#00000080";
    circles(context, members(index), RADII[index]! * magnification, { fill: color, stroke });
  });
  if (selected === undefined) return;
  context.lineWidth = 2.5;
  circles(context, [positions[selected]!], 8 * magnification + 4, { stroke: themeValue("text") });
}

function circles(
  context: CanvasRenderingContext2D,
  centers: Position[],
  radius: number,
  { fill, stroke }: { fill?: string; stroke?: string },
) {
  if (fill) context.fillStyle = fill;
  if (stroke) context.strokeStyle = stroke;
  for (const [x, y] of centers) {
    context.beginPath();
    context.arc(x, y, radius, 0, 2 * Math.PI);
    if (fill) context.fill();
    if (stroke) context.stroke();
  }
}

/** Returns an empty context whose unit is the CSS pixel. `resolution` is in canvas pixels per CSS pixel. */
function clear(canvas: HTMLCanvasElement, size: Size, resolution = devicePixelRatio): CanvasRenderingContext2D {
  // A canvas without pixels cannot be copied.
  canvas.width = Math.max(1, Math.round(size.width * resolution));
  canvas.height = Math.max(1, Math.round(size.height * resolution));
  const context = canvas.getContext("2d")!;
  context.scale(resolution, resolution);
  return context;
}
