// Shows the readings of one site over time, and its flags. Dragging over the chart starts a new flag.

import type { EChartsOption } from "echarts";
import { useMemo, useRef, useState } from "preact/hooks";
import { mayWrite } from "../../api/http";
import { compact } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { theme, themeValue } from "../../lib/theme";
import { DAY_MS, fromWallClock, wallClock } from "../../lib/time";
import { describe } from "../../map/readings";
import type { Chart } from "../../ui/Chart";
import { Pending } from "../../ui/content";
import { Segmented } from "../../ui/controls";
import { loadSeries, type Selection, type SeriesPoint, type Site } from "./data";
import { FlagEditor, type Range } from "./FlagEditor";
import { quantity } from "./scale";

const MINUTE_MS = 60_000;
const PERIODS = {
  Day: { days: 1, step: "minute" },
  Week: { days: 7, step: "hour" },
  All: { days: Infinity, step: undefined },
} as const;
/** The margins around the plot, in pixels. They are fixed, so that a position can be converted to a time. */
const MARGINS = { left: 38, right: 8, top: 8, bottom: 22 };
const DRAG_PX_MIN = 4;

interface TimeSeriesProps {
  selection: Selection;
  site: Site;
  ids: string[];
  time_ms: number;
  isPresent: boolean;
  Chart: typeof Chart;
}

export function TimeSeries({ selection, site, ids, time_ms, isPresent, Chart }: TimeSeriesProps) {
  const { source, parameter, timeZone, flags } = selection;
  const [period, setPeriod] = useState<keyof typeof PERIODS>(isPresent && !source.isDaily ? "Day" : "All");
  const [draft, setDraft] = useState<Range>();
  const [dragged, setDragged] = useState<[start: number, end: number]>();
  const plot = useRef<HTMLDivElement>(null);

  const { days, step = source.step } = PERIODS[period];
  // In the past, the period ends with the day on the map, so that it does not change at every step.
  const midnight = fromWallClock((Math.floor(wallClock(time_ms, timeZone) / DAY_MS) + 1) * DAY_MS, timeZone);
  const from_ms = (isPresent ? time_ms : midnight) - days * DAY_MS;
  const to_ms = isPresent || period === "All" ? Infinity : midnight;
  const request = useRequest(
    period,
    (signal) => loadSeries(selection, site, [from_ms, to_ms], step, signal),
    useMemo(() => ({}), [from_ms, to_ms, site]),
  );
  // New readings would move the chart under the pointer.
  const frozen = useRef(request.data);
  const series = (frozen.current = dragged ? frozen.current : request.data);

  const [first, last] = [series?.[0], series?.at(-1)].map((point) => wallClock(point?.key ?? 0, timeZone));
  const padding = Math.max((last! - first!) / 50, MINUTE_MS);
  const [min, max] = [first! - padding, last! + padding];
  const option = useMemo(() => series && seriesOption(series, [min, max], selection), [series, theme.value]);

  const rules = flags.rules.filter(({ siteId }) => ids.includes(siteId));
  const isFlaggable = ids.length > 0 && mayWrite.value;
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
    const covered = series!.filter(({ key }) => start <= ofTime(key) && ofTime(key) <= end);
    if (covered.length > 0 && (end - start) * plot.current!.clientWidth >= DRAG_PX_MIN) setDraft(rangeOf(covered));
  }
  const band = (start: number, end: number, name = "") =>
    Math.max(start, end) > 0 &&
    Math.min(start, end) < 1 && (
      <div class={name} style={{ left: `${100 * Math.min(start, end)}%`, width: `${100 * Math.abs(end - start)}%` }} />
    );

  return (
    <div class="section">
      <div class="row series-title">
        <h3>
          Time series <span class="note">{quantity(parameter)}</span>
        </h3>
        {!source.isDaily && (
          <Segmented label="Period" value={period} options={["Day", "Week", "All"]} onChange={setPeriod} />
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
            {rules.map((rule) => band(ofTime(rule.from_ms), ofTime(rule.to_ms)))}
            {dragged ? band(...dragged, "draft") : draft && band(ofTime(draft.from_ms), ofTime(draft.to_ms), "draft")}
          </div>
        </div>
      )}
      <FlagEditor
        {...{ selection, ids, rules, draft }}
        onDraft={setDraft}
        onStart={() =>
          setDraft(rangeOf([series?.findLast(({ key }) => key <= time_ms) ?? { first_ms: time_ms, last_ms: time_ms }]))
        }
      />
    </div>
  );
}

/** Returns the whole minutes that cover the readings of some points. */
function rangeOf(points: Pick<SeriesPoint, "first_ms" | "last_ms">[]): Range {
  const minute = (ms: number) => Math.floor(ms / MINUTE_MS) * MINUTE_MS;
  return { from_ms: minute(points[0]!.first_ms), to_ms: minute(points.at(-1)!.last_ms) + MINUTE_MS };
}

export function chartOption({ parameter }: Selection): EChartsOption {
  return {
    grid: { left: 0, right: 6, top: 6, bottom: 4 },
    yAxis: { type: "value", splitNumber: 2 },
    tooltip: { trigger: "axis", valueFormatter: (value) => describe({ value: Number(value), aqi: NaN }, parameter) },
  };
}

function seriesOption(series: SeriesPoint[], [min, max]: [number, number], selection: Selection): EChartsOption {
  // An interval that is much longer than usual is drawn as a gap.
  const intervals = Float64Array.from(series.slice(1), ({ key }, index) => key - series[index]!.key);
  const usual = intervals.toSorted()[intervals.length >> 1] ?? 0;
  const line = (valueOf: (point: SeriesPoint) => number) => ({
    ...{ type: "line" as const, sampling: "minmax" as const, showSymbol: series.length < 50 },
    lineStyle: { width: 1.4 },
    data: series.flatMap((at, index) => {
      const point = [wallClock(at.key, selection.timeZone), valueOf(at)];
      return intervals[index]! > 3 * usual ? [point, [point[0]! + usual, NaN]] : [point];
    }),
  });
  const flagged = ({ value, unflagged }: SeriesPoint) => (Number.isNaN(unflagged) ? value : NaN);
  const hasFlagged = series.some((point) => Number.isNaN(point.unflagged));
  return {
    ...chartOption(selection),
    grid: { ...MARGINS, outerBoundsMode: "none" },
    yAxis: { type: "value", splitNumber: 2, axisLabel: { margin: 4, formatter: compact } },
    xAxis: { type: "time", splitNumber: 3, min, max },
    series: [
      { ...line((point) => point.unflagged), color: themeValue("blue"), areaStyle: { opacity: 0.15 } },
      ...(hasFlagged ? [{ ...line(flagged), name: "Flagged", color: themeValue("grey") }] : []),
    ],
  };
}
