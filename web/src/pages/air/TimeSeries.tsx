// Shows the raw and the checked values of one site over time, and its flags. Dragging over the chart starts a new flag.

import type { EChartsOption } from "echarts";
import { useMemo, useRef, useState } from "preact/hooks";
import { mayAnnotate } from "../../api/http";
import { rules as limits } from "../../api/rules";
import { compact, count } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { theme, themeValue } from "../../lib/theme";
import { DAY_MS, fromWallClock, wallClock } from "../../lib/time";
import { describe, describeStatus } from "../../map/readings";
import type { Chart } from "../../ui/Chart";
import { Pending } from "../../ui/content";
import { Segmented } from "../../ui/controls";
import { axisStart, lineThrough, type Point } from "../../ui/plot";
import { loadLines, type Hour, type Lines, type Selection, type SeriesPoint, type Site } from "./data";
import { FlagEditor } from "./FlagEditor";
import type { Range } from "./flags";
import { quantity } from "./scale";

const MINUTE_MS = 60_000;
const HOUR_MS = 3_600_000;
const PERIODS = {
  Day: { days: 1, step: "minute" },
  Week: { days: 7, step: "hour" },
  All: { days: Infinity, step: undefined },
} as const;
/** The margins around the plot, in pixels. They are fixed, so that a position can be converted to a time. */
const MARGINS = { left: 38, right: 8, top: 8, bottom: 22 };
const DRAG_PX_MIN = 4;

interface Line {
  name: string;
  /** A colour of the theme. */
  color: string;
  points: { time_ms: number; value: number }[];
  /** Whether the line is emphasised. */
  isMain?: boolean;
}

interface TimeSeriesProps {
  selection: Selection;
  site: Site;
  /** The days that the period `All` covers. */
  stretch: Range;
  time_ms: number;
  isPresent: boolean;
  Chart: typeof Chart;
}

export function TimeSeries({ selection, site, stretch, time_ms, isPresent, Chart }: TimeSeriesProps) {
  const { source, parameter, timeZone, flags } = selection;
  const [period, setPeriod] = useState<keyof typeof PERIODS>(isPresent && !source.isDaily ? "Day" : "All");
  const [draft, setDraft] = useState<Range>();
  const [dragged, setDragged] = useState<[start: number, end: number]>();
  const plot = useRef<HTMLDivElement>(null);

  // Daily values may be maxima, whose mean would need another name.
  const { days, step = source.isDaily ? "day" : source.step } = PERIODS[period];
  // In the past, the period ends with the day on the map, so that it does not change at every step.
  const midnight = fromWallClock((Math.floor(wallClock(time_ms, timeZone) / DAY_MS) + 1) * DAY_MS, timeZone);
  const from_ms = period === "All" ? stretch.from_ms : (isPresent ? time_ms : midnight) - days * DAY_MS;
  const to_ms = isPresent ? Infinity : period === "All" ? stretch.to_ms : midnight;
  const request = useRequest(
    period,
    (signal) => loadLines(selection, site, { from_ms, to_ms }, step, signal),
    useMemo(() => ({}), [from_ms, to_ms, site]),
  );
  // New readings would move the chart under the pointer.
  const frozen = useRef(request.data);
  const lines = (frozen.current = dragged ? frozen.current : request.data);
  const series = lines && (lines.raw.length > 0 ? lines.raw : lines.hours);

  const start_ms = Math.min(series?.[0]?.time_ms ?? 0, lines?.hours[0]?.time_ms ?? Infinity);
  const end_ms = Math.max(series?.at(-1)?.time_ms ?? 0, lines?.hours.at(-1)?.time_ms ?? -Infinity);
  const [first, last] = [start_ms, end_ms].map((ms) => wallClock(ms, timeZone));
  const padding = Math.max((last! - first!) / 50, MINUTE_MS);
  const [min, max] = [first! - padding, last! + padding];
  const drawn = useMemo(() => lines && chooseLines(lines), [lines]);
  const option = useMemo(() => drawn && seriesOption(drawn, [min, max], selection), [drawn, theme.value]);
  const removed = useMemo(() => removedRuns(lines?.hours ?? []), [lines]);

  const rules = flags.filter(({ site_id }) => site_id === site.key);
  const isFlaggable = source.network !== undefined && mayAnnotate.value;
  // These return the position of an instant or a pointer across the plot, from 0 to 1.
  const clamp = (fraction: number) => Math.max(0, Math.min(1, fraction));
  const ofTime = (ms: number) => clamp(isFinite(ms) ? (wallClock(ms, timeZone) - min) / (max - min) : ms);
  const ofPointer = ({ clientX }: PointerEvent) => {
    const { left, width } = plot.current!.getBoundingClientRect();
    return clamp((clientX - left) / width);
  };
  function finishDrag(event: PointerEvent) {
    setDragged(undefined);
    if (!dragged) return;
    const [start, end] = [dragged[0], ofPointer(event)].sort((a, b) => a - b) as [number, number];
    const covered = series!.filter(({ time_ms }) => start <= ofTime(time_ms) && ofTime(time_ms) <= end);
    if (covered.length > 0 && (end - start) * plot.current!.clientWidth >= DRAG_PX_MIN) setDraft(rangeOf(covered));
  }
  const band = (start: number, end: number, name = "", title?: string) =>
    Math.max(start, end) > 0 &&
    Math.min(start, end) < 1 && (
      <div
        class={name}
        title={title}
        style={{ left: `${100 * Math.min(start, end)}%`, width: `${100 * Math.abs(end - start)}%` }}
      />
    );

  return (
    <div class="section">
      <div class="row series-title">
        <h3>
          Time series <span class="note">{quantity(parameter)}</span>
        </h3>
        {!source.isDaily && (
          <Segmented
            label="Period"
            value={period}
            options={["Day", "Week", ["All", site.days_max ? count(site.days_max, "day") : "All"]]}
            onChange={setPeriod}
          />
        )}
      </div>
      {!series || !option ? (
        <div class="series">
          <Pending request={request} what="the time series" />
        </div>
      ) : series.length === 0 ? (
        <p class="hint">The site has no readings in this period.</p>
      ) : (
        <div
          class={isFlaggable ? "series flaggable" : "series"}
          onPointerDown={(event) => {
            if (!isFlaggable || event.button !== 0) return;
            event.currentTarget.setPointerCapture(event.pointerId);
            setDragged([ofPointer(event), ofPointer(event)]);
          }}
          onPointerMove={(event) => dragged && setDragged([dragged[0], ofPointer(event)])}
          onPointerUp={finishDrag}
          onPointerCancel={() => setDragged(undefined)}
        >
          <Chart label={`${parameter.name} over time`} option={option} />
          <div
            ref={plot}
            class="bands"
            style={{ inset: `${MARGINS.top}px ${MARGINS.right}px ${MARGINS.bottom}px ${MARGINS.left}px` }}
          >
            {removed.map((run) => band(ofTime(run.from_ms), ofTime(run.to_ms), "removed", describeStatus(run.status)))}
            {rules.map((rule) => rule.action !== "confirm" && band(ofTime(rule.from_ms), ofTime(rule.to_ms)))}
            {dragged ? band(...dragged, "draft") : draft && band(ofTime(draft.from_ms), ofTime(draft.to_ms), "draft")}
          </div>
        </div>
      )}
      {lines && drawn && lines.hours.length > 0 && <Key lines={drawn} hours={lines.hours} />}
      {lines && series!.length > 0 && (
        <p class="hint">
          {source.isDaily ? "Values" : parameter.is_additive && lines.raw === lines.hours ? "Totals" : "Means"} by{" "}
          {lines.raw === lines.hours ? "hour" : step}, in {timeZone}.
          {Math.max(lines.raw.length, lines.hours.length) === limits.map_steps_max &&
            ` A line has only its latest ${count(limits.map_steps_max, "point")}.`}
        </p>
      )}
      <FlagEditor
        {...{ selection, site, rules, draft }}
        onDraft={setDraft}
        onStart={() =>
          setDraft(rangeOf([series?.findLast((point) => point.time_ms <= time_ms) ?? { time_ms, last_ms: time_ms }]))
        }
      />
    </div>
  );
}

/** Names the lines, the calibrations, and the reasons for which hours were removed. */
function Key({ lines, hours }: { lines: Line[]; hours: Hour[] }) {
  const calibrations = new Set(hours.map(({ calibration }) => calibration).filter(Boolean));
  const removed = new Set(removedRuns(hours).map(({ status }) => status));
  const marked = new Map<string, number>();
  for (const { status } of hours) if (status !== "ok") marked.set(status, (marked.get(status) ?? 0) + 1);
  return (
    <ul class="series-key" aria-label="Key of the time series">
      {lines.map(({ name, color }) => (
        <li key={name}>
          <span class="stroke" style={{ background: `var(--${color})` }} />
          {name}
        </li>
      ))}
      {[...marked].map(([status, hours]) => (
        <li key={status}>
          {removed.has(status) && <span class="removed" />}
          {describeStatus(status)}: {count(hours, "hour")}
        </li>
      ))}
      {calibrations.size > 0 && <li>Calibration: {[...calibrations].join(", ")}</li>}
    </ul>
  );
}

/** Returns the ranges of consecutive hours that have no checked value, for the same reason. */
function removedRuns(hours: Hour[]) {
  const runs: (Range & { status: string })[] = [];
  for (const { time_ms, checked, status } of hours) {
    if (!Number.isNaN(checked)) continue;
    const last = runs.at(-1);
    if (last?.to_ms === time_ms && last.status === status) last.to_ms += HOUR_MS;
    else runs.push({ from_ms: time_ms, to_ms: time_ms + HOUR_MS, status });
  }
  return runs;
}

/** Returns the whole minutes that cover the readings of some points. */
function rangeOf(points: Omit<SeriesPoint, "value">[]): Range {
  const minute = (ms: number) => Math.floor(ms / MINUTE_MS) * MINUTE_MS;
  const first = points[0]!;
  const { time_ms, last_ms = time_ms + HOUR_MS - 1 } = points.at(-1)!;
  return { from_ms: minute(first.first_ms ?? first.time_ms), to_ms: minute(last_ms) + MINUTE_MS };
}

export function chartOption({ parameter }: Selection): EChartsOption {
  return {
    grid: { left: 0, right: 6, top: 6, bottom: 4 },
    yAxis: { type: "value", splitNumber: 2, min: axisStart },
    tooltip: { trigger: "axis", valueFormatter: (value) => describe({ value: Number(value), aqi: NaN }, parameter) },
  };
}

/** Returns the lines that differ from each other, from the back to the front. */
function chooseLines({ raw, hours, is_published }: Lines): Line[] {
  if (hours.length === 0) return [{ name: "Reading", color: "blue", points: raw, isMain: true }];
  const pointsOf = (name: "checked" | "channel_a" | "channel_b") =>
    hours.map((hour) => ({ time_ms: hour.time_ms, value: hour[name] }));
  const lines: Line[] = [];
  if (raw !== hours || hours.some(({ value, checked }) => !Object.is(value, checked))) {
    lines.push({ name: is_published ? "Published mean" : "Raw", color: "grey", points: raw });
  }
  if (hours.some(({ channel_a, channel_b }) => !Number.isNaN(channel_a) || !Number.isNaN(channel_b))) {
    lines.push({ name: "Channel A", color: "orange", points: pointsOf("channel_a") });
    lines.push({ name: "Channel B", color: "purple", points: pointsOf("channel_b") });
  }
  const name = hours.some(({ calibration }) => calibration) ? "Corrected hours" : "Checked hours";
  return [...lines, { name, color: "blue", points: pointsOf("checked"), isMain: true }];
}

function seriesOption(lines: Line[], [min, max]: [number, number], selection: Selection): EChartsOption {
  function draw({ name, color, points, isMain }: Line) {
    const data = points.map(({ time_ms, value }): Point => [wallClock(time_ms, selection.timeZone), value]);
    return {
      ...lineThrough(data, { span: max - min, marksAll: isMain && points.length < 50 }),
      ...{ name, color: themeValue(color), lineStyle: { width: isMain ? 1.4 : 1 } },
      areaStyle: isMain ? { opacity: 0.15 } : undefined,
    };
  }
  return {
    ...chartOption(selection),
    grid: { ...MARGINS, outerBoundsMode: "none" },
    yAxis: { type: "value", splitNumber: 2, min: axisStart, axisLabel: { margin: 4, formatter: compact } },
    xAxis: { type: "time", splitNumber: 3, min, max },
    series: lines.map(draw),
  };
}
