// Draws sites and names on canvases.

import { number } from "../lib/format";
import { themeValue } from "../lib/theme";
import { SILENT, UNKNOWN, UNUSABLE, type Class } from "./readings";
import { stamp, type Paint } from "./stamp";
import { clear, isInside, locate, type MapSite, type Place, type Position, type View } from "./view";

/** The radius of a small marker by class, so that colour is not the only signal. */
const RADII = [3, 3.8, 4.7, 5.6, 6.6, 7.6];
/** The radius of a large marker, which has its number in it. */
const LARGE_RADIUS = 14;
/** Markers are large and have labels if each has this many square pixels of the map. */
const LARGE_AREA_MIN = 2200;
/** The distances by which a large marker may move aside for others, and the number of directions that it tries. */
const SHIFTS = [0.5, 1, 1.5, 2.2, 3, 4.2].map((radii) => radii * LARGE_RADIUS);
const DIRECTIONS = 12;
const HALO_RADIUS = 17;
const HALO_RESOLUTION = 0.15;
/** The places for the name of a site, from the best: beside its marker, below or above it, and at its corners. */
const NAME_SIDES = [0, 1, -1].flatMap((below) =>
  (below ? [0, 0.7, -0.7] : [1, -1]).map((right): Position => [right, below]),
);
const LABEL_CHARACTERS_MAX = 24;
/** The map has at most one name of a place for this many square pixels. */
const PLACE_AREA = 20_000;
const PLACES_TRIED_MAX = 400;

/** Where the sites are. It stays the same from one time step to the next. */
export interface Layout {
  view: View;
  /** The centres of the markers. */
  positions: Position[];
  /** The true positions, from which large markers may have moved aside. */
  anchors: Position[];
  /** The indexes of the sites in view. */
  visible: number[];
  isLarge: boolean;
}

export function layOut(sites: Place[], view: View): Layout {
  const anchors = locate(sites, view);
  const visible = anchors.flatMap((position, site) => (isInside(position, view, LARGE_RADIUS) ? [site] : []));
  const hasRoom = visible.length * LARGE_AREA_MIN <= view.width * view.height;
  const spread = hasRoom ? separate(visible, anchors) : undefined;
  return { view, positions: spread ?? anchors, anchors, visible, isLarge: spread !== undefined };
}

/** Returns positions at which the large markers of `sites` do not cover each other, unless they are too crowded. */
function separate(sites: number[], anchors: Position[]): Position[] | undefined {
  const positions = [...anchors];
  const taken: Position[] = [];
  const isFree = ([x, y]: Position) =>
    taken.every((at) => (at[0] - x) ** 2 + (at[1] - y) ** 2 >= (2 * LARGE_RADIUS) ** 2);
  for (const site of sites) {
    const free = firstAround(anchors[site]!, isFree);
    if (!free) return undefined;
    positions[site] = free;
    taken.push(free);
  }
  return positions;
}

/** Returns the nearest free position. The search begins below, which leaves the sides for names. */
function firstAround([x, y]: Position, isFree: (position: Position) => boolean): Position | undefined {
  if (isFree([x, y])) return [x, y];
  for (const shift of SHIFTS) {
    for (let step = 0; step < DIRECTIONS; step++) {
      const angle = (2 * Math.PI * step) / DIRECTIONS;
      const position: Position = [x + shift * Math.sin(angle), y + shift * Math.cos(angle)];
      if (isFree(position)) return position;
    }
  }
  return undefined;
}

export interface Markers {
  /** The class of each site, `UNKNOWN`, `SILENT` or `UNUSABLE`. */
  classes: Int8Array;
  /** The number in each marker. */
  measures: number[];
  styles: Class[];
  selected: number | undefined;
}

/** Draws the sites, the worst ones last, and their halos on a canvas below. */
export function drawSites(canvas: HTMLCanvasElement, haloCanvas: HTMLCanvasElement, layout: Layout, markers: Markers) {
  const { view, positions, anchors, visible, isLarge } = layout;
  const { classes, measures, styles, selected } = markers;
  const crowding = (visible.length * 300) / (view.width * view.height);
  const magnification = Math.max(0.55, Math.min(visible.length < 100 ? 1.4 : 1, 1 / Math.sqrt(crowding)));
  const groups = [UNKNOWN, SILENT, UNUSABLE, ...styles.keys()].map((index) => {
    const step = Math.round((index * (RADII.length - 1)) / Math.max(styles.length - 1, 1));
    const small = index >= 0 ? RADII[step]! : index === UNKNOWN ? 1.8 : 4;
    const radius = isLarge ? (index >= 0 ? LARGE_RADIUS : 2 * small) : small * magnification;
    const paint: Paint = (context, center) => marker(context, center, radius, styles[index], index);
    return { index, radius, paint, sites: visible.filter((site) => classes[site] === index) };
  });

  // Halos are drawn at a low resolution. Enlarging them then blurs them, which is much cheaper than gradients.
  const halos = groups.flatMap(({ index, sites }) => {
    const radius = HALO_RADIUS * magnification;
    const paint: Paint = (context, center) => {
      context.fillStyle = `${styles[index]!.color}24`;
      circle(context, center, radius);
      context.fill();
    };
    return styles[index]?.hasHalo && !isLarge ? [{ radius, paint, sites }] : [];
  });
  stamp(clear(haloCanvas, view, HALO_RESOLUTION), halos, positions);

  const context = clear(canvas, view);
  context.font = `700 12px ${themeValue("sans")}`;
  context.textAlign = "center";
  function drawSite(site: number) {
    const { index, radius, paint } = groups.find(({ index }) => index === classes[site])!;
    const [x, y] = positions[site]!;
    paint(context, [x, y]);
    if (!isLarge || index < 0) return;
    context.fillStyle = styles[index]!.ink;
    // A site with a class but without a measure has a warning.
    const figure = Number.isNaN(measures[site]) ? "!" : (styles[index]!.figure ?? number(measures[site]!));
    context.fillText(figure, x, y + 4, 2 * radius - 5);
  }
  if (isLarge) {
    context.beginPath();
    for (const site of visible) {
      context.moveTo(...anchors[site]!);
      context.lineTo(...positions[site]!);
    }
    context.strokeStyle = themeValue("muted");
    context.stroke();
    visible.forEach(drawSite);
  } else {
    stamp(context, groups, positions);
  }

  if (selected === undefined) return;
  drawSite(selected);
  context.lineWidth = 2.5;
  context.strokeStyle = themeValue("text");
  circle(context, positions[selected]!, LARGE_RADIUS + (isLarge ? 2.5 : 0));
  context.stroke();
}

/** Draws a marker. Without a style it is a ring, which is crossed out for a silent site and grey for an unusable value. */
function marker(
  context: CanvasRenderingContext2D,
  [x, y]: Position,
  radius: number,
  style: Class | undefined,
  index: number,
) {
  const isSilent = index === SILENT;
  circle(context, [x, y], radius);
  context.fillStyle = style?.color ?? (index === UNKNOWN ? "transparent" : themeValue(isSilent ? "surface" : "grey"));
  context.fill();
  const arm = 0.42 * radius;
  for (const side of isSilent ? [-arm, arm] : []) {
    context.moveTo(x - arm, y - side);
    context.lineTo(x + arm, y + side);
  }
  context.lineWidth = isSilent ? 1.5 : 1;
  context.strokeStyle = !style ? themeValue("muted") : style.ink === "#fff" ? "#ffffffd0" : "#00000080";
  context.stroke();
}

function circle(context: CanvasRenderingContext2D, [x, y]: Position, radius: number) {
  context.beginPath();
  context.arc(x, y, radius, 0, 2 * Math.PI);
}

/** A rectangle, as its centre and half its size. */
export type Box = [x: number, y: number, halfWidth: number, halfHeight: number];

/** Draws the names of sites with large markers, and then those of places. Omits names that would overlap. */
export function drawNames(
  canvas: HTMLCanvasElement,
  layout: Layout,
  sites: MapSite[],
  places: Place[],
  controls: Box[],
) {
  const { view, positions, visible, isLarge } = layout;
  const context = clear(canvas, view);
  const labelled = isLarge ? visible : [];
  const taken = labelled.map((site): Box => [...positions[site]!, LARGE_RADIUS, LARGE_RADIUS]);
  taken.push(...controls);
  context.textAlign = "center";
  context.lineJoin = "round";
  context.lineWidth = 3;
  context.strokeStyle = themeValue("land");

  /** Writes a name into the first free box, which may be `spacing` pixels from others at the closest. */
  function write(name: string, spacing: number, centers: (halfWidth: number) => Position[]): boolean {
    const text = name.length > LABEL_CHARACTERS_MAX ? `${name.slice(0, LABEL_CHARACTERS_MAX - 1)}…` : name;
    const [halfWidth, halfHeight] = [context.measureText(text).width / 2 + spacing, 6 + spacing];
    const center = centers(halfWidth).find(
      ([x, y]) =>
        Math.min(x, view.width - x) >= halfWidth &&
        Math.min(y, view.height - y) >= halfHeight &&
        taken.every((box) => Math.abs(box[0] - x) >= box[2] + halfWidth || Math.abs(box[1] - y) >= box[3] + halfHeight),
    );
    if (!center) return false;
    taken.push([...center, halfWidth, halfHeight]);
    context.strokeText(text, center[0], center[1] + 4);
    context.fillText(text, center[0], center[1] + 4);
    return true;
  }

  context.font = `600 12px ${themeValue("sans")}`;
  context.fillStyle = themeValue("text");
  for (const site of labelled) {
    if (sites[site]!.isUnnamed) continue;
    const [x, y] = positions[site]!;
    write(sites[site]!.name, 1, (halfWidth) => {
      const across = LARGE_RADIUS + 4 + halfWidth;
      const down = LARGE_RADIUS + 8;
      return NAME_SIDES.map(([right, below]) => [x + right * across, y + below * down]);
    });
  }

  const [west, south, east, north] = view.bounds;
  const inView = places
    .filter(({ latitude, longitude }) => longitude > west && longitude < east && latitude > south && latitude < north)
    .slice(0, PLACES_TRIED_MAX);
  const isTown = view.zoom >= 11;
  context.font = `${isTown ? "600 16px" : "500 12px"} ${themeValue("sans")}`;
  context.fillStyle = themeValue("muted");
  let remaining = (view.width * view.height) / PLACE_AREA;
  locate(inView, view).forEach(([x, y], place) => {
    // A town is larger than its name, which can therefore move aside for the sites in it.
    const offsets = isTown ? Array.from({ length: 17 }, (_, index) => 14 * (index - 8)) : [0, -22, 22];
    const sideways = isTown ? offsets : [0];
    const centers = offsets.flatMap((down) => sideways.map((right): Position => [x + right, y + down]));
    centers.sort((a, b) => Math.hypot(a[0] - x, a[1] - y) - Math.hypot(b[0] - x, b[1] - y));
    const spacing = isTown || isLarge ? 3 : 12;
    if (remaining > 0 && write(inView[place]!.name, spacing, () => (isLarge ? centers : [[x, y]]))) remaining--;
  });
}
