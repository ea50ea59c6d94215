// Lists and searches the sensors of a network, each with its state.

import { BellPlus, RadioTower, Search } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { mayAnnotate } from "../../api/http";
import { count } from "../../lib/format";
import type { Loaded } from "../../lib/hooks";
import { href } from "../../lib/router";
import { span } from "../../map/readings";
import { Badge, Card, Empty, Loading } from "../../ui/content";
import { OperatorHint } from "../../ui/controls";
import { needsAttention, type Health, type Sensor } from "./sensors";
import { privacyOf } from "./sites";

/** Only this many rows are drawn, so that typing stays fast. The search covers all sensors. */
const LISTED_MAX = 200;

interface ListProps {
  table?: string;
  sensors: Sensor[];
  health: Loaded<Health>;
  isLoading: boolean;
  /** The controls beside the title. */
  children: ComponentChildren;
}

export function SensorList({ table, sensors, health, isLoading, children }: ListProps) {
  const [search, setSearch] = useState("");
  const wanted = search.trim().toLowerCase();
  const matches = sensors.filter(({ name, site, states }) => {
    const words = [name, site?.site_id, site && privacyOf(site), ...states.map(({ label }) => label)];
    return words.join(" ").toLowerCase().includes(wanted);
  });
  const faulty = sensors.filter(needsAttention).length;
  let summary = table && !health.error ? "Examining…" : "";
  if (health.data?.is_archive) summary = "Not examined: no reading is recent";
  else if (faulty > 0) summary = `${faulty} of ${sensors.length} ${faulty === 1 ? "needs" : "need"} attention`;
  else if (health.data) summary = "No problem was found";

  if (isLoading) return <Loading />;
  return (
    <Card title="Sensors" note={summary} actions={children}>
      {sensors.length === 0 ? (
        <Empty icon={RadioTower} title="No sensors yet">
          <span>
            Add one, or <a href={href("tables")}>import a file of readings</a>.
          </span>
        </Empty>
      ) : (
        <div class="body">
          <input
            type="search"
            aria-label="Find a sensor"
            placeholder="Find by name or state"
            value={search}
            onInput={(event) => setSearch(event.currentTarget.value)}
          />
          {matches.length === 0 && <Empty icon={Search} title="No sensor matches" />}
        </div>
      )}
      <ul class="list sensor-list">
        {matches.slice(0, LISTED_MAX).map((sensor) => (
          <Row key={sensor.link} sensor={sensor} />
        ))}
      </ul>
      <footer class="note">
        {matches.length > LISTED_MAX && `The first ${LISTED_MAX} of `}
        {count(matches.length, "sensor")}
        {sensors.some(({ site }) => site?.is_partial) && "; may be incomplete, because readings are lost"}
        {!mayAnnotate.value && <OperatorHint action="change them" />}
        {mayAnnotate.value && table && (
          <a class="button actions" href={href("alerts", { add: "health", table })}>
            <BellPlus />
            Add an alert
          </a>
        )}
      </footer>
    </Card>
  );
}

function Row({ sensor: { name, link, site, device, states } }: { sensor: Sensor }) {
  const seen_ms = site ? Date.parse(site.last_seen ?? "") : (device?.last_write?.time_ms ?? NaN);
  const age = Number.isNaN(seen_ms) ? "" : `${span(Math.max(0, Date.now() - seen_ms))} ago`;
  return (
    <li>
      <a href={link}>
        <strong>{name}</strong>
        <span class="row">
          {states.map((state) => (
            <Badge key={state.label} {...state} />
          ))}
        </span>
        <span class="note">{site ? privacyOf(site) : !device?.site && "Gateway"}</span>
        <span class="note">{age}</span>
      </a>
    </li>
  );
}
