// Shows one table or view: its rows, the statistics of its columns, its history and its replicas.

import { Pencil, RefreshCw, SquareTerminal, Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { isSingleNode, snapshot } from "../../api/cluster";
import { mayWrite } from "../../api/http";
import { runQuery } from "../../api/query";
import type { TableChange, TableDescription } from "../../api/types";
import { count } from "../../lib/format";
import { href, route, setParams } from "../../lib/router";
import { firstRows, identifier } from "../../lib/sql";
import { replicationStatus } from "../../lib/status";
import { ActionDialog } from "../../ui/ActionDialog";
import { Badge, Card, Figures, Scroll } from "../../ui/content";
import { Button, Segmented } from "../../ui/controls";
import { Columns, Rows } from "./contents";
import { History } from "./History";
import { ReplicaMatrix } from "./ReplicaMatrix";
import { NextStep } from "./setup";

interface TablePanelProps {
  name: string;
  /** Undefined for a table that was removed, and for one side of a conflict. */
  schema: TableDescription | undefined;
  hasViews: boolean;
  latestChange: TableChange | undefined;
  onChange: () => void;
}

export function TablePanel({ name, schema, hasViews, latestChange, onChange }: TablePanelProps) {
  const [refreshes, setRefreshes] = useState(0);
  const [isRemoving, setRemoving] = useState(false);
  const isRemoved = latestChange?.rows === null && !schema;
  const table = isRemoved ? undefined : snapshot.value!.tables.find((table) => table.name === name);
  const isStored = schema?.type === "table" || !!schema?.definition;

  const tabs = [
    table && !isSingleNode.value && "Replicas",
    schema && "Rows",
    schema && "Columns",
    (isStored || !schema) && "History",
  ].filter((tab) => typeof tab === "string");
  const tab = tabs.find((tab) => tab.toLowerCase() === route.value.params.tab) ?? tabs[0]!;
  // Sensors write continuously, which is no reason to repeat a query.
  const version = `${refreshes} ${latestChange?.change === "live" ? "" : latestChange?.version}`;

  async function remove() {
    await runQuery(`DROP ${schema!.type.toUpperCase()} ${identifier(name)}`, { timeZone: "UTC" });
    setParams({ table: name, tab: "history" });
    onChange();
    return `Removed ${name}.`;
  }
  const status = table ? replicationStatus(table) : undefined;
  const note = isRemoved ? (
    <Badge tone="idle" label="Removed" />
  ) : status ? (
    (!isSingleNode.value || status.tone !== "good") && <Badge {...status} />
  ) : (
    schema?.type === "view" && (schema.definition ? "Saved view" : "Built-in view")
  );
  const actions = schema && (
    <>
      <NextStep table={schema} hasViews={hasViews} onChange={onChange} />
      {isStored && (
        <Button icon={Trash2} kind="danger" isAllowed={mayWrite.value} onClick={() => setRemoving(true)}>
          Remove
        </Button>
      )}
      {schema.definition && (
        <a class="button" href={href("sql", { q: schema.definition })}>
          <Pencil />
          Edit
        </a>
      )}
      <a class="button" href={href("sql", { q: firstRows(name) })}>
        <SquareTerminal />
        Query
      </a>
    </>
  );
  return (
    <Card title={name} note={note} actions={actions} class="table-panel">
      <div class="body">
        {table && (
          <Figures
            items={{
              Size: count(table.rows, "row"),
              "Time column": schema?.time ?? "–",
              Key: schema?.key.join(", ") || "–",
              Partitions: `${count(table.partitions, "partition")}${schema?.granularity ? `, by ${schema.granularity}` : ""}`,
              ...(!isSingleNode.value && { Replicas: count(table.replicas, "replica") }),
            }}
          />
        )}
        {schema?.definition && (
          <Scroll label="Query of the view" class="definition">
            <pre>{schema.definition}</pre>
          </Scroll>
        )}
        <div class="row">
          <Segmented
            label="Part of the table"
            value={tab}
            options={tabs}
            onChange={(tab) => setParams({ table: name, tab: tab.toLowerCase() })}
          />
          {(tab === "Rows" || tab === "Columns") && (
            <Button icon={RefreshCw} label="Refresh" kind="quiet" onClick={() => setRefreshes(refreshes + 1)} />
          )}
        </div>
      </div>
      {tab === "Rows" && <Rows key={JSON.stringify(schema!.columns)} schema={schema!} version={version} />}
      {tab === "Columns" && <Columns schema={schema!} version={version} />}
      {tab === "History" && <History table={name} version={latestChange?.version} onChange={onChange} />}
      {tab === "Replicas" && (
        <Scroll label="Replicas of the table" class="body replicas">
          <ReplicaMatrix table={table!} />
        </Scroll>
      )}
      {isRemoving && (
        <ActionDialog
          title={`Remove ${name}?`}
          action="Remove"
          kind="danger"
          onSubmit={remove}
          onClose={() => setRemoving(false)}
        >
          <p>
            {table ? `This removes the table and its ${count(table.rows, "row")}` : "This removes the view"} for every
            user. You can undo that as long as the history is kept, by default for seven days.
          </p>
        </ActionDialog>
      )}
    </Card>
  );
}
