// Loads frames in blocks, ahead of playback, and keeps a few blocks in memory.

import { useEffect, useMemo, useState } from "preact/hooks";
import type { Loaded } from "../../lib/hooks";
import { emptyFrame, hasStoredIndex, loadMeans, type Frame, type Overview, type Selection } from "./data";
import { loadChecked } from "./views";

const BLOCK_STEPS_MAX = 24;
/** Reading a larger block would interrupt playback. */
const BLOCK_READINGS_MAX = 30_000;
const BLOCKS_MAX = 12;
/** The Leader computes checked values from the readings, so their blocks cover a few days, or one month. */
const CHECKED_STEPS_MAX = { minute: BLOCK_STEPS_MAX, hour: BLOCK_STEPS_MAX, day: 4, month: 1 };

/** Returns the frame of a step, if one is given. `overview` must have been loaded for `selection`. */
export function useFrame(selection: Selection, overview: Overview, step: number | undefined): Loaded<Frame> {
  const blocks = useMemo(() => new Map<number, Loaded<Frame[]> & { controller: AbortController }>(), [overview]);
  const [, setLoads] = useState(0);
  const stepsMax = readsTable(selection) ? BLOCK_STEPS_MAX : CHECKED_STEPS_MAX[selection.source.step];
  const length = Math.min(stepsMax, Math.ceil(BLOCK_READINGS_MAX / overview.sites.length));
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
      void loadFrames(selection, overview, index * length, length, block.controller.signal)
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

/** Returns whether frames are means of the table, which is much faster than the views. */
function readsTable(selection: Selection): boolean {
  const { network, step } = selection.source;
  if (!network || step === "minute") return true;
  // The checked hours of an agency are the stored ones, but the statistic of a day is not always their mean.
  return selection.parameter.is_final && (step === "hour" || hasStoredIndex(selection));
}

/** Loads the frames of at most `length` steps from `start` on. */
async function loadFrames(
  selection: Selection,
  overview: Overview,
  start: number,
  length: number,
  signal: AbortSignal,
) {
  const frames = overview.steps.slice(start, start + length).map(() => emptyFrame(overview.sites));
  if (!readsTable(selection)) {
    await loadChecked(selection, overview, [start, frames], undefined, signal);
    return frames;
  }
  await loadMeans(selection, overview, start, frames, signal);
  const flaggedSites = new Set(selection.flags.map(({ site_id }) => site_id));
  if (flaggedSites.size > 0 && selection.source.step !== "minute") {
    await loadChecked(selection, overview, [start, frames], [...flaggedSites], signal);
  }
  return frames;
}
