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
const HALO_RADIUS = 26;
const HALO_RESOLUTION = 0.25;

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
export function drawSites(canvas: HTMLCanvasElement, size: Size, markers: Markers) {
  const { positions, classes, styles, selected } = markers;
  const context = clear(canvas, size);
  const magnification = positions.length < 100 ? 1.6 : size.width < 500 ? 0.7 : 1;
  const [text, muted] = [themeValue("text"), themeValue("muted")];
  const stamp = (index: number, image: HTMLCanvasElement) => {
    const side = image.width / devicePixelRatio;
    const snap = (center: number) => Math.round((center - side / 2) * devicePixelRatio) / devicePixelRatio;
    positions.forEach(([x, y], site) => {
      if (classes[site] === index) context.drawImage(image, snap(x), snap(y), side, side);
    });
  };
  drawHalos(context, size, markers, HALO_RADIUS * magnification);
  stamp(-1, dot("transparent", `${muted}99`, 1.8 * magnification));
  styles.forEach(({ color, ink }, index) =>
    stamp(index, dot(color, ink === "#fff" ? "#ffffffd0" : "#00000080", RADII[index]! * magnification)),
  );
  if (selected === undefined) return;
  context.strokeStyle = text;
  context.lineWidth = 2.5;
  context.beginPath();
  context.arc(...positions[selected]!, 8 * magnification + 4, 0, 2 * Math.PI);
  context.stroke();
}

/** Halos are large and blurred, so they are drawn at a low resolution and then enlarged. */
function drawHalos(target: CanvasRenderingContext2D, size: Size, markers: Markers, radius: number) {
  const layer = document.createElement("canvas");
  const context = clear(layer, size, HALO_RESOLUTION);
  markers.styles.forEach(({ color, hasHalo }, index) => {
    if (!hasHalo) return;
    const image = halo(color, radius);
    markers.positions.forEach(([x, y], site) => {
      if (markers.classes[site] === index) context.drawImage(image, x - radius, y - radius, 2 * radius, 2 * radius);
    });
  });
  target.drawImage(layer, 0, 0, size.width, size.height);
}

function dot(fill: string, stroke: string, radius: number): HTMLCanvasElement {
  return sprite(radius + 1, (context) => {
    context.fillStyle = fill;
    context.strokeStyle = stroke;
    context.lineWidth = 0.9;
    context.arc(0, 0, radius, 0, 2 * Math.PI);
    context.fill();
    context.stroke();
  });
}

function halo(color: string, radius: number): HTMLCanvasElement {
  return sprite(radius, (context) => {
    const gradient = context.createRadialGradient(0, 0, 0, 0, 0, radius);
    gradient.addColorStop(0, `${color}50`);
    gradient.addColorStop(1, `${color}00`);
    context.fillStyle = gradient;
    context.fillRect(-radius, -radius, 2 * radius, 2 * radius);
  });
}

/** Paints a marker once, around the origin. Copying it is faster than painting it for every site. */
function sprite(radius: number, paint: (context: CanvasRenderingContext2D) => void): HTMLCanvasElement {
  const canvas = document.createElement("canvas");
  const half = Math.ceil(radius);
  const context = clear(canvas, { width: 2 * half, height: 2 * half });
  context.translate(half, half);
  paint(context);
  return canvas;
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
