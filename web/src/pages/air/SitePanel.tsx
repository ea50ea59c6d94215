// Shows the time series, calendar and diurnal profile of one site.

import type { EChartsOption } from "echarts";
import { X } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useMemo } from "preact/hooks";
import { number } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { theme, themeValue } from "../../lib/theme";
import { DAY_MS, dateTime, wallClock } from "../../lib/time";
import { Card, Pending, Scroll } from "../../ui/content";
import { Button } from "../../ui/controls";
import { loadSite, type Point, type Selection, type Site, type SiteDetails } from "./data";
import { describe, quantity, type Scale } from "./scale";

const WEEK_MS = 7 * DAY_MS;
const WEEKS_MAX = 53;
const WEEKDAYS = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];
const weekFormat = new Intl.DateTimeFormat("en-US", { month: "short", day: "numeric", timeZone: "UTC" });

interface SitePanelProps {
  selection: Selection;
  scale: Scale;
  site: Site;
  time_ms: number;
  onClose: () => void;
  /** The current reading. */
  children: ComponentChildren;
}

export function SitePanel({ selection, scale, site, time_ms, onClose, children }: SitePanelProps) {
  const { parameter, timeZone } = selection;
  const request = useRequest("site", async (signal) => {
    const [means, { Chart }] = await Promise.all([loadSite(selection, site, signal), import("../../ui/Chart")]);
    return { ...means, Chart };
  });
  const { data } = request;
  const charts = useMemo(
    () => data && { series: seriesOption(data.series, selection), hours: hoursOption(data.hours, selection) },
    [data, theme.value],
  );
  const today = Math.floor(wallClock(time_ms, timeZone) / DAY_MS) * DAY_MS;
  const calendar = useMemo(
    () => data && <Calendar days={data.days} today={today} scale={scale} selection={selection} />,
    [data, today, scale],
  );

  return (
    <Card title={site.name} actions={<Button icon={X} label="Close" kind="quiet" onClick={onClose} />} class="site">
      <Scroll label="Details of the site" class="body grow">
        <p class="current" tabIndex={-1}>
          {children}
        </p>
        {data && charts ? (
          <>
            <div class="section">
              <h3>
                Time series <span class="note">{quantity(parameter)}</span>
              </h3>
              <data.Chart label={`${parameter.name} over time`} option={charts.series} />
            </div>
            <div class="section">
              <h3>
                Diurnal profile <span class="note">mean {parameter.unit || parameter.name} by local hour</span>
              </h3>
              {data.hours.length > 1 ? (
                <data.Chart label={`Mean ${parameter.name} by hour of the day`} option={charts.hours} />
              ) : (
                <p class="hint">All readings have the same time of day.</p>
              )}
            </div>
            <div class="section">
              <h3>
                Calendar{" "}
                <span class="note">
                  {scale.title}, daily {data.official?.statistic ?? "mean"}
                </span>
              </h3>
              {calendar}
              {data.official && (
                <p class="hint">
                  Days and hours are in the standard time of {data.official.timeZone}. * marks an incomplete day, by a
                  threshold of {data.official.hoursMin} hours.
                </p>
              )}
            </div>
          </>
        ) : (
          <Pending request={request} what="the site" />
        )}
      </Scroll>
    </Card>
  );
}

/** Shows the year around `today`, with a row for each week that has readings. */
function Calendar(props: { days: SiteDetails["days"]; today: number; scale: Scale; selection: Selection }) {
  const { days, today, scale, selection } = props;
  if (days.length === 0) return null;
  const monday = (ms: number) => ms - ((new Date(ms).getUTCDay() + 6) % 7) * DAY_MS;
  const last = monday(days.at(-1)!.key);
  const first = Math.min(monday(today) - Math.floor(WEEKS_MAX / 2) * WEEK_MS, last - (WEEKS_MAX - 1) * WEEK_MS);
  const weeks = [...new Set(days.map((day) => monday(day.key)))].filter((start) => start >= first).slice(0, WEEKS_MAX);
  const byDay = new Map(days.map((day) => [day.key, day]));

  function cell(ms: number) {
    const day = byDay.get(ms) ?? { value: NaN, aqi: NaN, isIncomplete: false };
    const measure = scale.measure(day);
    const style = scale.classes[scale.classify(measure)];
    return (
      <td
        key={ms}
        aria-current={ms === today ? "date" : undefined}
        title={`${dateTime(ms).slice(0, 10)}: ${describe(day, selection.parameter)}`}
        style={{ background: style?.color, color: style?.ink }}
      >
        {style && number(measure)}
        {style && day.isIncomplete && "*"}
      </td>
    );
  }
  return (
    <table class="calendar" aria-label="Daily means">
      <thead>
        <tr>
          <td />
          {WEEKDAYS.map((name) => (
            <th key={name}>{name}</th>
          ))}
        </tr>
      </thead>
      <tbody>
        {weeks.map((start) => (
          <tr key={start}>
            <th scope="row">{weekFormat.format(start)}</th>
            {WEEKDAYS.map((_, day) => cell(start + day * DAY_MS))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}

function common({ parameter }: Selection): EChartsOption {
  return {
    grid: { left: 0, right: 6, top: 6, bottom: 4 },
    yAxis: { type: "value", splitNumber: 2 },
    tooltip: { trigger: "axis", valueFormatter: (value) => describe({ value: Number(value), aqi: NaN }, parameter) },
  };
}

function seriesOption(series: Point[], selection: Selection): EChartsOption {
  // An interval that is much longer than usual is drawn as a gap.
  const intervals = Float64Array.from(series.slice(1), ({ key }, index) => key - series[index]!.key);
  const usual = intervals.toSorted()[intervals.length >> 1] ?? 0;
  const data = series.flatMap(({ key, value }, index) => {
    const point = [wallClock(key, selection.timeZone), value];
    return intervals[index]! > 3 * usual ? [point, [point[0]! + usual, NaN]] : [point];
  });
  const style = { lineStyle: { width: 1.4 }, areaStyle: { opacity: 0.15 }, showSymbol: series.length < 50 };
  return {
    ...common(selection),
    xAxis: { type: "time", splitNumber: 3 },
    series: [{ type: "line", data, sampling: "minmax", ...style }],
  };
}

function hoursOption(hours: Point[], selection: Selection): EChartsOption {
  const day = Array.from({ length: 24 }, (_, hour) => hour);
  const data = day.map((hour) => hours.find(({ key }) => key === hour)?.value ?? NaN);
  return {
    ...common(selection),
    xAxis: {
      type: "category",
      data: day.map((hour) => `${String(hour).padStart(2, "0")}:00`),
      axisLabel: { interval: 5 },
    },
    series: [{ type: "bar", data, color: themeValue("blue"), barCategoryGap: "15%" }],
  };
}
