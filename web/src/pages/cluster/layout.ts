// Arranges the overlay graph in layers, by distance from the configured Leader.
//
// The result depends only on the nodes, the configured links and the available size. Failures, adopted links and a
// change of Leader move nothing.

import type { LinkSnapshot, NodeSnapshot } from "../../api/types";
import type { Size } from "../../lib/hooks";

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

export interface Layout {
  box: (typeof BOXES)[number];
  centers: Map<string, Point>;
  /** Returns the SVG commands that continue a path from one node to another, and the middle of that curve. */
  curve(from: string, to: string): { commands: string; middle: Point };
}

export function layOut(nodes: NodeSnapshot[], links: LinkSnapshot[], size: Size): Layout {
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
  const columnOf = new Map<string, number>();
  columns.forEach((column, index) => {
    const stepY = Math.min(frame.y / column.length, extent.y + GAP_MAX / 2);
    const x = frame.x / 2 + (index - (columns.length - 1) / 2) * stepX;
    column.forEach((id, row) => {
      centers.set(id, orient(Math.round(x), Math.round(frame.y / 2 + (row - (column.length - 1) / 2) * stepY)));
      columnOf.set(id, index);
    });
  });

  function curve(from: string, to: string) {
    const [a, b] = [centers.get(from)!, centers.get(to)!];
    // A straight link within a column would pass behind the nodes between its ends.
    const bend = columnOf.get(from) === columnOf.get(to) ? orient(-extent.x * 0.7, 0) : { x: 0, y: 0 };
    const middle = { x: (a.x + b.x) / 2 + bend.x, y: (a.y + b.y) / 2 + bend.y };
    return { commands: `Q${middle.x + bend.x},${middle.y + bend.y} ${b.x},${b.y}`, middle };
  }
  return { box, centers, curve };
}

/** Searches breadth first. Siblings are ordered by their links to later parents, which avoids most crossings. */
function layersOf(nodes: NodeSnapshot[], links: LinkSnapshot[]): string[][] {
  const neighbors = new Map(nodes.map((node) => [node.id, new Set<string>()]));
  for (const { a, b } of links.filter((link) => !link.adopted)) {
    neighbors.get(a)?.add(b);
    neighbors.get(b)?.add(a);
  }
  const remaining = new Set([...neighbors.keys()].sort((a, b) => a.localeCompare(b, "en", { numeric: true })));
  const layers: string[][] = [];
  let layer = nodes.filter((node) => node.role === "leader").map((node) => node.id);
  while (remaining.size > 0) {
    // Nodes without a path to the Leader come last.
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
