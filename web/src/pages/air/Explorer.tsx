// Combines the map, the time slider, and the list or details of sites for one selection.

import type { ComponentChildren } from "preact";
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { rules } from "../../api/rules";
import { capitalize, count } from "../../lib/format";
import { href, route, setParams } from "../../lib/router";
import { dateTime, wallClock } from "../../lib/time";
import { Legend, Swatch } from "../../map/Legend";
import { describeStatus, SILENT, span, UNUSABLE, type Scale } from "../../map/readings";
import { SiteMap } from "../../map/SiteMap";
import { Badge, Failure, Notice } from "../../ui/content";
import type { Frame, Overview, Selection, Site } from "./data";
import { useFrame } from "./frames";
import { Player } from "./Player";
import { isRecent, now, usePresent, type Following } from "./present";
import { describeNamed } from "./scale";
import { SiteList } from "./SiteList";
import { SitePanel } from "./SitePanel";
import { showsRaw } from "./source";

const LABEL_LENGTHS = { minute: 16, hour: 16, day: 10, month: 7 };
/** Browsers limit how often a page may change its address. */
const ADDRESS_DELAY_MS = 400;
const NO_READING = { value: NaN, aqi: NaN };

interface ExplorerProps {
  selection: Selection;
  overview: Overview;
  scale: Scale;
  /** The scale of the index, even if the map is coloured by value. */
  indexScale: Scale;
  following: Following;
  /** Messages for the map. */
  children: ComponentChildren;
}

export function Explorer({ selection, overview, scale, indexScale, following, children }: ExplorerProps) {
  const { sites, placed, steps } = overview;
  const { parameter, source, timeZone } = selection;
  const { table } = source;
  const [chosen, setTime] = useTime(table);
  const usual = useMemo(() => (isRecent(overview) ? "now" : steps[worstStep(overview)]!.time_ms), [overview]);
  const time = (source.time ? chosen : undefined) ?? usual;
  const isPresent = time === "now";
  const step = Math.max(
    0,
    steps.findLastIndex(({ time_ms }) => isPresent || time_ms <= time),
  );
  const label = dateTime(wallClock(isPresent ? now() : steps[step]!.time_ms, timeZone)).slice(
    0,
    LABEL_LENGTHS[source.step],
  );

  const live = usePresent(selection, overview, following, isPresent);
  const past = useFrame(selection, overview, isPresent ? undefined : step);
  const loaded = isPresent ? live : past;
  const present = isPresent ? live.data : undefined;
  // The previous step stays on the map while the next one loads, which avoids flicker. It never stands in for the present.
  const shown = useRef<{ sites: Site[]; frame?: Frame }>({ sites });
  if (loaded.data || loaded.error || isPresent || shown.current.sites.length !== sites.length) {
    shown.current = { sites, frame: isPresent ? present?.frame : past.data };
  }
  const { frame } = shown.current;
  const measures = useMemo(
    () => sites.map((_, site) => scale.measure(frame?.[site] ?? NO_READING)),
    [frame, sites, scale],
  );
  const reasonOf = (site: number) => Number.isNaN(frame?.[site]?.value) && frame![site]!.reason;
  function classify(measure: number, site: number): number {
    if (present?.isSilent[site]) return SILENT;
    return reasonOf(site) ? UNUSABLE : scale.classify(measure);
  }
  const classes = useMemo(() => Int8Array.from(measures, classify), [measures]);
  const placedClasses = useMemo(() => classes.subarray(0, placed), [classes, placed]);
  // The map is laid out again only when a position changes.
  const moved = useMemo(() => movedSites(sites, frame), [sites, frame]);
  const places = useMemo(
    () => sites.slice(0, placed).map((site, index) => ({ ...site, ...moved.get(index), name: labelOf(site) })),
    [sites, JSON.stringify([...moved])],
  );
  const describeAge = (site: number) => {
    const age_ms = now() - present!.lastSeen_ms[site]!;
    return Number.isNaN(age_ms) ? "in the future" : `${span(age_ms)} ago`;
  };
  function describeReading(site: number): string {
    if (!frame) return "Loading…";
    if (present?.isSilent[site]) return "Silent";
    const reason = reasonOf(site);
    const text = reason ? describeStatus(reason) : describeNamed(frame[site] ?? NO_READING, parameter, indexScale);
    const { warning, warning_value } = frame[site] ?? {};
    if (!warning) return text;
    return `⚠ ${warning === "nearby" ? "Nearby" : "Now"} ${Math.round(warning_value!)} µg/m³ · ${text}`;
  }
  const warned = present?.frame.filter((reading) => reading?.warning).length ?? 0;

  // Without a map, the charts take its place.
  const hasMap = placed > 0;
  const found = sites.findIndex(({ key }) => key === route.value.params.site);
  const usualSite = hasMap ? undefined : 0;
  const selected = found < 0 ? usualSite : found;
  const page = useRef<HTMLDivElement>(null);
  function onSelect(site: number | undefined) {
    setParams({ table, site: sites[site ?? -1]?.key });
    // The list that had the keyboard focus is replaced. On a phone, this also scrolls to the details.
    requestAnimationFrame(() => page.current?.querySelector<HTMLElement>(".current")?.focus());
  }
  const silence = following.silence_ms ? `over ${span(following.silence_ms)}` : "not reporting";
  const isLoading = !loaded.data && !loaded.error;
  const meaning = source.time && (!isPresent || source.isDaily) && describeMeaning(selection, indexScale, frame);
  const messages = (
    <>
      {source.time &&
        (!isPresent ? (
          <Badge tone="warn" label={describeStep(label, now() - steps[step]!.time_ms)} />
        ) : live.isCurrent ? (
          <Badge
            tone="good"
            label={source.network && !showsRaw(source) ? "Now: checked values" : "Now: latest readings"}
          />
        ) : (
          <Badge tone="bad" label="Not updating" />
        ))}
      {meaning && <Badge tone="info" label={meaning} />}
      {showsRaw(source) && <Badge tone="warn" label="Raw readings, without checks, flags or calibration" />}
      {warned > 0 && <Badge tone="bad" label={`Latest readings are much worse at ${count(warned, "site")}`} />}
      {children}
      {loaded.error && <Failure title="Cannot load the readings" error={loaded.error} />}
      {isLoading && <span class="spinner" />}
      {sites.length === rules.map_sites_max && (
        <Notice tone="warn">Only the first {count(sites.length, "site")} are shown.</Notice>
      )}
      {steps.length === rules.map_steps_max && (
        <Notice tone="warn">Only the last {count(steps.length, "step")} are shown. Choose a longer step.</Notice>
      )}
    </>
  );
  const unplaced = placed < sites.length && (
    <p class="note unplaced">
      No coordinates for {count(sites.length - placed, "site")}.{" "}
      {source.network && <a href={href("sensors", { table, site: sites[placed]!.key })}>Add them</a>}
    </p>
  );
  return (
    <div ref={page} class={hasMap ? "page air-page" : "page air-page without-map"}>
      <section class="card" aria-label={hasMap ? "Map" : "Time"} aria-busy={isLoading}>
        {hasMap ? (
          <>
            <SiteMap
              {...{ measures, onSelect }}
              sites={places}
              classes={placedClasses}
              selected={found < placed ? selected : undefined}
              styles={scale.classes}
              describe={(site) => [describeReading(site), present && describeAge(site)].filter(Boolean).join(" · ")}
            >
              {messages}
            </SiteMap>
            {unplaced}
          </>
        ) : (
          <div class="row messages">
            {messages}
            {unplaced}
          </div>
        )}
        <Legend scale={scale} classes={classes} silence={isPresent ? silence : undefined} />
        {source.time && (
          <Player
            {...{ steps, step, label, isPresent, timeZone }}
            isReady={loaded.data !== undefined}
            onStep={(step) => setTime(steps[step]!.time_ms)}
            onPresent={() => setTime("now")}
          />
        )}
      </section>
      {(selected === undefined || !hasMap) && (
        <SiteList
          {...{ sites, classes, measures, scale, selected, describeAge, onSelect }}
          lastSeen_ms={present?.lastSeen_ms}
          describe={describeReading}
        />
      )}
      {selected !== undefined && (
        <SitePanel
          key={sites[selected]!.key}
          {...{ selection, scale, indexScale, isPresent }}
          site={sites[selected]!}
          time_ms={
            isPresent ? (present?.lastSeen_ms[selected] ?? sites[selected]!.last_ms) || now() : steps[step]!.time_ms
          }
          onClose={hasMap ? () => onSelect(undefined) : undefined}
        >
          <Swatch scale={scale} index={classes[selected]!} />
          <strong>{describeReading(selected)}</strong> {scale.classes[classes[selected]!]?.label}
          {sites[selected]!.status && <Badge tone="warn" label={`${capitalize(sites[selected]!.status)} site`} />}
          {present && <span class="note">last seen {describeAge(selected)}</span>}
        </SitePanel>
      )}
    </div>
  );
}

type Time = number | "now";

/** Returns the time that the user has chosen, and the function that changes it. The address holds it, with the table. */
function useTime(table: string): [Time | undefined, (time: Time) => void] {
  const [pending, setPending] = useState<Time>();
  useEffect(() => {
    if (pending === undefined) return;
    const timer = setTimeout(() => {
      setParams({ table, time: pending === "now" ? pending : `${new Date(pending).toISOString().slice(0, 16)}Z` });
      setPending(undefined);
    }, ADDRESS_DELAY_MS);
    return () => clearTimeout(timer);
  }, [pending]);
  const { time = "" } = route.value.params;
  const parsed = Date.parse(time);
  return [pending ?? (time === "now" ? time : Number.isNaN(parsed) ? undefined : parsed), setPending];
}

/** Adds the status to the name of a site, so that clean air indoors is not mistaken for that of the street. */
function labelOf({ name, status }: Site): string {
  return status ? `${name} (${status})` : name;
}

/** Returns the positions of the sites that stood elsewhere than they do now, by their index. */
function movedSites(sites: Site[], frame: Frame = []) {
  const moved = new Map<number, { latitude: number; longitude: number }>();
  sites.forEach((site, index) => {
    const { latitude = NaN, longitude = NaN } = frame[index] ?? {};
    if (Number.isNaN(latitude) || (latitude === site.latitude && longitude === site.longitude)) return;
    moved.set(index, { latitude, longitude });
  });
  return moved;
}

/** Says what the numbers of a day or a month are, unless each reading names its own statistic. */
function describeMeaning({ source, parameter }: Selection, index: Scale, frame: Frame = []): string | undefined {
  if (frame.every((reading) => !reading || reading.statistic)) return undefined;
  if (source.step === "month") return "Monthly mean";
  if (source.step !== "day") return undefined;
  const isRatedOtherwise = parameter.rated_by !== "mean" && frame.some((reading) => reading && reading.aqi >= 0);
  return isRatedOtherwise ? `Daily mean; ${index.label} of the ${parameter.rated_by}` : "Daily mean";
}

function describeStep(label: string, age_ms: number): string {
  return age_ms < 0 ? `Future: ${label}` : `Past: ${label}, ${span(age_ms)} ago`;
}

/** Returns the step with the highest total, which favours steps in which many sites report. */
function worstStep({ steps }: Overview): number {
  const totals = steps.map(({ value, aqi, weight }) => weight * (aqi || value) || 0);
  return totals.indexOf(Math.max(...totals));
}
