// Draws thousands of copies of small shapes. Without a GPU, copying their pixels here is several times faster than one
// call of the canvas for each.

import { clear, type Position } from "./view";

export type Paint = (context: CanvasRenderingContext2D, center: Position) => void;

/** A shape, and the indexes of the positions at which to draw it. */
interface Group {
  radius: number;
  paint: Paint;
  sites: number[];
}

/** Replaces the content of a canvas with the groups, in their order. */
export function stamp(context: CanvasRenderingContext2D, groups: Group[], positions: Position[]) {
  const resolution = context.getTransform().a;
  const target = new ImageData(context.canvas.width, context.canvas.height);
  for (const { radius, paint, sites } of groups.filter(({ sites }) => sites.length > 0)) {
    const half = Math.ceil((radius + 1) * resolution);
    const size = (2 * half) / resolution;
    const sprite = clear(document.createElement("canvas"), { width: size, height: size }, resolution);
    paint(sprite, [size / 2, size / 2]);
    const source = sprite.getImageData(0, 0, 2 * half, 2 * half);
    for (const site of sites) {
      const position = positions[site]!;
      blend(target, source, Math.round(position[0] * resolution) - half, Math.round(position[1] * resolution) - half);
    }
  }
  context.putImageData(target, 0, 0);
}

/** Puts `source` over `target`, as the "source-over" operator of a canvas does. */
function blend(target: ImageData, source: ImageData, left: number, top: number) {
  const { data: below, width, height } = target;
  const { data: above, width: size } = source;
  for (let y = Math.max(0, -top); y < Math.min(size, height - top); y++) {
    for (let x = Math.max(0, -left); x < Math.min(size, width - left); x++) {
      const from = 4 * (y * size + x);
      const opacity = above[from + 3]!;
      if (opacity === 0) continue;
      const to = 4 * ((top + y) * width + left + x);
      if (opacity === 255 || below[to + 3] === 0) {
        for (let channel = 0; channel < 4; channel++) below[to + channel] = above[from + channel]!;
        continue;
      }
      const total = opacity + (below[to + 3]! * (255 - opacity)) / 255;
      const share = opacity / total;
      below[to]! += (above[from]! - below[to]!) * share;
      below[to + 1]! += (above[from + 1]! - below[to + 1]!) * share;
      below[to + 2]! += (above[from + 2]! - below[to + 2]!) * share;
      below[to + 3] = total;
    }
  }
}
