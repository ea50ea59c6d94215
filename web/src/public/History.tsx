// Shows the last week of one sensor. The chart is plain SVG, because the console's chart library is larger than this page.

import { useState } from "preact/hooks";
import { number, roundStep, sum } from "../lib/format";
import { useRefreshed, useTicks } from "../lib/refresh";
import { DAY_MS, fromWallClock, wallClock } from "../lib/time";
import { describe, unitSymbol, type Scale } from "../map/readings";
import { loadHistory, now, timeZoneOf, type Network, type Series } from "./api";
import { describeTime } from "./wording";

const POLL_MS = 60_000;
const HOUR_MS = 3_600_000;
const DAYS = 7;

// These format wall-clock times.
const weekday = new Intl.DateTimeFormat("en-US", { timeZone: "UTC", weekday: "short" });
const date = new Intl.DateTimeFormat("en-US", { timeZone: "UTC", weekday: "short", month: "short", day: "numeric" });

export function History({ id, scale, network }: { id: string; scale: Scale; network: Network }) {
  const { data, error } = useRefreshed(id, (signal) => loadHistory(id, signal), useTicks(POLL_MS));
  if (!data) return <p class="hint">{error ? "The history cannot be loaded." : "Loading…"}</p>;
  const hasAqi = ({ points }: Series) => Number(points.some(([, , aqi]) => aqi !== null));
  const isFine = ({ parameter }: Series) => Number(parameter === "PM2.5");
  const series = data.series
    .filter(({ points }) => points.some(([, value]) => value !== null))
    .sort((a, b) => isFine(b) - isFine(a) || hasAqi(b) - hasAqi(a));
  return (
    <>
      {(error || !data.is_complete) && <p class="hint">Some hours may be missing or out of date.</p>}
      {series.length === 0 && <p class="hint">There are no usable readings in the last {DAYS} days.</p>}
      {series.map((series) => (
        <Week key={`${series.parameter} ${series.unit}`} {...series} scale={scale} network={network} />
      ))}
      {series.length > 0 && (
        <p class="hint">A gap means that an hour has no usable value, not that the air was clean.</p>
      )}
    </>
  );
}

type Hour = [start_ms: number, value: number, aqi: number | null];

function Week({ parameter, unit: storedUnit, points, scale, network }: Series & { scale: Scale; network: Network }) {
  const [pointed, setPointed] = useState<Hour>();
  const unit = unitSymbol(storedUnit, network.unit_symbols);
  const timeZone = timeZoneOf(network);
  // The last midnight is the coming one.
  const today = Math.floor(wallClock(now(), timeZone) / DAY_MS);
  const dates = Array.from({ length: DAYS + 1 }, (_, day) => (today + day - DAYS + 1) * DAY_MS);
  const midnights = dates.map((date) => fromWallClock(date, timeZone));
  const [start, hours] = [midnights[0]!, (midnights[DAYS]! - midnights[0]!) / HOUR_MS];
  const shown = points.filter((point): point is Hour => point[0] >= start && point[1] !== null);
  const values = shown.map(([, value]) => value);
  const round = (limit: number) => (limit > 0 ? roundStep(limit) : 0);
  const [low, high] = [0 - round(-Math.min(...values)), round(Math.max(...values)) || 1];
  const days = midnights.slice(0, DAYS).map((midnight, day) => ({
    date_ms: dates[day]!,
    values: shown.filter(([ms]) => ms >= midnight && ms < midnights[day + 1]!).map(([, value]) => value),
  }));

  // The colours of the index are too pale to show the shape by themselves.
  const outline = ([ms, value]: Hour, index: number) =>
    `${shown[index - 1]?.[0] === ms - HOUR_MS ? "L" : "M"}${(ms - start) / HOUR_MS},${-value}h1`;
  function point({ currentTarget, clientX }: PointerEvent) {
    const { left, width } = (currentTarget as Element).getBoundingClientRect();
    const ms = start + ((clientX - left) / width) * hours * HOUR_MS - HOUR_MS / 2;
    setPointed(shown.toSorted((a, b) => Math.abs(a[0] - ms) - Math.abs(b[0] - ms))[0]);
  }
  return (
    <div class="section week">
      <h3>
        {parameter}{" "}
        <span class="note">
          {pointed
            ? `${describeTime(pointed[0], timeZone)} · ${describe({ value: pointed[1], aqi: pointed[2] ?? NaN }, { name: "", unit }, scale.label)}`
            : `hourly means${unit && ` in ${unit}`}`}
        </span>
      </h3>
      <div class="plot">
        <div class="note limits" aria-hidden="true">
          <span>{number(high)}</span>
          <span>{number(low)}</span>
        </div>
        <svg
          viewBox={`0 ${-high} ${hours} ${high - low}`}
          preserveAspectRatio="none"
          role="img"
          aria-label={`Hourly means of ${parameter} in the last ${DAYS} days`}
          onPointerDown={point}
          onPointerMove={point}
          onPointerLeave={({ pointerType }) => pointerType === "mouse" && setPointed(undefined)}
        >
          <path d={midnights.map((ms) => `M${(ms - start) / HOUR_MS},${-high}V${-low}`).join("")} />
          {shown.map(([ms, value, aqi]) => (
            <rect
              key={ms}
              {...{ x: (ms - start) / HOUR_MS, y: -Math.max(value, 0), width: 1, height: Math.abs(value) }}
              class={ms === pointed?.[0] ? "pointed" : undefined}
              fill={scale.classes[scale.classify(aqi ?? NaN)]?.color}
            />
          ))}
          <path class="outline" d={shown.map(outline).join("")} />
        </svg>
        <div class="note weekdays" aria-hidden="true">
          {days.map(({ date_ms }) => (
            <span key={date_ms}>{weekday.format(date_ms)}</span>
          ))}
        </div>
      </div>
      <details>
        <summary class="note">Days as a table</summary>
        <table class="table" aria-label={`${parameter} by day`}>
          <thead>
            <tr>
              <th>Day</th>
              <th class="numeric">Mean</th>
              <th class="numeric">Highest hour</th>
            </tr>
          </thead>
          <tbody>
            {days
              .filter(({ values }) => values.length > 0)
              .map(({ date_ms, values }) => (
                <tr key={date_ms}>
                  <th scope="row">{date.format(date_ms)}</th>
                  <td class="numeric">{`${number(sum(values, Number) / values.length)} ${unit}`}</td>
                  <td class="numeric">{`${number(Math.max(...values))} ${unit}`}</td>
                </tr>
              ))}
          </tbody>
        </table>
      </details>
    </div>
  );
}
