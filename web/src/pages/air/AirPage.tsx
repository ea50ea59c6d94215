// The Air page: chooses a table, its columns and a parameter, and loads their sites and time steps.

import { MapPinOff, SlidersHorizontal } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useMemo, useState } from "preact/hooks";
import { snapshot } from "../../api/cluster";
import { useTables } from "../../api/tables";
import type { Column, TableDescription } from "../../api/types";
import { useRequest } from "../../lib/hooks";
import { href, replaceHash, route, setParams } from "../../lib/router";
import { Empty, Pending } from "../../ui/content";
import { Segmented, Select } from "../../ui/controls";
import { timeZone, TimeZoneSelect } from "../../ui/TimeZoneSelect";
import "./air.css";
import { loadOverview, loadParameters } from "./data";
import { Explorer, type Focus } from "./Explorer";
import { AQI_SCALE, valueScale } from "./scale";
import { findSource, isMappable, numericColumns, STEPS, timeColumns, type Source } from "./source";

export function AirPage() {
  const tables = useTables();
  if (!tables.data) return <Pending request={tables} what="the tables" />;
  const rows = (name: string) => snapshot.peek()!.tables.find((table) => table.name === name)?.rows ?? 0;
  const bySize = tables.data.filter(({ name }) => rows(name) > 0).sort((a, b) => rows(b.name) - rows(a.name));
  const table =
    bySize.find(({ name }) => name === route.value.params.table) ??
    bySize.find((table) => isMappable(findSource(table))) ??
    bySize[0];
  if (table) return <TableView key={table.name} table={table} names={bySize.map(({ name }) => name)} />;
  return (
    <Placeholder title="No table to map">
      <p>
        <a href={href("tables")}>Import a file</a> that has a time, a latitude, a longitude and a value.
      </p>
    </Placeholder>
  );
}

function TableView({ table, names }: { table: TableDescription; names: string[] }) {
  const { params } = route.value;
  const source = findSource(table, params);
  const [focus, setFocus] = useState<Focus>({});
  const [isEditing, setEditing] = useState(!isMappable(source));

  const parametersKey = JSON.stringify([source.parameter, source.unit, source.value]);
  const parameters = useRequest(isMappable(source) ? parametersKey : null, (signal) => loadParameters(source, signal));
  const choices = parameters.data ?? [];
  const parameter =
    choices.find(({ label }) => label === params.show) ??
    choices.find(({ name }) => /^pm.?2/i.test(name)) ??
    choices[0];

  const selection = parameter && { source, parameter, timeZone: timeZone.value };
  const key = selection ? JSON.stringify(selection) : null;
  const overview = useRequest(key, (signal) => loadOverview(selection!, signal));
  const hasAqi = useMemo(() => overview.data?.steps.some(({ aqi }) => !Number.isNaN(aqi)), [overview.data]);
  const color = hasAqi && params.color !== "Value" ? "AQI" : "Value";
  const scale = useMemo(
    () => overview.data && (color === "AQI" ? AQI_SCALE : valueScale(overview.data.sites, parameter!)),
    [overview.data, color],
  );

  let content;
  if (!isMappable(source)) {
    content = (
      <Placeholder title="This table cannot be mapped yet">Choose its time, coordinates and value.</Placeholder>
    );
  } else if (parameters.data?.length === 0 || overview.data?.steps.length === 0) {
    content = <Placeholder title="No readings">No row has a time, valid coordinates and a value.</Placeholder>;
  } else if (selection && overview.data && scale) {
    const onFocus = (change: Focus) => setFocus((focus) => ({ ...focus, ...change }));
    content = <Explorer key={key} {...{ selection, scale, focus, onFocus }} overview={overview.data} />;
  } else {
    content = (
      <div class="card grow">
        <Pending request={parameters.error ? parameters : overview} what="the readings" />
      </div>
    );
  }
  return (
    <>
      <section class="card air-settings" aria-label="Settings">
        <div class="row">
          <Select
            label="Table"
            value={table.name}
            options={names}
            onChange={(table) => replaceHash(href("air", { table }))}
          />
          {(source.parameter || choices.length > 1) && parameter && (
            <Select
              label="Parameter"
              value={parameter.label}
              options={choices.map(({ label }) => label)}
              onChange={(show) => setParams({ show })}
            />
          )}
          <Select label="Step" value={source.step} options={STEPS} onChange={(step) => setParams({ step })} />
          <TimeZoneSelect />
          <div class="actions">
            {hasAqi && (
              <Segmented
                label="Colour by"
                value={color}
                options={["AQI", "Value"]}
                onChange={(color) => setParams({ color })}
              />
            )}
            {!source.declared && (
              <button class="button" aria-expanded={isEditing} onClick={() => setEditing(!isEditing)}>
                <SlidersHorizontal />
                Columns
              </button>
            )}
          </div>
        </div>
        {isEditing && <ColumnFields table={table} source={source} />}
      </section>
      {content}
    </>
  );
}

function ColumnFields({ table, source }: { table: TableDescription; source: Source }) {
  const numbers = numericColumns(table);
  const fields: [keyof Source, string, Column[]][] = [
    ["time", "Time column", timeColumns(table)],
    ["latitude", "Latitude", numbers],
    ["longitude", "Longitude", numbers],
    ["value", "Value column", numbers],
    ["aqi", "AQI column", numbers],
    ["name", "Site name", table.columns],
    ["parameter", "Parameter column", table.columns],
  ];
  return (
    <div class="fields">
      {fields.map(([role, label, columns]) => (
        <Select
          key={role}
          label={label}
          value={source[role]}
          options={[["", "None"], ...columns.map(({ name }) => name)]}
          onChange={(name) => setParams({ table: table.name, [role]: name })}
        />
      ))}
    </div>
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
