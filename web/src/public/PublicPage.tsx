// Shows the current air quality at the sensors of a published table, as a map and as a list.

import { X } from "lucide-preact";
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { count, number, sum } from "../lib/format";
import { useRefreshed, useTicks } from "../lib/refresh";
import { Legend, Swatch } from "../map/Legend";
import { describeStatus, FRESH_MAX_MS, scaleOf, SILENT, span, unitSymbol, UNUSABLE } from "../map/readings";
import { SiteMap } from "../map/SiteMap";
import { loadNetwork, NotPublished, now, type Network, type PublicSite } from "./api";
import { History } from "./History";

/** The node computes a response at most every 2 s, and may serve the previous one meanwhile. */
const POLL_MS = 1500;
const LISTED_MAX = 200;
const DEGREE_KM = 111.2;
const DIRECTIONS = ["N", "NE", "E", "SE", "S", "SW", "W", "NW"];

export function PublicPage() {
  const ticks = useTicks(POLL_MS);
  const { data, error } = useRefreshed("network", loadNetwork, ticks);
  const network = error instanceof NotPublished ? undefined : data;
  const title = network?.title || "Air quality";
  useEffect(() => void (document.title = title), [title]);
  return (
    <main class="public">
      <header>
        <h1>{title}</h1>
        {network && <span class="note">Updated {span(now() - network.generated_at)} ago</span>}
      </header>
      {error ? (
        <p class="notice bad" role="alert">
          {error instanceof NotPublished
            ? "This map is not published."
            : `The server does not answer${network ? ", so these readings may be out of date" : ""}. Trying again…`}
        </p>
      ) : (
        network?.is_complete === false && (
          <p class="notice warn" role="status">
            Some readings may be missing or out of date.
          </p>
        )
      )}
      {network ? <Sensors network={network} ticks={ticks} /> : !error && <p class="empty">Loading…</p>}
    </main>
  );
}

function Sensors({ network, ticks }: { network: Network; ticks: number }) {
  const [selectedId, select] = useSelectedId();
  const [search, setSearch] = useState("");
  const sites = useMemo(() => withNames(network.sites), [network]);
  const scale = useMemo(() => scaleOf(network.scale), [network]);
  const { measures, classes } = useMemo(() => {
    const isSilent = sites.map((site) => site.status === "silent" || now() - site.last_seen > FRESH_MAX_MS);
    const measures = sites.map(({ aqi }, site) => (aqi === null || isSilent[site] ? NaN : Math.round(aqi)));
    const classes = Int8Array.from(measures, (aqi, site) =>
      isSilent[site] ? SILENT : Number.isNaN(aqi) ? UNUSABLE : scale.classify(aqi),
    );
    return { measures, classes };
  }, [sites, ticks]);
  const age = (site: number) => `${span(now() - sites[site]!.last_seen)} ago`;
  function status(site: number): string {
    const category = scale.classes[classes[site]!];
    if (category) return `${scale.label} ${measures[site]} · ${category.label}`;
    return classes[site] === SILENT ? "Silent" : describeStatus(sites[site]!.status);
  }

  const found = sites.findIndex(({ id }) => id === selectedId);
  const selected = found < 0 ? undefined : found;
  const panel = useRef<HTMLElement>(null);
  function onSelect(site: number | undefined) {
    if (site === selected) return;
    select(sites[site ?? -1]?.id);
    // The control that had the keyboard focus is replaced. On a phone, this also scrolls to the details.
    requestAnimationFrame(() => panel.current?.querySelector("h2")?.focus({ preventScroll: site === undefined }));
  }

  function details(site: number) {
    const { id, name, parameter, value, unit, is_calibrated, unrated } = sites[site]!;
    const isExtrapolated = sites[site]!.status === "extrapolated";
    const calibration = isExtrapolated ? "calibrated, but beyond the tested range" : is_calibrated && "calibrated";
    return (
      <section ref={panel} class="card" aria-label={name}>
        <header class="sensor-title">
          <h2 tabIndex={-1}>{name}</h2>
          <div class="actions">
            <button class="button quiet icon" aria-label="Close" title="Close" onClick={() => onSelect(undefined)}>
              <X />
            </button>
          </div>
        </header>
        <div class="scroll body" tabIndex={0} role="group" aria-label="Details of the sensor">
          <div>
            <p class="status">
              <Swatch scale={scale} index={classes[site]!} />
              {status(site)}
            </p>
            <p class="note">
              {value !== null &&
                classes[site] !== SILENT &&
                `${parameter} ${number(value)} ${unitSymbol(unit ?? "")}${calibration ? `, ${calibration}` : ""} · `}
              last seen {age(site)}
            </p>
            {classes[site]! >= 0 && unrated.length > 0 && <p class="note">No usable value of {unrated.join(", ")}.</p>}
          </div>
          <History key={id} id={id} scale={scale} />
        </div>
      </section>
    );
  }

  function list() {
    // The worst category comes first. Within one the order is by name, so that rows rarely move under a finger.
    const matches = sites
      .flatMap(({ name }, site) => (name.toLowerCase().includes(search.trim().toLowerCase()) ? [site] : []))
      .sort(
        (a, b) =>
          Math.max(-1, classes[b]!) - Math.max(-1, classes[a]!) || byName.compare(sites[a]!.name, sites[b]!.name),
      );
    return (
      <section ref={panel} class="card" aria-label="Sensors">
        <header>
          <h2 tabIndex={-1}>Sensors</h2>
          <span class="note">
            {matches.length > LISTED_MAX && `first ${LISTED_MAX} of `}
            {number(matches.length)}
          </span>
          <div class="actions">
            <input
              type="search"
              aria-label="Find a sensor"
              placeholder="Find a sensor"
              value={search}
              onInput={(event) => setSearch(event.currentTarget.value)}
            />
          </div>
        </header>
        {matches.length === 0 && (
          <p class="empty">{sites.length === 0 ? "No sensor has reported yet." : "No sensor has this name."}</p>
        )}
        <ul class="list scroll">
          {matches.slice(0, LISTED_MAX).map((site) => (
            <li key={sites[site]!.id}>
              <button onClick={() => onSelect(site)}>
                <Swatch scale={scale} index={classes[site]!} />
                <span class="truncate">{sites[site]!.name}</span>
                <span class="note">{age(site)}</span>
                <span class="note reading">{status(site)}</span>
              </button>
            </li>
          ))}
        </ul>
      </section>
    );
  }

  return (
    <>
      <div class="sensors">
        <section class="card" aria-label="Map">
          <SiteMap
            {...{ sites, classes, measures, selected, onSelect }}
            styles={scale.classes}
            describe={(site) => `${status(site)} · ${age(site)}`}
          />
          <Legend scale={scale} classes={classes} silence="not reporting" />
        </section>
        {selected === undefined ? list() : details(selected)}
      </div>
      <footer class="note">
        {scale.title}. {describeCalibration(sites)}{" "}
        {!!network.grid_m && `Positions are rounded to ${count(network.grid_m, "metre")}. `}
        <a href="/assets/licenses.txt" target="_blank">
          Licences
        </a>
      </footer>
    </>
  );
}

/** Returns a sentence that says how many of the values on the map are corrected. */
function describeCalibration(sites: PublicSite[]): string {
  const rated = sites.filter(({ aqi }) => aqi !== null);
  const calibrated = rated.filter(({ is_calibrated }) => is_calibrated).length;
  if (rated.length === 0) return "";
  if (calibrated === 0) return "No calibration has been applied here.";
  if (calibrated === rated.length) return "Values are calibrated.";
  return `Values are calibrated at ${number(calibrated)} of ${count(rated.length, "sensor")}.`;
}

/** Names the sites that have no name by their position, so that a visitor can choose one without the map. */
function withNames(sites: PublicSite[]) {
  const latitude = sum(sites, (site) => site.latitude) / sites.length;
  const longitude = sum(sites, (site) => site.longitude) / sites.length;
  return sites.map((site) => {
    const north_km = (site.latitude - latitude) * DEGREE_KM;
    const east_km = (site.longitude - longitude) * DEGREE_KM * Math.cos((latitude * Math.PI) / 180);
    const direction = DIRECTIONS.at(Math.round((Math.atan2(east_km, north_km) / Math.PI) * 4));
    const distance = Math.hypot(north_km, east_km).toFixed(1);
    const position = distance === "0.0" ? "At the centre" : `${distance} km ${direction} of centre`;
    return { ...site, name: site.name || position, isUnnamed: !site.name };
  });
}

const byName = new Intl.Collator(undefined, { numeric: true });

/** Keeps the selected sensor in the address, as in `#site=ID`. */
function useSelectedId(): [string | undefined, (id: string | undefined) => void] {
  const read = () => new URLSearchParams(location.hash.slice(1)).get("site") ?? undefined;
  const [id, setId] = useState(read);
  useEffect(() => {
    const follow = () => setId(read());
    addEventListener("hashchange", follow);
    return () => removeEventListener("hashchange", follow);
  }, []);
  function select(site: string | undefined) {
    history.replaceState(null, "", site === undefined ? location.pathname : `#${new URLSearchParams({ site })}`);
    setId(site);
  }
  return [id, select];
}
