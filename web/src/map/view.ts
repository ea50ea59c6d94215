// Relates coordinates to the pixels of a map, in the Web Mercator projection.

import type { Size } from "../lib/hooks";

/** The width of the projected world. */
export const WORLD = 256;

export interface Place {
  name: string;
  latitude: number;
  longitude: number;
}

export interface MapSite extends Place {
  /** Whether the name only describes the position, so that the map needs no label. */
  isUnnamed?: boolean;
}

export type Position = [x: number, y: number];

/** The visible part of the world. */
export interface View extends Size {
  /** As for tiles: the world is `WORLD * 2 ** zoom` pixels wide. */
  zoom: number;
  /** The pixels of the world that are left of the map and above it. */
  left: number;
  top: number;
  /** The edges in degrees. */
  bounds: [west: number, south: number, east: number, north: number];
}

/** Returns the position of each place, in pixels from the top left corner of the map. */
export function locate(places: Omit<Place, "name">[], { zoom, left, top }: View): Position[] {
  const size = WORLD * 2 ** zoom;
  return places.map(({ latitude, longitude }) => {
    const north = Math.atanh(Math.sin((Math.max(-85, Math.min(85, latitude)) * Math.PI) / 180));
    return [(0.5 + longitude / 360) * size - left, (0.5 - north / 2 / Math.PI) * size - top];
  });
}

export function isInside([x, y]: Position, { width, height }: Size, margin = 0): boolean {
  return x >= -margin && y >= -margin && x <= width + margin && y <= height + margin;
}

/** Returns an empty context whose unit is the CSS pixel. `resolution` is in canvas pixels per CSS pixel. */
export function clear(canvas: HTMLCanvasElement, size: Size, resolution = devicePixelRatio): CanvasRenderingContext2D {
  // A canvas without pixels cannot be copied.
  canvas.width = Math.max(1, Math.round(size.width * resolution));
  canvas.height = Math.max(1, Math.round(size.height * resolution));
  const context = canvas.getContext("2d")!;
  context.scale(resolution, resolution);
  return context;
}
