// The Tables page: schemas, replicas, and importing a file.

import { Database, SquareTerminal, Upload } from "lucide-preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { snapshot } from "../../api/cluster";
import { mayWrite } from "../../api/http";
import { useTables } from "../../api/tables";
import type { TableDescription, TableSnapshot } from "../../api/types";
import { count } from "../../lib/format";
import { href, route } from "../../lib/router";
import { firstRows } from "../../lib/sql";
import { replicationStatus } from "../../lib/status";
import { Badge, Card, Empty, Figures, Pending, Scroll } from "../../ui/content";
import { Button, OperatorHint } from "../../ui/controls";
import { ImportDialog } from "./ImportDialog";
import { ReplicaMatrix } from "./ReplicaMatrix";
import "./tables.css";

export function TablesPage() {
  const { tables } = snapshot.value!;
  const selected = tables.find((table) => table.name === route.value.params.table) ?? tables[0];
  const views = useTables().data?.filter((table) => table.type === "view") ?? [];
  return (
    <div class="page tables-page">
      <div class="stack">
        <Card title="Tables" class="grow">
          {tables.length === 0 && <p class="empty">None</p>}
          <ul class="list scroll">
            {tables.map((table) => (
              <li key={table.name}>
                <a href={href("tables", { table: table.name })} aria-current={table === selected}>
                  <strong class="truncate">{table.name}</strong>
                  <span class="row note">
                    {count(table.rows, "row")}
                    <span class="actions">
                      <Badge {...replicationStatus(table)} />
                    </span>
                  </span>
                </a>
              </li>
            ))}
            {views.map(({ name, definition }) => (
              <li key={name}>
                <a href={href("sql", { q: firstRows(name) })} title={definition ?? undefined}>
                  <strong class="truncate">{name}</strong>
                  <span class="row note">{definition ? "View" : "Built-in view"}</span>
                </a>
              </li>
            ))}
          </ul>
        </Card>
        <DropZone />
      </div>
      {selected ? (
        <TablePanel key={selected.name} table={selected} />
      ) : (
        <div class="card">
          <Empty icon={Database} title="No tables yet">
            <p>
              Drop a file on this page, or run <code>overlay import FILE</code>.
            </p>
          </Empty>
        </div>
      )}
    </div>
  );
}

function TablePanel({ table }: { table: TableSnapshot }) {
  const descriptions = useTables();
  const schema = descriptions.data?.find(({ name }) => name === table.name);
  const query = (
    <a class="button" href={href("sql", { q: firstRows(table.name) })}>
      <SquareTerminal />
      Query
    </a>
  );
  return (
    <Card title={table.name} note={<Badge {...replicationStatus(table)} />} actions={query}>
      <Scroll label="Details of the table" class="body">
        <Figures
          items={{
            Size: count(table.rows, "row"),
            Partitions: count(table.partitions, "partition"),
            Replicas: count(table.replicas, "replica"),
            "Partitioned by": schema?.granularity ?? "–",
            "Time column": schema?.time ?? "–",
          }}
        />
        <ReplicaMatrix table={table} />
        <div class="section">
          <h3>Schema {schema && <span class="note">{count(schema.columns.length, "column")}</span>}</h3>
          {schema ? <Schema schema={schema} /> : <Pending request={descriptions} what="the schema" />}
        </div>
      </Scroll>
    </Card>
  );
}

function Schema({ schema }: { schema: TableDescription }) {
  return (
    <ul class="schema">
      {schema.columns.map(({ name, type, role }) => (
        <li key={name}>
          <code class="truncate">{name}</code>
          <span class="note truncate">{type}</span>
          <span class="note">{schema.key.includes(name) ? `${role}, key` : role}</span>
        </li>
      ))}
    </ul>
  );
}

/** Accepts a file that is chosen, or dropped anywhere on the page. */
function DropZone() {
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
        <Button disabled={!mayWrite.value} onClick={() => input.current!.click()}>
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
      {upload && <ImportDialog key={upload.id} file={upload.file} onClose={() => setUpload(undefined)} />}
    </section>
  );
}
