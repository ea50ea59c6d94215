// Draws the outlines of countries and US states, for a map without tiles. They come from Natural Earth and the US Census
// Bureau, and are in the public domain.

import { geoMercator, geoPath, type GeoContext, type GeoPermissibleObjects } from "d3-geo";
import { feature, mesh } from "topojson-client";
import statesUrl from "us-atlas/states-10m.json?url";
import countriesUrl from "world-atlas/countries-50m.json?url";
import { themeValue } from "../lib/theme";
import { clear, WORLD, type View } from "./view";

const projection = geoMercator()
  .scale(WORLD / 2 / Math.PI)
  .translate([WORLD / 2, WORLD / 2])
  .precision(0.05);

let outlines: { countries: Path2D; states: Path2D } | undefined;

/** Loads the outlines, and returns the function that draws them. */
export async function loadOutlines() {
  if (!outlines) {
    const [world, us] = await Promise.all([countriesUrl, statesUrl].map(async (url) => (await fetch(url)).json()));
    const borders = mesh(us, us.objects.states, (a, b) => a !== b);
    outlines = { countries: trace(feature(world, world.objects.countries)), states: trace(borders) };
  }
  return { draw };
}

function trace(shape: GeoPermissibleObjects): Path2D {
  const path = new Path2D();
  geoPath(projection, path as unknown as GeoContext)(shape);
  return path;
}

function draw(canvas: HTMLCanvasElement, view: View) {
  const { countries, states } = outlines!;
  const scale = 2 ** view.zoom;
  const context = clear(canvas, view);
  context.transform(scale, 0, 0, scale, -view.left, -view.top);
  context.fillStyle = themeValue("land");
  context.strokeStyle = themeValue("boundary");
  context.lineJoin = "round";
  context.fill(countries);
  context.lineWidth = 0.9 / scale;
  context.stroke(countries);
  context.lineWidth = 0.6 / scale;
  context.stroke(states);
}
