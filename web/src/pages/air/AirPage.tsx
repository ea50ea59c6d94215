// The Air page: chooses a table, its columns and a parameter, and loads their sites and time steps.

import { MapPinOff, SlidersHorizontal } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { tablesVersion } from "../../api/cluster";
import { rowsOf, versionOf } from "../../api/networks";
import { indexScales } from "../../api/rules";
import { useTables } from "../../api/tables";
import { timeZone, useSitesTimeZone } from "../../api/timeZone";
import type { Column, TableDescription } from "../../api/types";
import { useRefreshed, useThrottled, useTicks } from "../../lib/refresh";
import { href, replaceHash, route, setParams } from "../../lib/router";
import { span } from "../../map/readings";
import { Empty, Failure, Pending } from "../../ui/content";
import { Select } from "../../ui/controls";
import { TimeZoneSelect } from "../../ui/TimeZoneSelect";
import "./air.css";
import { loadOverview, loadParameters } from "./data";
import { Explorer } from "./Explorer";
import { loadFlags } from "./flags";
import { isRecent, SILENCES } from "./present";
import { valueScale } from "./scale";
import {
  asDaily,
  coordinateColumns,
  findSource,
  hasValues,
  numericColumns,
  STEPS,
  timeColumns,
  type Role,
  type Source,
} from "./source";

/** The overview reads the whole table, so it is loaded again only this often, unless a site or a flag is new. */
const OVERVIEW_REFRESH_MS = 60_000;
/** A new declaration or column does not change the snapshot of the cluster. */
const SCHEMA_REFRESH_MS = 5000;
const MINUTE_MS = 60_000;

export function AirPage() {
  const request = useTables(useTicks(SCHEMA_REFRESH_MS));
  // A map that is left on a screen must outlast a failed request.
  const last = useRef(request.data);
  const tables = (last.current = request.data ?? last.current);
  if (!tables) return <Pending request={request} what="the tables" />;
  const bySize = tables.filter(isOffered).sort((a, b) => rowsOf(b.network ?? b) - rowsOf(a.network ?? a));
  const isSuitable = (source: Source) => hasValues(source) && source.time !== "";
  const suitable = bySize.filter((table) => isSuitable(findSource(table)));
  // Loading the sites of every table to choose the first would be slow.
  const hasPositions = (table: TableDescription) =>
    table.network?.may_have_positions ?? findSource(table).latitude !== "";
  const wanted = tables.find(({ name }) => name === route.value.params.table);
  const table =
    bySize.find(({ name }) => name === (wanted?.network ?? wanted)?.name) ??
    suitable.find(hasPositions) ??
    suitable[0] ??
    bySize[0];
  if (table) return <TableView key={table.name} table={table} names={bySize.map(({ name }) => name)} />;
  return (
    <Placeholder title="No readings yet">
      <p>
        <a href={href("tables")}>Import a file</a> that has a time and a value, or let sensors write to this node.
      </p>
    </Placeholder>
  );
}

/** Omits built-in views, the tables that were added to a network, and networks that are known to be empty. */
function isOffered({ name, type, definition, network }: TableDescription): boolean {
  if (type === "view") return definition !== null;
  return !network || (network.name === name && (network.has_sensors || rowsOf(network) > 0));
}

function TableView({ table, names }: { table: TableDescription; names: string[] }) {
  const { params } = route.value;
  const columns = findSource(table, params);
  const [hasOptions, setOptions] = useState(!hasValues(columns));

  const { network } = columns;
  const version = network ? versionOf(network) : "";
  // Which tables a stored view reads is unknown here.
  const rows = useThrottled(table.definition ? tablesVersion.value! : rowsOf(network ?? table), OVERVIEW_REFRESH_MS);
  const [newSites, setNewSites] = useState("");
  const parameters = useRefreshed(
    hasValues(columns) ? JSON.stringify(network?.layout_version ?? { ...columns, step: null }) : null,
    (signal) => loadParameters(columns, signal),
    `${version} ${rows} ${newSites}`,
  );
  const choices = parameters.data ?? [];
  const parameter =
    choices.find(({ label }) => label === params.show) ??
    choices.find(({ name }) => /^pm.?2/i.test(name)) ??
    choices[0];
  const source = parameter?.is_daily ? asDaily(columns) : columns;

  const indexScale = indexScales[network?.index ?? "us"]!;

  const flags = useRefreshed(
    parameter ? `${parameter.name} ${network?.name}` : null,
    async (signal) => (network ? loadFlags(network.name, parameter!.name, signal) : []),
    version,
  );
  const hasTimeZone = useSitesTimeZone(table.name);
  const selection =
    parameter && hasTimeZone && flags.data
      ? { source, parameter, timeZone: timeZone.value, flags: flags.data }
      : undefined;
  const key = selection
    ? JSON.stringify({ ...selection, source: { ...source, network: network?.index }, flags: null })
    : null;

  const [isLive, setLive] = useState(false);
  const rulesVersion = JSON.stringify([flags.data, version]);
  const overview = useRefreshed(
    key,
    (signal) => loadOverview(selection!, signal),
    JSON.stringify([rows, useTicks(isLive ? OVERVIEW_REFRESH_MS : null), newSites, rulesVersion]),
  );
  useEffect(
    () => overview.data && setLive(isRecent(overview.data) || overview.data.sites.length === 0),
    [overview.data],
  );
  const hasAqi = useMemo(() => overview.data?.steps.some(({ aqi }) => !Number.isNaN(aqi)), [overview.data]);
  const color = hasAqi && params.color !== "Value" ? "AQI" : "Value";
  const scale = useMemo(
    () => overview.data && (color === "AQI" ? indexScale : valueScale(overview.data.sites, parameter!)),
    [overview.data, color, indexScale],
  );
  const silentMinutes = SILENCES.find((minutes) => String(minutes) === params.silent);

  let content;
  if (!hasValues(source)) {
    content = <Placeholder title="No values">Choose the column that has the readings.</Placeholder>;
  } else if (parameters.data?.length === 0 || overview.data?.sites.length === 0 || overview.data?.steps.length === 0) {
    const needsPosition = !network && source.latitude && source.longitude;
    content = (
      <Placeholder title="No readings">
        <p>No row has a time, {needsPosition ? "valid coordinates" : "a site"} and a value.</p>
        {needsPosition && (
          <button class="button" onClick={() => setParams({ table: table.name, latitude: "" })}>
            Ignore the coordinates
          </button>
        )}
      </Placeholder>
    );
  } else if (selection && overview.data && scale) {
    const silence_ms = silentMinutes && silentMinutes * MINUTE_MS;
    const following = { silence_ms, rulesVersion, onNewSites: setNewSites };
    const error = flags.error ?? overview.error ?? parameters.error;
    content = (
      <Explorer key={key} {...{ selection, scale, indexScale, following }} overview={overview.data}>
        {error && <Failure title="Cannot load the changes" error={error} />}
      </Explorer>
    );
  } else {
    content = (
      <div class="card grow">
        <Pending request={[parameters, flags].find(({ error }) => error) ?? overview} what="the readings" />
      </div>
    );
  }
  return (
    <>
      <section class="card air-settings" aria-label="Settings">
        <div class="row">
          {names.length > 1 && (
            <Select
              label="Table"
              value={table.name}
              options={names}
              onChange={(table) => replaceHash("air", href("air", { table }))}
            />
          )}
          {(source.parameter || network || choices.length > 1) && parameter && (
            <Select
              label="Parameter"
              value={parameter.label}
              options={choices.map(({ label }) => label)}
              onChange={(show) => setParams({ show })}
            />
          )}
          {source.time && (
            <Select
              label="Step"
              value={source.step}
              options={network && source.isDaily ? STEPS.slice(2) : STEPS}
              onChange={(step) => setParams({ step })}
            />
          )}
          <div class="actions">
            <button class="button" aria-expanded={hasOptions} onClick={() => setOptions(!hasOptions)}>
              <SlidersHorizontal />
              Options
            </button>
          </div>
        </div>
        {hasOptions && (
          <div class="fields">
            {hasAqi && (
              <Select
                label="Colour by"
                value={color}
                options={["AQI", "Value"]}
                onChange={(color) => setParams({ color })}
              />
            )}
            <TimeZoneSelect />
            {isLive && (
              <Select
                label="Silent after"
                value={String(silentMinutes ?? "")}
                options={[
                  ["", "Automatic"],
                  ...SILENCES.map((minutes) => [String(minutes), span(minutes * MINUTE_MS)] as const),
                ]}
                onChange={(silent) => setParams({ silent: silent || undefined })}
              />
            )}
            {!table.is_declared && <ColumnFields table={table} source={source} />}
          </div>
        )}
      </section>
      {content}
    </>
  );
}

function ColumnFields({ table, source }: { table: TableDescription; source: Source }) {
  const numbers = numericColumns(table);
  const fields: [Role, string, Column[]][] = [
    ["time", "Time column", timeColumns(table)],
    ["latitude", "Latitude", coordinateColumns(table)],
    ["longitude", "Longitude", coordinateColumns(table)],
    ["value", "Value column", numbers],
    ["aqi", "AQI column", numbers],
    ["name", "Site name", table.columns],
    ["parameter", "Parameter column", table.columns],
  ];
  return (
    <>
      {fields.map(([role, label, columns]) => (
        <Select
          key={role}
          label={label}
          value={source[role]}
          options={[["", "None"], ...columns.map(({ name }) => name)]}
          onChange={(name) => setParams({ table: table.name, [role]: name })}
        />
      ))}
    </>
  );
}

function Placeholder({ title, children }: { title: string; children: ComponentChildren }) {
  return (
    <div class="card grow">
      <Empty icon={MapPinOff} title={title}>
        {children}
      </Empty>
    </div>
  );
}
