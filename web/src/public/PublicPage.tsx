// Shows the current air quality of a published table: as a whole page, or with `?embed` in the compact form for a frame.

import { Download, ExternalLink } from "lucide-preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Loaded } from "../lib/hooks";
import { useRefreshed, useTicks } from "../lib/refresh";
import { Legend } from "../map/Legend";
import { SiteMap } from "../map/SiteMap";
import { CSV_PATH, loadNetwork, NotPublished, timeZoneOf, type Network } from "./api";
import { Headline } from "./Headline";
import { fill, formatTime, language, LANGUAGES, plural, texts, usesMiles } from "./language";
import { LanguageSelect } from "./LanguageSelect";
import { findOwn, Nearest } from "./Nearest";
import { SensorDetails } from "./SensorDetails";
import { SensorList } from "./SensorList";
import { describeAge, describeSensor, useSensors, type Sensors } from "./sensors";

/** A larger response is requested less often, which bounds the data that a phone loads in a minute. */
const POLL_MS_MIN = 5000;
const POLL_MS_MAX = 120_000;
const POLL_MS_PER_SITE = 30;
/** Captures a web address, without the punctuation that follows it. */
const ADDRESS = /(https?:\/\/[^\s<>"]*[^\s<>".,;:!?)])/;
/** Marks the entry that opening a sensor adds to the browser's history. */
const OPENED = "opened";

const isEmbed = new URLSearchParams(location.search).has("embed");

export function PublicPage() {
  const [poll_ms, setPoll] = useState(POLL_MS_MIN);
  const { data, error } = useRefreshed("network", loadNetwork, useTicks(poll_ms));
  const sites = data?.sites.length ?? 0;
  useEffect(() => setPoll(Math.max(POLL_MS_MIN, Math.min(sites * POLL_MS_PER_SITE, POLL_MS_MAX))), [sites]);

  return <Page data={data} error={error} />;
}

/** Shows the draft that the console sends to its frame. It is inert, because a draft has no histories and no links. */
export function PreviewPage() {
  const [draft, setDraft] = useState<Network>();
  useLayoutEffect(() => {
    document.getElementById("app")!.inert = true;
    addEventListener(
      "message",
      ({ origin, data }) => origin === location.origin && data?.draft && setDraft(data.draft),
    );
  }, []);
  return <Page data={draft} />;
}

function Page({ data, error }: Loaded<Network>) {
  const network = error instanceof NotPublished ? undefined : data;
  const { page } = texts();
  const hasOwnTitle = network?.title && network.title !== LANGUAGES.en!.page.title;
  const title = hasOwnTitle ? network.title : page.title;
  useEffect(() => void (document.title = title), [title]);
  const Content = isEmbed ? Embed : Whole;
  return (
    <main class={isEmbed ? "public embed" : "public"}>
      <header>
        <h1>{title}</h1>
        {network && (
          <span class="note">
            {fill(page.updated, { time: formatTime(network.generated_at, timeZoneOf(network)) })}
          </span>
        )}
        {!isEmbed && <LanguageSelect />}
      </header>
      {error ? (
        <p class="notice bad" role="alert">
          {error instanceof NotPublished ? page.notPublished : network ? page.outdated : page.offline}
        </p>
      ) : (
        network?.is_complete === false && (
          <p class="notice warn" role="status">
            {page.incomplete}
          </p>
        )
      )}
      {network ? <Content network={network} /> : !error && <p class="empty">{page.loading}</p>}
    </main>
  );
}

function Whole({ network }: { network: Network }) {
  const sensors = useSensors(network);
  const [selected, select] = useSelected(network);
  const { page } = texts();
  const parts = useRef<HTMLDivElement>(null);
  function onSelect(site: number | undefined) {
    if (site === selected) return;
    select(site);
    // The control that had the keyboard focus is replaced. On a phone, this also scrolls to the details.
    const options = { preventScroll: site === undefined };
    requestAnimationFrame(() => parts.current?.querySelector<HTMLElement>(".panel h2")?.focus(options));
  }
  return (
    <>
      <div ref={parts} class="sensors">
        <div class="glance">
          <Headline {...{ network, sensors, onSelect }} own={findOwn(sensors)} />
          {network.sites.length > 0 && <Nearest {...{ network, sensors, onSelect }} />}
          <MapCard {...{ network, sensors, selected, onSelect }} />
        </div>
        {network.text && <About text={network.text} />}
        {selected === undefined ? (
          <SensorList {...{ sensors, onSelect }} />
        ) : (
          <SensorDetails {...{ network, sensors }} site={selected} onClose={() => onSelect(undefined)} />
        )}
      </div>
      <footer class="note">
        <p>
          {sensors.scale.title}. {!!network.grid_m && fill(page.grid, { metres: network.grid_m })}{" "}
          {texts().nearest.private} {texts().language.unreviewed}{" "}
          <a href="/assets/licenses.txt" target="_blank">
            {page.licences}
          </a>{" "}
          · <a href="/#/">{page.console}</a>
        </p>
        <a class="action" href={CSV_PATH} download>
          <Download aria-hidden="true" />
          {page.download}
        </a>
      </footer>
    </>
  );
}

function Embed({ network }: { network: Network }) {
  const sensors = useSensors(network);
  const [selected, onSelect] = useSelected(network);
  const { page } = texts();
  return (
    <>
      <div class="sensors">
        <div class="scroll" tabIndex={0} role="group" aria-label={page.advice}>
          <Headline {...{ network, sensors, onSelect }} />
        </div>
        <MapCard {...{ network, sensors, selected, onSelect }} />
      </div>
      <footer>
        <a class="action" href={`${location.pathname}?lang=${language.value}${location.hash}`} target="_blank">
          {selected === undefined ? page.openMap : page.openSensor}
          <ExternalLink aria-hidden="true" />
        </a>
        <LanguageSelect />
        {language.value !== "en" && <span class="note">{texts().language.unreviewed}</span>}
      </footer>
    </>
  );
}

interface MapCardProps {
  network: Network;
  sensors: Sensors;
  selected: number | undefined;
  onSelect: (site: number | undefined) => void;
}

function MapCard({ network, sensors, selected, onSelect }: MapCardProps) {
  const { places, classes, measures, scale } = sensors;
  const { page, map, legend } = texts();
  return (
    <section class="card map-card" aria-label={page.map}>
      <SiteMap
        {...{ classes, measures, selected, onSelect }}
        sites={places}
        styles={scale.classes}
        streetMap={network.map}
        words={map}
        usesMiles={usesMiles(network.time_zone)}
        describe={(site) => `${describeSensor(sensors, site)} · ${describeAge(sensors, site)}`}
      />
      <Legend
        scale={scale}
        classes={classes}
        silence={legend.silence}
        words={{ ...legend, sites: (count) => plural(legend.sites, count) }}
      />
    </section>
  );
}

/** Shows the operator's text, in which blank lines separate paragraphs, and web addresses are links. */
function About({ text }: { text: string }) {
  return (
    <section class="about" aria-label={texts().page.about}>
      {text.split(/\n\s*\n/).map((paragraph, index) => (
        <p key={index}>
          {paragraph.split(ADDRESS).map((part, at) =>
            at % 2 === 0 ? (
              part
            ) : (
              <a href={part} target="_blank" rel="noreferrer">
                {part}
              </a>
            ),
          )}
        </p>
      ))}
    </section>
  );
}

/** Keeps the selected sensor in the address, as in `#site=ID`. Except in a frame, Back closes the sensor. */
function useSelected({ sites }: Network): [number | undefined, (site: number | undefined) => void] {
  const read = () => new URLSearchParams(location.hash.slice(1)).get("site") ?? undefined;
  const [id, setId] = useState(read);
  useEffect(() => {
    const follow = () => setId(read());
    addEventListener("popstate", follow);
    return () => removeEventListener("popstate", follow);
  }, []);
  function select(index: number | undefined) {
    const site = sites[index ?? -1]?.id;
    const hash = site === undefined ? "" : `#${new URLSearchParams({ site })}`;
    const address = location.pathname + location.search + hash;
    if (site === undefined && history.state === OPENED) history.back();
    else if (id === undefined && !isEmbed) history.pushState(OPENED, "", address);
    else history.replaceState(history.state, "", address);
    setId(site);
  }
  const found = sites.findIndex((site) => site.id === id);
  return [found < 0 ? undefined : found, select];
}
