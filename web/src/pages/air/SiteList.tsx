// Lists the sites with the highest readings, and those that are silent.

import { Search } from "lucide-preact";
import { useMemo, useState } from "preact/hooks";
import { number } from "../../lib/format";
import { Swatch } from "../../map/Legend";
import { SILENT, type Scale } from "../../map/readings";
import { Card, Empty } from "../../ui/content";
import type { Site } from "./data";

/** The lengths of a list. That of a past step is shorter, because playback redraws it many times per second. */
const LISTED_MAX = { present: 200, past: 30 };

interface SiteListProps {
  sites: Site[];
  classes: Int8Array;
  measures: number[];
  scale: Scale;
  /** The time of each site's last reading, if the map shows the present. */
  lastSeen_ms: number[] | undefined;
  /** The site whose charts are shown beside the list. */
  selected: number | undefined;
  describe: (site: number) => string;
  describeAge: (site: number) => string;
  onSelect: (site: number) => void;
}

export function SiteList(props: SiteListProps) {
  const { sites, classes, measures, scale, lastSeen_ms, selected, describe, describeAge, onSelect } = props;
  const [search, setSearch] = useState("");
  const matches = useMemo(
    () => sites.flatMap(({ name }, site) => (name.toLowerCase().includes(search.trim().toLowerCase()) ? [site] : [])),
    [sites, search],
  );
  const listedMax = LISTED_MAX[lastSeen_ms ? "present" : "past"];
  const descending = (members: number[], numbers: number[]) => {
    const rank = (site: number) => (Number.isNaN(numbers[site]) ? -Number.MAX_VALUE : numbers[site]!);
    return members.toSorted((a, b) => rank(b) - rank(a)).slice(0, listedMax);
  };
  const silent = matches.filter((site) => classes[site] === SILENT);
  const others = matches.filter((site) => classes[site] !== SILENT);
  const note = (members: number[], order: string, all: string) =>
    members.length > listedMax ? `${order} ${listedMax} of ${number(members.length)}` : `${members.length} ${all}`;

  const list = (members: number[]) => (
    <ol class="list scroll">
      {members.map((site, position) => (
        // In the present, the keyboard focus stays with a site when the order changes.
        <li key={lastSeen_ms ? sites[site]!.key : position}>
          <button aria-current={site === selected} onClick={() => onSelect(site)}>
            <Swatch scale={scale} index={classes[site]!} />
            <span class="truncate">
              {sites[site]!.name}
              {sites[site]!.status && <span class="note"> ({sites[site]!.status})</span>}
            </span>
            <span class="note truncate">
              {classes[site] === SILENT ? `last seen ${describeAge(site)}` : describe(site)}
            </span>
            {lastSeen_ms && classes[site] !== SILENT && <span class="note age">{describeAge(site)}</span>}
          </button>
        </li>
      ))}
    </ol>
  );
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
    <div class="stack">
      <Card
        title="Sites"
        note={note(others, "highest", lastSeen_ms ? "reporting" : "in all")}
        actions={input}
        class="sites grow"
      >
        {others.length === 0 && (
          <Empty icon={Search} title={matches.length === 0 ? "No site has this name" : "No site is reporting"} />
        )}
        {list(descending(others, measures))}
      </Card>
      {lastSeen_ms && silent.length > 0 && (
        <Card title="Silent sites" note={note(silent, "latest", "not reporting")} class="sites silent-sites">
          {list(descending(silent, lastSeen_ms))}
        </Card>
      )}
    </div>
  );
}
