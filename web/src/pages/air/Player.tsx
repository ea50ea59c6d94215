// The time slider and its playback. The curve behind the slider is the mean over all sites.

import { Pause, Play, Radio } from "lucide-preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { zoneAbbreviation } from "../../lib/time";
import { Button, Select } from "../../ui/controls";
import type { Point } from "./data";

const SPEEDS = ["2", "6", "20"].map((speed) => [speed, `${speed} steps/s`] as const);
const CURVE_POINTS_MAX = 600;

interface PlayerProps {
  steps: Point[];
  step: number;
  label: string;
  timeZone: string;
  /** Playback waits until the current step is on the screen. */
  isReady: boolean;
  isPresent: boolean;
  onStep: (step: number) => void;
  onPresent: () => void;
}

export function Player({ steps, step, label, timeZone, isReady, isPresent, onStep, onPresent }: PlayerProps) {
  const [isPlaying, setPlaying] = useState(false);
  const [speed, setSpeed] = useState("6");
  const curve = useMemo(() => curvePath(steps), [steps]);
  const advanced_ms = useRef(0);
  useLayoutEffect(() => {
    if (!isPlaying || !isReady) return;
    const advance = () => {
      advanced_ms.current = performance.now();
      onStep((step + 1) % steps.length);
    };
    // The time that drawing took counts towards the interval.
    const timer = setTimeout(advance, advanced_ms.current + 1000 / Number(speed) - performance.now());
    return () => clearTimeout(timer);
  }, [isPlaying, isReady, isPresent, speed, step]);

  return (
    <div class="player">
      <Button
        icon={isPlaying ? Pause : Play}
        label={isPlaying ? "Pause" : "Play"}
        kind="primary"
        disabled={steps.length < 2}
        onClick={() => setPlaying(!isPlaying)}
      />
      <time>
        {label} <span class="note">{zoneAbbreviation(isPresent ? Date.now() : steps[step]!.time_ms, timeZone)}</span>
      </time>
      <div class="slider">
        <svg viewBox="0 0 1 1" preserveAspectRatio="none" aria-hidden="true">
          <path d={curve} />
        </svg>
        <input
          type="range"
          aria-label="Time"
          aria-valuetext={label}
          min={0}
          max={steps.length - 1}
          value={step}
          onInput={(event) => onStep(event.currentTarget.valueAsNumber)}
        />
      </div>
      <button
        class="button"
        aria-pressed={isPresent}
        onClick={() => {
          setPlaying(false);
          onPresent();
        }}
      >
        <Radio />
        Now
      </button>
      <Select label="Speed" isLabelHidden value={speed} options={SPEEDS} onChange={setSpeed} />
    </div>
  );
}

function curvePath(steps: Point[]): string {
  const stride = Math.ceil(steps.length / CURVE_POINTS_MAX);
  // Each point is the highest of its steps, so that a short episode is not skipped.
  const values: number[] = [];
  for (let start = 0; start < steps.length; start += stride) {
    const finite = steps.slice(start, start + stride).flatMap(({ value }) => (isFinite(value) ? [value] : []));
    values.push(finite.length > 0 ? Math.max(...finite) : 0);
  }
  const [least, most] = [Math.min(0, ...values), Math.max(...values)];
  const points = values.map(
    (value, index) => `${index / Math.max(values.length - 1, 1)},${1 - (value - least) / (most - least || 1)}`,
  );
  return `M0,1 ${points.join(" ")} 1,1Z`;
}
