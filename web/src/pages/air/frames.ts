// Loads frames in blocks, ahead of playback, and keeps a few blocks in memory.

import { useEffect, useMemo, useState } from "preact/hooks";
import type { Loaded } from "../../lib/hooks";
import { loadFrames, type Frame, type Overview, type Selection } from "./data";

const BLOCK_STEPS = 24;
const BLOCKS_MAX = 12;

/** Returns the frame of a step. `overview` must have been loaded for `selection`. */
export function useFrame(selection: Selection, overview: Overview, step: number): Loaded<Frame> {
  const blocks = useMemo(() => new Map<number, Loaded<Frame[]> & { controller: AbortController }>(), [overview]);
  const [, setLoads] = useState(0);
  const current = Math.floor(step / BLOCK_STEPS);

  useEffect(() => {
    const wanted = [current, (current + 1) % Math.ceil(overview.steps.length / BLOCK_STEPS)];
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
      void loadFrames(selection, overview, [index * BLOCK_STEPS, (index + 1) * BLOCK_STEPS], block.controller.signal)
        .then(
          (data) => Object.assign(block, { data }),
          (error) => Object.assign(block, { error }),
        )
        .then(() => setLoads((loads) => loads + 1));
    }
  }, [blocks, current]);
  useEffect(() => () => blocks.forEach((block) => block.controller.abort()), [blocks]);

  const block = blocks.get(current);
  return { data: block?.data?.[step % BLOCK_STEPS], error: block?.error };
}
