// Answers whether the air is safe: the category of the area, its trend, the health advice, and what they rest on.

import { MoveRight, TrendingDown, TrendingUp } from "lucide-preact";
import { count } from "../lib/format";
import { Swatch } from "../map/Legend";
import { now, timeZoneOf, type Network } from "./api";
import type { Sensors } from "./sensors";
import { describeAir, describeBasis, describeTime, NO_SENSORS } from "./wording";

/** An older response is described in the past tense. */
const PRESENT_MS_MAX = 15 * 60_000;
/** The arrows follow the index beside them. */
const ARROWS = { improving: TrendingDown, steady: MoveRight, worsening: TrendingUp };
/** Black is hard to read on pure red, and white has too little contrast with it, so the figure has a darker red. */
const RED_FIGURE = { "--fill": "#e00000", "--ink": "#fff" };

export function Headline({ network, sensors }: { network: Network; sensors: Sensors }) {
  const { summary, scale: index, generated_at } = network;
  const { sites, classes, scale } = sensors;
  const isWide = summary.is_wide;
  if (summary.category === null || !classes.some((category) => category >= 0)) {
    return (
      <section class="card headline" aria-label="Summary">
        <p class="figure" aria-hidden="true">
          <strong>?</strong>
        </p>
        <h2 aria-live="polite">Air quality is unknown at present.</h2>
        <p class="advice">
          {sites.length === 0 ? NO_SENSORS : "No sensor has a usable, recent value."} This does not mean that the air is
          clean.
        </p>
      </section>
    );
  }

  const isStale = now() - generated_at > PRESENT_MS_MAX;
  const staleTime = isStale ? describeTime(generated_at, timeZoneOf(network)) : undefined;
  const { color, ink, hasHalo } = scale.classes[summary.category - 1]!;
  const Arrow = !isStale && summary.trend && ARROWS[summary.trend];
  const worst = (summary.worst_category ?? summary.category) - 1;
  // The advice for the area would not protect the people near such sensors.
  const isMuchWorse = worst > summary.category || (scale.classes[worst]!.hasHalo && !hasHalo);
  const colors = color.toLowerCase() === "#ff0000" ? RED_FIGURE : { "--fill": color, "--ink": ink };
  return (
    <section class="card headline" aria-label="Summary" style={colors}>
      <p class="figure">
        <span>{scale.label}</span> <strong>{summary.aqi}</strong>
        {Arrow && <Arrow aria-hidden="true" />}
      </p>
      <h2 aria-live="polite">{describeAir(summary, index, { isWide, staleTime })}</h2>
      <p class="advice">
        {(isWide || isStale) && "At that level: "}
        {index.categories[summary.category - 1]!.advice}{" "}
        <span class="note">
          Source:{" "}
          <a href={index.advice_url} target="_blank" rel="noreferrer">
            {index.advice_source}
          </a>
        </span>
      </p>
      {worst >= summary.category && (
        <p class="worse">
          <Swatch scale={scale} index={worst} />
          <strong>
            Worse at {count(summary.worst_sensors, "sensor")}: {scale.classes[worst]!.label}.
          </strong>{" "}
          {isMuchWorse && <span class="detail">Near there: {index.categories[worst]!.advice}</span>}
        </p>
      )}
      <p class="note basis">{describeBasis(summary, sites.length, isWide)}</p>
    </section>
  );
}
