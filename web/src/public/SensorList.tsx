// Lists the sensors, which gives the keyboard and screen readers the same access as the map.

import { useMemo, useState } from "preact/hooks";
import { Swatch } from "../map/Legend";
import { fill, number, texts } from "./language";
import { describeAge, describeSensor, type Sensors } from "./sensors";

/** The number of rows at first, and after "Show more". The search finds the other sensors. */
const LISTED_FIRST = 12;
const LISTED_MAX = 200;

const byName = new Intl.Collator(undefined, { numeric: true });

interface ListProps {
  sensors: Sensors;
  onSelect: (site: number) => void;
}

export function SensorList({ sensors, onSelect }: ListProps) {
  const { places, classes } = sensors;
  const { list, headline } = texts();
  const [search, setSearch] = useState("");
  const [limit, setLimit] = useState(LISTED_FIRST);
  const alphabetical = useMemo(
    () => [...places.keys()].sort((a, b) => byName.compare(places[a]!.name, places[b]!.name)),
    [places],
  );
  // The worst category comes first. Within one the order is by name, so that rows rarely move under a finger.
  const matches = useMemo(() => {
    const wanted = search.trim().toLowerCase();
    return alphabetical
      .filter((site) => places[site]!.name.toLowerCase().includes(wanted))
      .sort((a, b) => Math.max(-1, classes[b]!) - Math.max(-1, classes[a]!));
  }, [alphabetical, classes, search]);
  const isCut = matches.length > limit;
  return (
    <section class="card panel" aria-label={list.title}>
      <header>
        <h2 tabIndex={-1}>{list.title}</h2>
        <span class="note">
          {isCut ? fill(list.part, { shown: limit, count: matches.length }) : number(matches.length)}
        </span>
        <div class="actions">
          <input
            type="search"
            aria-label={list.search}
            placeholder={list.search}
            value={search}
            onInput={(event) => setSearch(event.currentTarget.value)}
          />
        </div>
      </header>
      {matches.length === 0 && <p class="empty">{places.length === 0 ? headline.noSensors : list.noMatch}</p>}
      <div class="scroll">
        <ul class="list">
          {matches.slice(0, limit).map((site) => (
            <li key={sensors.sites[site]!.id}>
              <button class="sensor" onClick={() => onSelect(site)}>
                <Swatch scale={sensors.scale} index={classes[site]!} />
                <span class="truncate">{places[site]!.name}</span>
                <span class="note">{describeAge(sensors, site)}</span>
                <span class="note reading">{describeSensor(sensors, site)}</span>
              </button>
            </li>
          ))}
        </ul>
        {isCut && limit < LISTED_MAX && (
          <button class="more" onClick={() => setLimit(LISTED_MAX)}>
            {list.more}
          </button>
        )}
      </div>
    </section>
  );
}
