// Lists the alerts with their firing rows, and adds, edits, tests, pauses and removes them.

import { Bell, Pause, Pencil, Play, Plus, Send, Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { getJson, mayTend, mayAnnotate, request } from "../../api/http";
import { describeDestination } from "../../api/notifications";
import { rules } from "../../api/rules";
import { localTime } from "../../api/timeZone";
import { count, duration } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { useTicks } from "../../lib/refresh";
import { route, setParams } from "../../lib/router";
import type { Status } from "../../lib/status";
import { ActionDialog } from "../../ui/ActionDialog";
import { Badge, Card, Empty, Figures, Notice, Pending, Scroll, ScrollTable } from "../../ui/content";
import { Button, OperatorHint } from "../../ui/controls";
import { Input } from "../../ui/form";
import { report } from "../../ui/toast";
import { AlertDialog, type AlertRule } from "./AlertDialog";
import "./alerts.css";

const REFRESH_MS = 2000;

const STATES = {
  pending: { tone: "idle", label: "Pending" },
  ok: { tone: "good", label: "OK" },
  firing: { tone: "bad", label: "Firing" },
  no_data: { tone: "warn", label: "No data" },
  error: { tone: "warn", label: "Error" },
} satisfies Record<string, Status>;

/** An item of `/api/v1/alerts`. Times are in Unix milliseconds. */
interface Alert extends AlertRule {
  state: keyof typeof STATES;
  message: string | null;
  evaluated_at: number | null;
  /** The number of firing rows, of which `instances` are the worst. */
  firing: number;
  instances: Instance[];
  undelivered: number;
  dropped: number;
  delivery_error: string | null;
}

interface Instance {
  id: string;
  labels: object;
  values: object;
  site_name?: string;
  started_at: number;
  summary: string;
  is_ending: boolean;
}

export function AlertsPage() {
  const [version, setVersion] = useState(0);
  const refresh = () => setVersion((version) => version + 1);
  const ticks = useTicks(REFRESH_MS);
  const alerts = useRequest("alerts", (signal) => getJson<Alert[]>("alerts", signal), version + ticks);
  const isAdding = route.value.params.add !== undefined && mayAnnotate.value;
  const [removing, setRemoving] = useState<Alert>();
  const [edited, setEdited] = useState<Alert>();

  async function remove() {
    await request("DELETE", `alerts/${removing!.name}`);
    refresh();
    return `Removed the alert ${removing!.title ?? removing!.name}.`;
  }
  const add = (
    <Button icon={Plus} kind="primary" isAllowed={mayAnnotate.value} onClick={() => setParams({ add: "" })}>
      Add an alert
    </Button>
  );
  return (
    <div class="page alerts">
      <Card title="Alerts" note={alerts.data && count(alerts.data.length, "alert")} actions={add}>
        {!alerts.data ? (
          <Pending request={alerts} what="the alerts" />
        ) : alerts.data.length === 0 ? (
          <Empty icon={Bell} title="There are no alerts">
            An alert reports silent sensors, bad air or stuck values, and can send e-mail or call a webhook.
            {!mayAnnotate.value && <OperatorHint action="add one" />}
          </Empty>
        ) : (
          <Scroll label="List of alerts">
            {alerts.data.map((alert) => (
              <AlertDetails
                key={alert.name}
                alert={alert}
                onEdit={() => setEdited(alert)}
                onRemove={() => setRemoving(alert)}
              />
            ))}
          </Scroll>
        )}
      </Card>
      {edited && (
        <AlertDialog alerts={alerts.data ?? []} edited={edited} onSave={refresh} onClose={() => setEdited(undefined)} />
      )}
      {isAdding && (
        <AlertDialog
          alerts={alerts.data ?? []}
          onSave={refresh}
          onClose={() => setParams({ add: undefined, table: undefined })}
        />
      )}
      {removing && (
        <ActionDialog
          title={`Remove ${removing.title ?? removing.name}`}
          action="Remove"
          kind="danger"
          onSubmit={remove}
          onClose={() => setRemoving(undefined)}
        >
          <p>No message will be sent when its current warnings end.</p>
        </ActionDialog>
      )}
    </div>
  );
}

function AlertDetails({ alert, onEdit, onRemove }: { alert: Alert; onEdit: () => void; onRemove: () => void }) {
  const { name, title = name, instances, paused_until } = alert;
  const [isPausing, setPausing] = useState(false);
  const [isTesting, setTesting] = useState(false);
  const rows = instances.map(({ site_name, labels, values, summary, is_ending }): Record<string, unknown> => ({
    ...(alert.template ? { Now: summary } : { site_name, ...labels, ...values }),
    State: is_ending ? "Ending" : null,
  }));
  const columns = [...new Set(rows.flatMap(Object.keys))].filter((name) => rows.some((row) => row[name] != null));
  const mayChange = alert.webhook ? mayTend.value : mayAnnotate.value;

  async function test() {
    const response = await request("POST", `test-alert/${name}`);
    const { is_accepted, outcome } = (await response.json()) as { is_accepted: boolean; outcome: string };
    if (!is_accepted) throw new Error(`The test message was not delivered: ${outcome}.`);
    return `Sent a test message, and ${outcome}.`;
  }
  async function resume() {
    await request("DELETE", `pause-alert/${name}`);
    return `Resumed the alert ${title}.`;
  }
  function startTest() {
    setTesting(true);
    void report(test).finally(() => setTesting(false));
  }
  return (
    <section class={alert.template ? "body sentences" : "body"} aria-label={`Alert ${title}`}>
      <div class="row">
        <h3>{title}</h3>
        <Badge {...STATES[alert.state]} />
        {paused_until && <Badge tone="warn" label={`Paused until ${localTime(paused_until)}`} />}
        <div class="actions">
          {alert.webhook && (
            <Button icon={Send} isAllowed={mayTend.value} disabled={isTesting} onClick={startTest}>
              Send a test
            </Button>
          )}
          <Button
            icon={paused_until ? Play : Pause}
            label={`${paused_until ? "Resume" : "Pause"} ${title}`}
            kind="quiet"
            isAllowed={mayChange}
            onClick={() => (paused_until ? void report(resume) : setPausing(true))}
          />
          <Button icon={Pencil} label={`Edit ${title}`} kind="quiet" isAllowed={mayChange} onClick={onEdit} />
          <Button icon={Trash2} label={`Remove ${title}`} kind="quiet" isAllowed={mayChange} onClick={onRemove} />
        </div>
      </div>
      <Figures
        items={{
          "Fires when": describeCondition(alert),
          ...(alert.sites && { "Only at": alert.sites.join(", ") }),
          Interval: duration(alert.interval_s * 1000),
          "Last evaluation": alert.evaluated_at ? localTime(alert.evaluated_at) : "None yet",
          "Sends to": alert.webhook ? describeDestination(alert.webhook) : "No destination",
        }}
      />
      {alert.message && <Notice tone="warn">{alert.message}</Notice>}
      {alert.delivery_error && (
        <Notice tone="warn">
          Cannot deliver {count(alert.undelivered, "notification")}: {alert.delivery_error}
        </Notice>
      )}
      {alert.dropped > 0 && <Notice tone="warn">Gave up {count(alert.dropped, "notification")}.</Notice>}
      {rows.length > 0 && (
        <ScrollTable label={`Firing rows of ${title}`} names={["Firing since", ...columns]}>
          {instances.map(({ id, started_at }, index) => (
            <tr key={id}>
              <td>{localTime(started_at)}</td>
              {columns.map((column) => (
                <td key={column}>{String(rows[index]![column] ?? "")}</td>
              ))}
            </tr>
          ))}
        </ScrollTable>
      )}
      {alert.firing > rows.length && <p class="hint">And {count(alert.firing - rows.length, "more row")}.</p>}
      {isPausing && <PauseDialog name={name} title={title} onClose={() => setPausing(false)} />}
      <details>
        <summary>Statement</summary>
        <pre>{alert.sql.trim()}</pre>
      </details>
    </section>
  );
}

function PauseDialog({ name, title, onClose }: { name: string; title: string; onClose: () => void }) {
  const [hours, setHours] = useState("8");
  async function pause() {
    await request("POST", `pause-alert/${name}`, { body: JSON.stringify({ for_s: Number(hours) * 3600 }) });
    return `Paused the alert ${title}.`;
  }
  return (
    <ActionDialog title={`Pause ${title}`} action="Pause" kind="primary" onSubmit={pause} onClose={onClose}>
      <Input label="Hours without messages" type="number" min={1} required value={hours} onChange={setHours} />
    </ActionDialog>
  );
}

function describeCondition({ template }: Alert): string {
  if (!template) return "Its statement returns rows";
  if (template.kind === "health") return "A sensor has a problem";
  if (template.kind === "aqi")
    return `${rules.indices.find(({ name }) => name === template.index)?.label} is ${template.lowest} or more`;
  return `A sensor is ${template.kind} for ${duration(template.seconds * 1000)}`;
}
