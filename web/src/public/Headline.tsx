// Answers whether the air is safe: the category of the area, one sentence of advice, and any place where that does not hold.

import { ChevronRight, MoveRight, TrendingDown, TrendingUp, TriangleAlert } from "lucide-preact";
import { formatMeasure, type Scale } from "../map/readings";
import { now, timeZoneOf, type Network } from "./api";
import { fill, formatTime, indexTexts, texts } from "./language";
import type { Sensors } from "./sensors";
import { briefAdvice, describeAir, describeBasis, findWorse, isHarmful, type Worse } from "./wording";

/** An older response is described in the past tense. */
const PRESENT_MS_MAX = 15 * 60_000;
/** The arrows follow the index beside them. */
const ARROWS = { improving: TrendingDown, steady: MoveRight, worsening: TrendingUp };

interface HeadlineProps {
  network: Network;
  sensors: Sensors;
  /** The visitor's sensor. */
  own?: number;
  onSelect: (site: number) => void;
}

export function Headline({ network, sensors, own, onSelect }: HeadlineProps) {
  const { summary, generated_at } = network;
  const { warning } = summary;
  const { sites, scale } = sensors;
  const { headline, error } = texts();
  // When smoke has reached most of the area, its latest readings are the area's air, and the index would reassure.
  const isSudden = warning !== null && (warning.is_widespread || summary.category === null);
  const { aqi, category } = isSudden ? warning : summary;
  if (category === null || !sites.some((site) => site.aqi !== null || site.warning)) {
    return (
      <section class="card headline" aria-label={headline.title}>
        <p class="figure" aria-hidden="true">
          <strong>?</strong>
        </p>
        <h2 aria-live="polite">
          <span>{headline.unknown}</span>
        </h2>
        <p class="advice">
          {sites.length === 0 ? headline.noSensors : headline.noValues} {headline.notClean}
        </p>
      </section>
    );
  }

  const index = indexTexts(network.scale);
  const isStale = now() - generated_at > PRESENT_MS_MAX;
  const staleTime = isStale ? formatTime(generated_at, timeZoneOf(network)) : undefined;
  const worse = findWorse(network, sites);
  // Beside a place with harmful air, the only advice must not be to go outdoors.
  const isLocal = worse !== undefined && worse.category > category && !isHarmful(network.scale, category);
  let advised = isLocal ? worse.category : category;
  let scope = isLocal ? headline.nearThere : isStale ? headline.atThatLevel : "{advice}";
  const ownCategory = own === undefined ? 0 : sensors.classes[own]! + 1;
  if (ownCategory > advised) {
    advised = ownCategory;
    scope = headline.nearYou;
  }
  const isIsolated = summary.may_miss_smoke || (own !== undefined && sites[own]!.may_miss_smoke);
  const mayMissSmoke = isIsolated && !isHarmful(network.scale, category);
  const advice = (
    <p class="advice">
      {fill(scope, { advice: briefAdvice(network.scale, advised) })} {mayMissSmoke && !worse && texts().warning.unsure}
    </p>
  );
  // Below the place, milder advice would seem to be meant for it.
  const isAdviceBelow = scope === headline.nearThere;
  return (
    <section class="card headline" aria-label={headline.title} style={colorsOf(scale, category - 1)}>
      <p class="figure">
        <span>{scale.label}</span> <strong>{formatMeasure(aqi!, scale, String)}</strong>
      </p>
      <div class="verdict">
        <h2 aria-live="polite">
          <span>{describeAir({ ...summary, category }, index, staleTime)}</span>
        </h2>
        {!isStale && <Trend {...{ network, scale, isSudden }} />}
      </div>
      {!isAdviceBelow && advice}
      <div aria-live="polite">
        {worse && <Place {...{ sensors, worse, onSelect }} others={isSudden ? 0 : worse.others} />}
      </div>
      {isAdviceBelow && advice}
      <details>
        <summary>{headline.details}</summary>
        <p>
          {fill(scope, { advice: index.categories[advised - 1]!.advice })}{" "}
          <span class="note">
            {headline.source}{" "}
            <a href={network.scale.advice_url} target="_blank" rel="noreferrer">
              {index.source}
            </a>
          </span>
        </p>
        {worse && worse.category > advised && (
          <p>{fill(headline.nearThere, { advice: index.categories[worse.category - 1]!.advice })}</p>
        )}
        {2 * Math.max(advised, worse?.category ?? 0) > scale.classes.length && <SmokeActions />}
        <p class="note">
          {warning && `${texts().warning.delay} `}
          {mayMissSmoke && `${texts().warning.isolated} `}
          {summary.sensors > 0 && `${describeBasis(summary, sites.length)} `}
          {sites.some((site) => site.value_low !== null) ? error.choose : error.unknown}
        </p>
      </details>
    </section>
  );
}

/** Returns the CSS variables with the colours of a class, if it has any. */
export function colorsOf(scale: Scale, index: number) {
  return { "--fill": scale.classes[index]?.color, "--ink": scale.classes[index]?.ink };
}

function Trend({ network, scale, isSudden }: { network: Network; scale: Scale; isSudden: boolean }) {
  const { aqi } = network.summary;
  const trend = isSudden ? "worsening" : network.summary.trend;
  if (trend === null || aqi === null) return null;
  const Arrow = ARROWS[trend];
  const figure = `${scale.label} ${formatMeasure(aqi, scale, String)}`;
  return (
    <p class="trend">
      <Arrow aria-hidden="true" />
      {isSudden ? fill(texts().trend.sudden, { figure }) : texts().trend[trend]}
    </p>
  );
}

interface PlaceProps extends Omit<HeadlineProps, "network"> {
  worse: Worse;
  others: number;
}

/** Names the worst place, and opens its sensor. */
function Place({ sensors, worse, others, onSelect }: PlaceProps) {
  const { headline } = texts();
  const { name, isUnnamed } = sensors.places[worse.site]!;
  const place = isUnnamed ? name.replace(/^\D/, (first) => first.toLowerCase()) : fill(headline.near, { name });
  const category = sensors.scale.classes[worse.category - 1]!.label;
  return (
    <button class="place" style={colorsOf(sensors.scale, worse.category - 1)} onClick={() => onSelect(worse.site)}>
      {worse.isWarning && <TriangleAlert aria-hidden="true" />}
      <span>{fill(worse.isWarning ? headline.warning : headline.worse, { place, category })}</span>
      {others > 0 && <small>{fill(headline.others, { count: others })}</small>}
      <ChevronRight aria-hidden="true" />
    </button>
  );
}

/** Supplements the advice in the upper half of a scale. It is conditional, because sensors cannot identify smoke. */
function SmokeActions() {
  const { smoke } = texts();
  return (
    <div class="smoke">
      <strong>{smoke.title}</strong>
      <ul>
        <li>{smoke.windows}</li>
        <li>{smoke.filter}</li>
        <li>{smoke.mask}</li>
      </ul>
    </div>
  );
}
