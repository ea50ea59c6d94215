// Combines the map, the time slider, and the list or details of sites for one selection.

import { Search } from "lucide-preact";
import { useMemo, useRef, useState } from "preact/hooks";
import { count, number } from "../../lib/format";
import { dateTime, wallClock } from "../../lib/time";
import { Card, Empty, Failure, Notice } from "../../ui/content";
import { SITES_MAX, STEPS_MAX, type Frame, type Overview, type Reading, type Selection, type Site } from "./data";
import { useFrame } from "./frames";
import { Player } from "./Player";
import { describe, type Class, type Scale } from "./scale";
import { SiteMap } from "./SiteMap";
import { SitePanel } from "./SitePanel";

const LISTED_SITES_MAX = 30;
const LABEL_LENGTHS = { minute: 16, hour: 16, day: 10, month: 7 };

/** What the user looks at. It is kept when the parameter or the time zone changes. */
export interface Focus {
  time_ms?: number;
  site?: Site;
}

interface ExplorerProps {
  selection: Selection;
  overview: Overview;
  scale: Scale;
  focus: Focus;
  onFocus: (change: Focus) => void;
}

export function Explorer({ selection, overview, scale, focus, onFocus }: ExplorerProps) {
  const { sites, steps } = overview;
  const { parameter, source, timeZone } = selection;
  const worst = useMemo(() => worstStep(overview), [overview]);
  const { time_ms = steps[worst]!.key } = focus;
  const step = Math.max(
    0,
    steps.findLastIndex(({ key }) => key <= time_ms),
  );
  const label = dateTime(wallClock(steps[step]!.key, timeZone)).slice(0, LABEL_LENGTHS[source.step]);

  // The previous frame stays on the map while the next one loads, which avoids flicker.
  const loaded = useFrame(selection, overview, step);
  const shown = useRef<Frame | undefined>(undefined);
  if (loaded.data || loaded.error) shown.current = loaded.data;
  const frame = shown.current;
  const reading = (site: number): Reading => ({ value: frame?.value[site] ?? NaN, aqi: frame?.aqi[site] ?? NaN });
  const measures = useMemo(() => sites.map((_, site) => scale.measure(reading(site))), [frame, scale]);
  const classes = useMemo(() => Int8Array.from(measures, scale.classify), [measures]);
  const describeSite = (site: number) => (frame ? describe(reading(site), parameter) : "Loading…");

  const found = sites.findIndex((at) => at.latitude === focus.site?.latitude && at.longitude === focus.site.longitude);
  const selected = found < 0 ? undefined : found;
  const page = useRef<HTMLDivElement>(null);
  function onSelect(site: number | undefined) {
    onFocus({ site: sites[site ?? -1] });
    // The list that had the keyboard focus is replaced. On a phone, this also scrolls to the details.
    requestAnimationFrame(() => page.current?.querySelector<HTMLElement>(".current")?.focus());
  }
  return (
    <div ref={page} class="page air-page">
      <section class="card" aria-label="Map" aria-busy={!loaded.data && !loaded.error}>
        <SiteMap {...{ sites, classes, selected, onSelect }} styles={scale.classes} describe={describeSite}>
          {loaded.error && <Failure title="Cannot load the readings" error={loaded.error} />}
          {!loaded.data && !loaded.error && <span class="spinner" />}
          {sites.length === SITES_MAX && (
            <Notice tone="warn">Only the southernmost {count(SITES_MAX, "site")} are shown.</Notice>
          )}
          {steps.length === STEPS_MAX && (
            <Notice tone="warn">Only the last {count(STEPS_MAX, "step")} are shown. Choose a longer step.</Notice>
          )}
        </SiteMap>
        <Legend scale={scale} classes={classes} />
        <Player
          {...{ steps, step, label }}
          isReady={loaded.data !== undefined}
          onStep={(step) => onFocus({ time_ms: steps[step]!.key })}
        />
      </section>
      {selected === undefined ? (
        <SiteList {...{ sites, measures, scale, onSelect }} describe={describeSite} />
      ) : (
        <SitePanel
          key={selected}
          {...{ selection, scale }}
          site={sites[selected]!}
          time_ms={steps[step]!.key}
          onClose={() => onSelect(undefined)}
        >
          <Swatch style={scale.classes[classes[selected]!]} />
          <strong>{describeSite(selected)}</strong> {scale.classes[classes[selected]!]?.label}
        </SitePanel>
      )}
    </div>
  );
}

/** Returns the step with the highest total, which favours steps in which many sites report. */
function worstStep({ steps }: Overview): number {
  const totals = steps.map(({ value, aqi, rows }) => rows * (aqi || value) || 0);
  return totals.indexOf(Math.max(...totals));
}

function Swatch({ style }: { style: Class | undefined }) {
  return <span class="swatch" style={{ background: style?.color }} />;
}

function Legend({ scale, classes }: { scale: Scale; classes: Int8Array }) {
  return (
    <ul class="legend" aria-label={scale.title}>
      {scale.classes.map(({ label, range, color }, index) => (
        <li key={index} style={{ borderColor: color }}>
          <span class="truncate" title={label}>
            {label.replace("Unhealthy for Sensitive Groups", "Sensitive groups")}
          </span>
          <span class="note truncate">
            {range} · {count(classes.filter((other) => other === index).length, "site")}
          </span>
        </li>
      ))}
    </ul>
  );
}

interface SiteListProps {
  sites: Site[];
  measures: number[];
  scale: Scale;
  describe: (site: number) => string;
  onSelect: (site: number) => void;
}

function SiteList({ sites, measures, scale, describe, onSelect }: SiteListProps) {
  const [search, setSearch] = useState("");
  const matches = useMemo(
    () => sites.flatMap(({ name }, site) => (name.toLowerCase().includes(search.trim().toLowerCase()) ? [site] : [])),
    [sites, search],
  );
  const rank = (site: number) => (Number.isNaN(measures[site]) ? -Number.MAX_VALUE : measures[site]!);
  const listed = matches.toSorted((a, b) => rank(b) - rank(a)).slice(0, LISTED_SITES_MAX);
  const input = (
    <input
      type="search"
      aria-label="Find a site"
      placeholder="Find a site"
      value={search}
      onInput={(event) => setSearch(event.currentTarget.value)}
    />
  );
  return (
    <Card title="Sites" note={`highest ${listed.length} of ${number(matches.length)}`} actions={input} class="sites">
      {listed.length === 0 && <Empty icon={Search} title="No site has this name" />}
      <ol class="list scroll">
        {listed.map((site, position) => (
          <li key={position}>
            <button onClick={() => onSelect(site)}>
              <Swatch style={scale.classes[scale.classify(measures[site]!)]} />
              <span class="truncate">{sites[site]!.name}</span>
              <span class="note truncate">{describe(site)}</span>
            </button>
          </li>
        ))}
      </ol>
    </Card>
  );
}
