// Arranges the overlay graph in layers, by distance from the configured Leader, or else from the lowest id.
//
// The result depends only on the nodes, the configured links and the available size. Failures, adopted links and a
// change of Leader move nothing. A large cluster is a grid in the order of ids instead.

import type { LinkSnapshot, NodeSnapshot } from "../../api/types";
import type { Size } from "../../lib/hooks";
import { NODES_LISTED_MAX } from "../../lib/status";

export interface Point {
  x: number;
  y: number;
}

/** The sizes of a node, in order of preference. */
const BOXES = [
  { name: "full", width: 172, height: 88 },
  { name: "narrow", width: 104, height: 88 },
  { name: "short", width: 172, height: 42 },
  { name: "compact", width: 58, height: 26 },
] as const;
/** The least space between nodes, within a layer and between layers. */
const GAP = { within: 8, between: 28 };
const GAP_MAX = 220;
/** The distances of a link's control point from the straight line, in order of preference. */
const BENDS = [0, 60, -60, 120, -120, 180, -180, 240, -240, 320, -320];
const CLEARANCE = 12;

export interface Layout {
  box: Size & { name: string };
  centers: Map<string, Point>;
  /** Returns the SVG commands that continue a path from one node to another, and the middle of that curve. */
  curve(from: string, to: string): { commands: string; middle: Point };
}

export function layOut(nodes: NodeSnapshot[], links: LinkSnapshot[], size: Size): Layout {
  if (nodes.length > NODES_LISTED_MAX) return layOutGrid(nodes, size);
  // Layers follow each other along the x axis. In a tall frame, the axes are exchanged.
  const isTall = size.height > size.width;
  const orient = (x: number, y: number): Point => (isTall ? { x: y, y: x } : { x, y });
  const frame = orient(size.width, size.height);
  const layers = layersOf(nodes, links);

  const candidates = BOXES.map((box) => {
    const extent = orient(box.width, box.height);
    const capacity = Math.max(1, Math.floor(frame.y / (extent.y + GAP.within)));
    const columns = layers.flatMap((layer) => wrap(layer, capacity));
    const isWrapped = columns.length > layers.length;
    return { box, extent, columns, fits: !isWrapped && columns.length * (extent.x + GAP.between) <= frame.x };
  });
  const { box, extent, columns } = candidates.find((candidate) => candidate.fits) ?? candidates.at(-1)!;

  const stepX = Math.min((frame.x - extent.x - GAP.between * 2) / Math.max(columns.length - 1, 1), extent.x + GAP_MAX);
  const centers = new Map<string, Point>();
  columns.forEach((column, index) => {
    const stepY = Math.min(frame.y / column.length, extent.y + GAP_MAX / 2);
    const x = frame.x / 2 + (index - (columns.length - 1) / 2) * stepX;
    column.forEach((id, row) => {
      centers.set(id, orient(Math.round(x), Math.round(frame.y / 2 + (row - (column.length - 1) / 2) * stepY)));
    });
  });

  const layerOf = (id: string) => layers.findIndex((layer) => layer.includes(id));
  function curve(from: string, to: string) {
    // Both directions of a link take the same way.
    const [a, b] = [from, to].sort().map((id) => centers.get(id)!) as [Point, Point];
    const isDirect = Math.abs(layerOf(from) - layerOf(to)) === 1;
    const obstacles = isDirect ? [] : [...centers.values()].filter((center) => center !== a && center !== b);
    const control = avoid(a, b, obstacles, box, size);
    const end = centers.get(to)!;
    return { commands: `Q${control.x},${control.y} ${end.x},${end.y}`, middle: along(a, control, b, 0.5) };
  }
  return { box, centers, curve };
}

function layOutGrid(nodes: NodeSnapshot[], size: Size): Layout {
  const ids = nodes.map((node) => node.id).sort(compareIds);
  // Cells are about 1.5 times as wide as they are high, and wide enough for a short id.
  const preferred = Math.ceil(Math.sqrt((ids.length * size.width) / (1.5 * size.height || 1)));
  const columns = Math.min(preferred, Math.floor(size.width / BOXES[3].width)) || 1;
  const stepX = (size.width - GAP.within) / columns;
  const stepY = (size.height - GAP.within) / Math.ceil(ids.length / columns);
  const centers = new Map<string, Point>();
  ids.forEach((id, index) => {
    const x = GAP.within / 2 + ((index % columns) + 0.5) * stepX;
    const y = GAP.within / 2 + (Math.floor(index / columns) + 0.5) * stepY;
    centers.set(id, { x: Math.round(x), y: Math.round(y) });
  });
  function curve(from: string, to: string) {
    const [a, b] = [from, to].sort().map((id) => centers.get(id)!) as [Point, Point];
    // The bend keeps a link within a row or a column out of the nodes between its ends.
    const control = { x: (a.x + b.x) / 2 + (a.x === b.x ? stepX : 0), y: (a.y + b.y) / 2 + (a.y === b.y ? stepY : 0) };
    const end = centers.get(to)!;
    return { commands: `Q${control.x},${control.y} ${end.x},${end.y}`, middle: along(a, control, b, 0.5) };
  }
  const box = { name: "compact dense", width: Math.min(stepX - 4, 120), height: Math.min(stepY - 2, 26) };
  return { box, centers, curve };
}

export function compareIds(a: string, b: string): number {
  return a.localeCompare(b, "en", { numeric: true });
}

/**
 * Returns the control point of the flattest curve that stays in the frame and clear of other nodes. A link that passed
 * behind a node would seem to lead through it.
 */
function avoid(a: Point, b: Point, obstacles: Point[], box: Size, frame: Size): Point {
  const length = Math.hypot(b.x - a.x, b.y - a.y) || 1;
  const controls = BENDS.map((bend) => ({
    x: (a.x + b.x) / 2 + (bend * (b.y - a.y)) / length,
    y: (a.y + b.y) / 2 - (bend * (b.x - a.x)) / length,
  }));
  const isFree = ({ x, y }: Point) =>
    Math.min(x, y, frame.width - x, frame.height - y) > CLEARANCE &&
    obstacles.every(
      (node) => Math.abs(node.x - x) > box.width / 2 + CLEARANCE || Math.abs(node.y - y) > box.height / 2 + CLEARANCE,
    );
  const samples = Array.from({ length: 19 }, (_, index) => (index + 1) / 20);
  return controls.find((control) => samples.every((t) => isFree(along(a, control, b, t)))) ?? controls[0]!;
}

/** Returns a point of a quadratic Bézier curve. */
function along(a: Point, control: Point, b: Point, t: number): Point {
  const at = (axis: keyof Point) => (1 - t) ** 2 * a[axis] + 2 * t * (1 - t) * control[axis] + t ** 2 * b[axis];
  return { x: at("x"), y: at("y") };
}

/** Searches breadth first. Siblings are ordered by their links to later parents, which avoids most crossings. */
function layersOf(nodes: NodeSnapshot[], links: LinkSnapshot[]): string[][] {
  const neighbors = new Map(nodes.map((node) => [node.id, new Set<string>()]));
  for (const { a, b } of links.filter((link) => !link.adopted)) {
    neighbors.get(a)?.add(b);
    neighbors.get(b)?.add(a);
  }
  const remaining = new Set([...neighbors.keys()].sort(compareIds));
  const layers: string[][] = [];
  const root = nodes.find((node) => node.role === "leader")?.id ?? [...remaining][0];
  let layer = root === undefined ? [] : [root];
  while (remaining.size > 0) {
    // Nodes without a path to the first come last.
    if (layer.length === 0) layer = [...remaining];
    layers.push(layer);
    for (const id of layer) remaining.delete(id);
    const parents = layer;
    layer = [...remaining]
      .map((id) => ({ id, rows: parents.flatMap((parent, row) => (neighbors.get(id)!.has(parent) ? [row] : [])) }))
      .filter(({ rows }) => rows.length > 0)
      .sort((a, b) => a.rows[0]! + a.rows.at(-1)! - b.rows[0]! - b.rows.at(-1)!)
      .map(({ id }) => id);
  }
  return layers;
}

/** Deals a layer into as few columns as possible, so that siblings stay at the same height. */
function wrap(layer: string[], capacity: number): string[][] {
  const length = Math.ceil(layer.length / capacity);
  return Array.from({ length }, (_, column) => layer.filter((_, index) => index % length === column));
}
