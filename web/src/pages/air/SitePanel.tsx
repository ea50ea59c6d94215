// Shows the time series, calendar and daily pattern of one site.

import type { EChartsOption } from "echarts";
import { X } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useMemo } from "preact/hooks";
import { isRestricted } from "../../api/http";
import { count } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { href } from "../../lib/router";
import { theme, themeValue } from "../../lib/theme";
import { DAY_MS, dateTime, standardTime, wallClock } from "../../lib/time";
import { formatMeasure, type Scale } from "../../map/readings";
import { Card, Pending, Scroll } from "../../ui/content";
import { Button } from "../../ui/controls";
import { loadPatterns, type Day, type Parameter, type Selection, type Site } from "./data";
import { describeNamed, valueScale } from "./scale";
import { stretchAt } from "./stretch";
import { chartOption, TimeSeries } from "./TimeSeries";

const WEEK_MS = 7 * DAY_MS;
const WEEKS_MAX = 53;
const WEEKDAYS = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];
const weekFormat = new Intl.DateTimeFormat("en-US", { month: "short", day: "numeric", timeZone: "UTC" });

interface SitePanelProps {
  selection: Selection;
  scale: Scale;
  indexScale: Scale;
  site: Site;
  /** The start of the step on the map. In the present, the time of the site's last reading. */
  time_ms: number;
  isPresent: boolean;
  onClose: (() => void) | undefined;
  /** The current reading. */
  children: ComponentChildren;
}

export function SitePanel(props: SitePanelProps) {
  const { selection, scale, indexScale, site, time_ms, isPresent, onClose, children } = props;
  const { source, parameter, timeZone } = selection;
  const stretch = stretchAt(site, time_ms, timeZone);
  const load = async (signal: AbortSignal) => {
    const [details, { Chart }] = await Promise.all([
      loadPatterns(selection, site, stretch, signal),
      import("../../ui/Chart"),
    ]);
    return { ...details, Chart };
  };
  // `site` is replaced whenever the overview is loaded again.
  const request = useRequest(source.time ? String(stretch.from_ms) : null, load, site);
  const { data } = request;
  const hours = useMemo(() => data && hoursOption(data.hours, selection), [data, theme.value]);
  // A step of a day or more is named by its date, and is not an instant that could fall on another day at the site.
  const isInstant = !source.isDaily && (isPresent || source.step === "minute" || source.step === "hour");
  const last = data?.days.at(-1);
  const local = last?.time_zone && isInstant ? standardTime(time_ms, last.time_zone) : wallClock(time_ms, timeZone);
  const today = Math.floor(local / DAY_MS) * DAY_MS;
  // An hour may have an index although its day has none.
  const dayScale = useMemo(() => (scale.label && !parameter.rated_by ? valueScale([site], parameter) : scale), [scale]);
  const statistic = dayScale.label ? parameter.rated_by : last?.statistic || "mean";
  const dateOf = (ms: number) => dateTime(wallClock(ms, timeZone)).slice(0, 10);
  const calendar = useMemo(
    () => data && <Calendar days={data.days} scale={dayScale} {...{ today, indexScale, parameter }} />,
    [data, today, scale],
  );

  const actions = (
    <>
      {source.network && !isRestricted.value && (
        <a href={href("sensors", { table: source.table, site: site.key })}>Sensor page</a>
      )}
      {onClose && <Button icon={X} label="Close" kind="quiet" onClick={onClose} />}
    </>
  );
  return (
    <Card title={site.name} actions={actions} class="site">
      <Scroll label="Details of the site" class="body grow">
        <p class="current" tabIndex={-1}>
          {children}
        </p>
        {site.days_max && (
          <p class="hint">
            Showing {dateOf(stretch.from_ms)} to {dateOf(stretch.to_ms - 1)}. The node has memory for{" "}
            {count(site.days_max, "day")} of this site at a time; move the time slider to see others.
          </p>
        )}
        {data && hours ? (
          <>
            <TimeSeries {...{ selection, site, stretch, time_ms, isPresent }} Chart={data.Chart} />
            <div class="section">
              <h3>
                Daily pattern <span class="note">mean {parameter.unit || parameter.name} by local hour</span>
              </h3>
              {data.hours.length > 1 ? (
                <data.Chart label={`Mean ${parameter.name} by hour of the day`} option={hours} />
              ) : (
                <p class="hint">
                  {data.hours.length === 0 && !source.isDaily
                    ? "The site has no usable hours."
                    : "All readings have the same time of day."}
                </p>
              )}
            </div>
            <div class="section">
              <h3>
                Calendar{" "}
                <span class="note">
                  {dayScale.title}, daily {statistic}
                </span>
              </h3>
              {calendar}
              {last?.time_zone && (
                <p class="hint">
                  Days and hours are in the standard time of {last.time_zone}. * marks an incomplete day.
                </p>
              )}
            </div>
          </>
        ) : (
          source.time && <Pending request={request} what="the site" />
        )}
      </Scroll>
    </Card>
  );
}

/** Shows the year around `today`, with a row for each week that has readings. */
function Calendar(props: { days: Day[]; today: number; scale: Scale; indexScale: Scale; parameter: Parameter }) {
  const { days, today, scale, indexScale, parameter } = props;
  if (days.length === 0) return null;
  const monday = (ms: number) => ms - ((new Date(ms).getUTCDay() + 6) % 7) * DAY_MS;
  const last = monday(days.at(-1)!.time_ms);
  const first = Math.min(monday(today) - Math.floor(WEEKS_MAX / 2) * WEEK_MS, last - (WEEKS_MAX - 1) * WEEK_MS);
  const weeks = [...new Set(days.map((day) => monday(day.time_ms)))]
    .filter((start) => start >= first)
    .slice(0, WEEKS_MAX);
  const byDay = new Map(days.map((day) => [day.time_ms, day]));

  function cell(ms: number) {
    const day = byDay.get(ms) ?? { time_ms: ms, value: NaN, aqi: NaN };
    const measure = scale.measure(day);
    const style = scale.classes[scale.classify(measure)];
    return (
      <td
        key={ms}
        aria-current={ms === today ? "date" : undefined}
        title={`${dateTime(ms).slice(0, 10)}: ${describeNamed(day, parameter, indexScale)}`}
        style={{ background: style?.color, color: style?.ink }}
      >
        {style && formatMeasure(measure, scale)}
        {style && day.is_complete === false && "*"}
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

function hoursOption(hours: { hour: number; value: number }[], selection: Selection): EChartsOption {
  const day = Array.from({ length: 24 }, (_, hour) => hour);
  const data = day.map((hour) => hours.find((mean) => mean.hour === hour)?.value ?? NaN);
  return {
    ...chartOption(selection),
    xAxis: {
      type: "category",
      data: day.map((hour) => `${String(hour).padStart(2, "0")}:00`),
      axisLabel: { interval: 5 },
    },
    series: [{ type: "bar", data, color: themeValue("blue"), barCategoryGap: "15%" }],
  };
}
