// Shows the outcome of the latest run as a grid or a chart, and offers it for download.

import { Ban, Download, Rows3, SquareTerminal } from "lucide-preact";
import { useState } from "preact/hooks";
import { bytes, count, duration } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { href } from "../../lib/router";
import { Card, Empty, Failure, Loading, Notice, Pending, Scroll } from "../../ui/content";
import { Button, Segmented, Select } from "../../ui/controls";
import { report } from "../../ui/toast";
import { Grid } from "./Grid";
import { download, ROWS_MAX, run, type Run } from "./state";

type View = "Table" | "Chart";
type Done = Extract<Run, { state: "done" }>;

const FORMATS = [
  ["csv", "CSV"],
  ["json", "JSON"],
  ["parquet", "Parquet"],
  ["arrow", "Arrow"],
] as const;

export function Results() {
  const [view, setView] = useState<View>("Table");
  const current = run.value;
  const done = current.state === "done" ? current : undefined;
  const summary = done && (
    <span role="status">
      {count(done.result.rows, "row")} · {bytes(done.result.bytes)} · {duration(done.elapsed_ms)} ·{" "}
      <a href={href("queries", { id: done.result.id })}>How it ran</a>
    </span>
  );
  const actions = done && (
    <>
      <Segmented<View> label="View" value={view} options={["Table", "Chart"]} onChange={setView} />
      <Downloads done={done} />
    </>
  );
  return (
    <Card title="Result" note={summary} actions={actions} class="grow results">
      {current.state === "none" && (
        <Empty icon={SquareTerminal} title="No result yet">
          Write a statement or choose a table, then press Ctrl+Enter.
        </Empty>
      )}
      {current.state === "cancelled" && <Empty icon={Ban} title="The query was cancelled" />}
      {current.state === "running" && (
        <Loading label={current.bytes > 0 ? `Received ${bytes(current.bytes)}…` : "Running…"} />
      )}
      {current.state === "failed" && (
        <Scroll label="Error" class="body">
          <Failure title="The query failed" error={current.error} />
        </Scroll>
      )}
      {done?.result.stale && (
        <div class="body">
          <Notice tone="warn">The result is possibly stale: {done.result.stale}.</Notice>
        </div>
      )}
      {done?.isCut && (
        <div class="body">
          <Notice tone="warn">
            The result has more rows than the {count(ROWS_MAX, "row")} shown. Download it to get all of them.
          </Notice>
        </div>
      )}
      {done && <Rows key={done.result.id} done={done} view={view} />}
    </Card>
  );
}

function Rows({ done: { result }, view }: { done: Done; view: View }) {
  const chart = useRequest(view === "Chart" ? "chart" : null, () => import("./ResultChart"));
  if (result.rows === 0) {
    return (
      <Empty icon={Rows3} title="The result has no rows">
        Columns: {result.columns.map((column) => column.name).join(", ")}
      </Empty>
    );
  }
  if (view === "Table") return <Grid result={result} />;
  return chart.data ? <chart.data.ResultChart result={result} /> : <Pending request={chart} what="the chart" />;
}

function Downloads({ done }: { done: Done }) {
  const [format, setFormat] = useState("csv");
  const [isBusy, setBusy] = useState(false);
  async function save() {
    setBusy(true);
    await report(() => download(done.statement, done.timeZone, format));
    setBusy(false);
  }
  return (
    <>
      <Select label="Format" isLabelHidden value={format} options={FORMATS} onChange={setFormat} />
      <Button icon={Download} disabled={isBusy} onClick={save}>
        Download
      </Button>
    </>
  );
}
