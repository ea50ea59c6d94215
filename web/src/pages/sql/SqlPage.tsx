// The SQL page: an editor, its result, and lists of tables and earlier statements.

import { Database, Eye, History, Link, Play, Square } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { isRestricted } from "../../api/http";
import { builtInViews, listedViews, useTables } from "../../api/tables";
import { chosenTimeZone, localTime, timeZone } from "../../api/timeZone";
import type { TableDescription } from "../../api/types";
import type { Loaded } from "../../lib/hooks";
import { href, replaceHash, route } from "../../lib/router";
import { firstRows } from "../../lib/sql";
import { isTimeZone } from "../../lib/time";
import { Card, Empty, Pending, Scroll } from "../../ui/content";
import { Button, Segmented } from "../../ui/controls";
import { TimeZoneSelect } from "../../ui/TimeZoneSelect";
import { report } from "../../ui/toast";
import { fromParams, settingsFor, toParams } from "./chartSettings";
import { Editor } from "./Editor";
import { Results } from "./Results";
import { SaveView } from "./SaveView";
import "./sql.css";
import { chartSettings, currentStatement, cursor, execute, history, run, runCount, statement, view } from "./state";

export function SqlPage() {
  const tables = useTables(runCount.value);
  // A link fills the editor but does not run, so that it cannot make its reader start an expensive query.
  const { params } = route.value;
  const { q, tz } = params;
  useEffect(() => {
    if (tz !== undefined && isTimeZone(tz)) chosenTimeZone.value = tz;
    if (q === undefined) return;
    if (!isInEditor(q)) {
      // The result of another statement would pass for that of the link.
      if (run.value.state !== "running") run.value = { state: "none" };
      statement.value = q;
    }
    const linked = fromParams(params);
    if (linked) chartSettings.value = linked;
    view.value = linked ? "Chart" : "Table";
  }, [JSON.stringify(params)]);
  useEffect(() => {
    if (q !== undefined && !isInEditor(q)) replaceHash("sql", href("sql"));
  }, [statement.value]);

  const actions = (
    <>
      <TimeZoneSelect />
      <SaveView tables={tables.data ?? []} />
      <Button icon={Link} disabled={!statement.value} onClick={() => report(share)}>
        Share
      </Button>
      <RunButton />
    </>
  );
  return (
    <div class="page sql-page">
      <div class="stack">
        <Card title="Statement" actions={actions} class="statement-card">
          <Editor
            text={statement.value}
            tables={tables.data ?? []}
            onChange={(text) => (statement.value = text)}
            onMove={(offset) => (cursor.value = offset)}
            onRun={execute}
          />
        </Card>
        <Results />
      </div>
      <Library tables={tables} />
    </div>
  );
}

function isInEditor(text: string): boolean {
  return text === statement.value || text === currentStatement();
}

function RunButton() {
  const current = run.value;
  return current.state === "running" ? (
    <Button icon={Square} kind="danger" onClick={() => current.controller.abort()}>
      Cancel
    </Button>
  ) : (
    <Button icon={Play} kind="primary" disabled={!statement.value.trim()} onClick={execute}>
      Run
    </Button>
  );
}

async function share(): Promise<string> {
  const current = run.value;
  const settings = current.state === "done" ? settingsFor(current.result, chartSettings.value) : chartSettings.value;
  const chart = view.value === "Chart" ? settings : null;
  replaceHash("sql", href("sql", { q: currentStatement(), tz: timeZone.value, ...toParams(chart) }));
  const isLocal = /^(localhost|127\.[\d.]+|\[::1])$/.test(location.hostname);
  const link = `a link to this ${chart ? "chart" : "statement"}.${isLocal ? " It opens only on this computer." : ""}`;
  try {
    await navigator.clipboard.writeText(location.href);
    return `Copied ${link}`;
  } catch {
    // Over plain HTTP, browsers provide the clipboard only on loopback addresses.
    return `The address bar now has ${link}`;
  }
}

function Library({ tables }: { tables: Loaded<TableDescription[]> }) {
  const [tab, setTab] = useState("Tables");
  return (
    <section class="card library" aria-label="Tables and history">
      <header>
        <Segmented label="List" value={tab} options={["Tables", "History"]} onChange={setTab} />
      </header>
      {tab === "History" ? (
        <HistoryList />
      ) : tables.data ? (
        <TableList tables={tables.data} />
      ) : (
        <Pending request={tables} what="the tables" />
      )}
    </section>
  );
}

function TableList({ tables }: { tables: TableDescription[] }) {
  // A built-in view is listed below its table, unless the token names only the view.
  const nested = new Set(tables.flatMap(({ name }) => builtInViews(tables, name)));
  const sorted = tables.filter((table) => !nested.has(table)).sort((a, b) => a.name.localeCompare(b.name));
  const systemTables = isRestricted.value ? [] : ["system.nodes", "system.partitions", "system.queries"];
  return (
    <Scroll label="Tables and their columns" class="body">
      {tables.length === 0 && (
        <Empty icon={Database} title="No tables yet">
          {!isRestricted.value && <a href={href("tables")}>Import a file</a>}
        </Empty>
      )}
      {sorted.map(({ name, type, columns }) => (
        <div key={name}>
          <TableButton name={name} sql={firstRows(name)} kind={type} />
          {columns.map((column) => (
            <div key={column.name} class="column">
              <code class="truncate">{column.name}</code>
              <span class="truncate">{column.type.toLowerCase().replace(" with time zone", "tz")}</span>
            </div>
          ))}
          {/* The columns of the built-in views would fill the list. */}
          {listedViews(tables, name).map((builtIn) => (
            <TableButton key={builtIn.name} name={builtIn.name} sql={firstRows(builtIn.name)} kind="built-in" />
          ))}
        </div>
      ))}
      <div>
        {systemTables.map((name) => (
          <TableButton key={name} name={name} sql={`SELECT * FROM ${name}`} kind="table" />
        ))}
      </div>
    </Scroll>
  );
}

function TableButton({ name, sql, kind }: { name: string; sql: string; kind: "table" | "view" | "built-in" }) {
  return (
    <button class={`table-name ${kind === "built-in" ? kind : ""}`} title={sql} onClick={() => (statement.value = sql)}>
      {kind === "table" ? <Database /> : <Eye />}
      <span class="truncate">{name}</span>
    </button>
  );
}

function HistoryList() {
  if (history.value.length === 0) {
    return (
      <Empty icon={History} title="No history yet">
        This browser remembers the statements that you run.
      </Empty>
    );
  }
  return (
    <ul class="list scroll history">
      {history.value.map((entry) => (
        <li key={entry.statement}>
          <button onClick={() => (statement.value = entry.statement)}>
            <code>{entry.statement}</code>
            <time class="note">{localTime(entry.time_ms)}</time>
          </button>
        </li>
      ))}
    </ul>
  );
}
