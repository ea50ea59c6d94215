// The Tables page: lists the tables and views, shows one of them, and imports files.

import { Database, Eye, Upload } from "lucide-preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { isSingleNode, snapshot } from "../../api/cluster";
import { getJson, mayWrite } from "../../api/http";
import { builtInViews, listedViews, useTables } from "../../api/tables";
import type { TableChange, TableSnapshot } from "../../api/types";
import { count } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { href, route } from "../../lib/router";
import { replicationStatus } from "../../lib/status";
import { Badge, Card, Empty, Pending } from "../../ui/content";
import { Button, OperatorHint } from "../../ui/controls";
import { ImportDialog } from "./ImportDialog";
import { TablePanel } from "./TablePanel";
import "./tables.css";

/** Snapshots reveal neither updates nor views, so the latest changes are polled. */
const CHANGES_REFRESH_MS = 2000;

export function TablesPage() {
  const { tables, time_ms } = snapshot.value!;
  const [writes, setWrites] = useState(0);
  const onChange = () => setWrites((writes) => writes + 1);
  const changes = useRequest(
    "history",
    (signal) => getJson<TableChange[]>("history", signal),
    `${writes} ${Math.floor(time_ms / CHANGES_REFRESH_MS)}`,
  );
  const descriptions = useTables(`${writes} ${changes.data?.map(({ table, version }) => [table, version]).join()}`);
  if (!descriptions.data) return <Pending request={descriptions} what="the tables" />;
  if (!changes.data && !changes.error) return <Pending request={changes} what="the history" />;

  const all = descriptions.data;
  const latestChange = (name: string) => changes.data?.find(({ table }) => table === name);
  const removed = (changes.data ?? []).filter(({ rows }) => rows === null).map(({ table }) => table);
  // Until it has a table, a node lists an empty `observations` as the default of queries.
  const isPlaceholder = ({ name, partitions }: TableSnapshot) =>
    name === "observations" && partitions === 0 && !latestChange(name);
  const existing = tables.filter(
    (table) => !table.is_supporting && !isPlaceholder(table) && !removed.includes(table.name),
  );
  const views = all.filter(({ name, definition }) => definition && !removed.includes(name)).map(({ name }) => name);
  const names = [
    ...existing.flatMap((table) => [table, ...builtInViews(all, table.name)]).map(({ name }) => name),
    ...views,
  ];
  const wanted = route.value.params.table;
  const selected = [...names, ...removed].find((name) => name === wanted) ?? names[0];
  const link = (name: string) => ({ href: href("tables", { table: name }), "aria-current": name === selected });
  const group = (title: string, members: string[]) =>
    members.map((name) => (
      <li key={name}>
        <a {...link(name)}>
          <strong class="truncate">{name}</strong>
          <span class="note">{title}</span>
        </a>
      </li>
    ));
  return (
    <div class="page tables-page">
      <div class="stack">
        <Card title="Tables" class="grow">
          {names.length + removed.length === 0 && <p class="empty">None</p>}
          <ul class="list scroll">
            {existing.map((table) => (
              <li key={table.name}>
                <a {...link(table.name)}>
                  <strong class="truncate">{table.name}</strong>
                  <TableSummary table={table} />
                </a>
                {listedViews(all, table.name).map(({ name }) => (
                  <a key={name} class="built-in" {...link(name)}>
                    <Eye />
                    <span class="truncate">{name}</span>
                  </a>
                ))}
              </li>
            ))}
            {group("Saved view", views)}
            {group("Removed", removed)}
          </ul>
        </Card>
        <DropZone onChange={onChange} />
      </div>
      {selected ? (
        <TablePanel
          key={selected}
          name={selected}
          schema={removed.includes(selected) ? undefined : all.find(({ name }) => name === selected)}
          hasViews={builtInViews(all, selected).length > 0}
          latestChange={latestChange(selected)}
          onChange={onChange}
        />
      ) : (
        <NoTables />
      )}
    </div>
  );
}

function TableSummary({ table }: { table: TableSnapshot }) {
  const status = replicationStatus(table);
  return (
    <span class="row note">
      {count(table.rows, "row")}
      <span class="actions">{(!isSingleNode.value || status.tone !== "good") && <Badge {...status} />}</span>
    </span>
  );
}

function NoTables() {
  return (
    <div class="card">
      <Empty icon={Database} title="No tables yet">
        <dl class="first-steps">
          <dt>To analyse a file</dt>
          <dd>
            Drop it on this page, or run <code>overlay import FILE</code>. Downloads from EPA, AirNow, OpenAQ, UK-AIR,
            PurpleAir and others are recognised, and get hourly and daily views.
          </dd>
          <dt>To collect readings from sensors</dt>
          <dd>
            <a href={href("sensors")}>Add a sensor</a>. Its first reading creates the table.
          </dd>
        </dl>
      </Empty>
    </div>
  );
}

/** Accepts a file that is chosen, or dropped anywhere on the page. */
function DropZone({ onChange }: { onChange: () => void }) {
  const [upload, setUpload] = useState<{ file: File; id: number }>();
  const [isOver, setOver] = useState(false);
  const input = useRef<HTMLInputElement>(null);
  const open = (file?: File) => file && mayWrite.value && setUpload({ file, id: performance.now() });

  // Listen before the first paint, so that no drop is missed.
  useLayoutEffect(() => {
    const controller = new AbortController();
    const handle = (event: DragEvent) => {
      if (!event.dataTransfer?.types.includes("Files")) return;
      // The browser would otherwise leave the console to show the file.
      event.preventDefault();
      setOver(event.type === "dragover");
      if (event.type === "drop") open(event.dataTransfer.files[0]);
    };
    for (const type of ["dragover", "dragleave", "drop"] as const) addEventListener(type, handle, controller);
    return () => controller.abort();
  }, []);

  return (
    <section class={`drop-zone ${isOver ? "over" : ""}`} aria-label="Import">
      <Empty icon={Upload} title="Drop a file to import it">
        CSV, JSON, Excel, Parquet or Arrow
        <Button isAllowed={mayWrite.value} onClick={() => input.current!.click()}>
          Choose a file
        </Button>
      </Empty>
      {!mayWrite.value && <OperatorHint action="import" />}
      <input
        ref={input}
        type="file"
        hidden
        onChange={({ currentTarget }) => {
          open(currentTarget.files?.[0]);
          currentTarget.value = "";
        }}
      />
      {upload && (
        <ImportDialog key={upload.id} file={upload.file} onImport={onChange} onClose={() => setUpload(undefined)} />
      )}
    </section>
  );
}
