// Loads frames in blocks, ahead of playback, and keeps a few blocks in memory.

import { useEffect, useMemo, useState } from "preact/hooks";
import type { Loaded } from "../../lib/hooks";
import { loadFrames, type Frame, type Overview, type Selection } from "./data";

const BLOCKS_MAX = 12;

/** Returns the frame of a step, if one is given. `overview` must have been loaded for `selection`. */
export function useFrame(selection: Selection, overview: Overview, step: number | undefined): Loaded<Frame> {
  const blocks = useMemo(() => new Map<number, Loaded<Frame[]> & { controller: AbortController }>(), [overview]);
  const [, setLoads] = useState(0);
  const length = overview.block_steps;
  const current = Math.floor((step ?? -1) / length);

  useEffect(() => {
    if (step === undefined) return;
    const wanted = [current, (current + 1) % Math.ceil(overview.steps.length / length)];
    // Dragging the slider passes many blocks, whose queries are then cancelled. A failed block is tried again later.
    for (const [index, block] of blocks) {
      if (wanted.includes(index) || (block.data && blocks.size <= BLOCKS_MAX - wanted.length)) continue;
      block.controller.abort();
      blocks.delete(index);
    }
    for (const index of wanted) {
      if (blocks.has(index)) continue;
      const block = { controller: new AbortController() };
      blocks.set(index, block);
      void loadFrames(selection, overview, index * length, block.controller.signal)
        .then(
          (data) => Object.assign(block, { data }),
          (error) => Object.assign(block, { error }),
        )
        .then(() => setLoads((loads) => loads + 1));
    }
  }, [blocks, current]);
  useEffect(() => () => blocks.forEach((block) => block.controller.abort()), [blocks]);

  const block = blocks.get(current);
  return { data: block?.data?.[step! % length], error: block?.error };
}
