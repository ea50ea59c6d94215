// Adds or edits an alert, which has a template or a statement.

import { useState } from "preact/hooks";
import { mayTend, request } from "../../api/http";
import { networksOf } from "../../api/networks";
import { describeDestination, toDestination } from "../../api/notifications";
import { rules } from "../../api/rules";
import { useTables } from "../../api/tables";
import { identifierFor, isSameName } from "../../lib/names";
import { route } from "../../lib/router";
import { ActionDialog } from "../../ui/ActionDialog";
import { Notice } from "../../ui/content";
import { Checkbox, Select } from "../../ui/controls";
import { Input, More } from "../../ui/form";

/** The node accepts 200 bytes. */
const TITLE_LENGTH_MAX = 64;

/** The definition of a stored alert. Its `webhook` is masked. */
export interface AlertRule {
  name: string;
  title?: string;
  sql: string;
  table: string | null;
  template:
    | { kind: "silent" | "stuck"; seconds: number }
    | { kind: "aqi"; index: string; lowest: number }
    | { kind: "health" }
    | null;
  interval_s: number;
  stale_after_s: number;
  webhook: string | null;
  sites?: string[];
  paused_until?: number;
}

/** The templates by their fields in the request. `factor` converts the unit of `label` to that of the field. */
const TEMPLATES = {
  silent_s: { title: "A sensor is silent", label: "Minutes without a reading", factor: 60 },
  aqi: { title: "The AQI is high", label: "Lowest index that fires", factor: 1 },
  stuck_s: { title: "A value is stuck", label: "Hours without a change", factor: 3600 },
};
type Condition = keyof typeof TEMPLATES | "health" | "sql";
const CONDITIONS = [
  ...Object.entries(TEMPLATES).map(([field, { title }]) => [field as Condition, title] as const),
  ["health", "A sensor has a problem"] as const,
  ["sql", "A statement returns rows"] as const,
];

/** Suggests the start of the upper half of an index's categories, such as the US "Unhealthy". */
function suggestedLimit(index: string): string {
  const { categories } = rules.indices.find(({ name }) => name === index)!;
  return String(categories[categories.length >> 1]!.from);
}

/** Returns the contents of the form for a stored alert. */
function textsOf(rule: AlertRule): Record<string, string> {
  const { name, title, sql, table, template, interval_s, stale_after_s, sites = [] } = rule;
  const common = {
    title: title ?? name,
    interval_s: String(interval_s),
    stale_min: String(stale_after_s / 60),
    sites: sites.join("\n"),
    ...(table && { table }),
  };
  if (!template) return { ...common, condition: "sql", sql };
  if (template.kind === "health") return { ...common, condition: "health" };
  if (template.kind === "aqi")
    return { ...common, condition: "aqi", index: template.index, aqi: String(template.lowest) };
  const condition = `${template.kind}_s` as const;
  return { ...common, condition, [condition]: String(template.seconds / TEMPLATES[condition].factor) };
}

interface AlertDialogProps {
  alerts: AlertRule[];
  /** The alert to edit. Without it, the dialog adds one. */
  edited?: AlertRule;
  onSave: () => void;
  onClose: () => void;
}

/** The parameters `add` and `table` of the page choose the initial condition and table. */
export function AlertDialog({ alerts, edited, onSave, onClose }: AlertDialogProps) {
  const { params } = route.value;
  const all = useTables().data ?? [];
  const tables = networksOf(all).map(({ name }) => name);
  const [typed, setTexts] = useState<Record<string, string>>({
    silent_s: "30",
    stuck_s: "6",
    stale_min: String(rules.stale_after_s / 60),
    ...(edited && textsOf(edited)),
  });
  const [keepsDestination, setKeepsDestination] = useState(Boolean(edited?.webhook));
  const condition = CONDITIONS.find(([name]) => name === (typed.condition ?? params.add))?.[0] ?? "silent_s";
  // The health view reads days of readings, so the node evaluates it less often by default.
  const interval_s =
    typed.interval_s ?? String(condition === "health" ? rules.health_interval_s : rules.alert_interval_s);
  const table =
    typed.table ??
    tables.find((name) => name === params.table) ??
    networksOf(all).find((it) => it.has_sensors)?.name ??
    tables[0] ??
    "";
  const index = typed.index ?? all.find(({ name }) => name === table)?.network?.index ?? "us";
  const indices = rules.indices.map(({ name, label }) => [name, label] as const);
  const texts: Record<string, string> = { aqi: suggestedLimit(index), ...typed };
  const set = (field: string, text: string) => setTexts((texts) => ({ ...texts, [field]: text }));

  function chooseIndex(index: string) {
    set("index", index);
    set("aqi", suggestedLimit(index));
  }
  function conditionFields() {
    if (condition === "sql") return { sql: texts.sql, table: edited?.template ? undefined : edited?.table };
    const lines = (texts.sites ?? "").split("\n");
    const sites = lines.map((line) => line.trim()).filter(Boolean);
    if (condition === "health") return { table, sites, health: true };
    const limit = Math.round(Number(texts[condition]) * TEMPLATES[condition].factor);
    return { table, sites, [condition]: limit, index: condition === "aqi" ? index : undefined };
  }
  async function save() {
    const title = texts.title!.trim();
    if (alerts.some((other) => other.name !== edited?.name && isSameName(other.title ?? other.name, title))) {
      throw new Error(`An alert named ${title} exists. Choose another name, or edit that one.`);
    }
    const names = alerts.map(({ name }) => name);
    const name = edited?.name ?? identifierFor(title, "alert", names);
    const destination = keepsDestination ? "" : texts.destination?.trim();
    const alert = {
      title,
      ...conditionFields(),
      interval_s: Number(interval_s),
      stale_after_s: Math.round(Number(texts.stale_min) * 60),
      webhook: destination ? toDestination(destination) : undefined,
      keeps_webhook: keepsDestination,
    };
    await request("POST", `alerts/${encodeURIComponent(name)}`, { body: JSON.stringify(alert) });
    onSave();
    return `Saved the alert ${title}.`;
  }
  const input = (field: string, label: string, attributes: object) => (
    <Input key={field} label={label} value={texts[field] ?? ""} onChange={(text) => set(field, text)} {...attributes} />
  );
  const number = { type: "number", min: 0, required: true };
  return (
    <ActionDialog
      title={edited ? "Edit the alert" : "Add an alert"}
      action={edited ? "Save" : "Add"}
      kind="primary"
      disabled={condition !== "sql" && !table}
      onSubmit={save}
      onClose={onClose}
    >
      <div class="fields">
        {input("title", "Name", {
          required: true,
          pattern: ".*\\S.*",
          maxLength: TITLE_LENGTH_MAX,
          placeholder: "Such as Smoke warning",
        })}
        <Select label="Fire when" value={condition} options={CONDITIONS} onChange={(name) => set("condition", name)} />
      </div>
      {condition === "sql" ? (
        <label class="field">
          <span>Statement, whose text columns identify a row</span>
          <textarea
            rows={5}
            required
            spellcheck={false}
            value={texts.sql ?? ""}
            onInput={(event) => set("sql", event.currentTarget.value)}
          />
        </label>
      ) : tables.length === 0 ? (
        <p class="hint">This needs the readings of a sensor. Add one under Sensors first.</p>
      ) : (
        <div class="fields">
          {(tables.length > 1 || tables[0] !== table) && (
            <Select label="Table" value={table} options={tables} onChange={(table) => set("table", table)} />
          )}
          {condition === "aqi" && <Select label="Index" value={index} options={indices} onChange={chooseIndex} />}
          {condition !== "health" && input(condition, TEMPLATES[condition].label, { ...number, step: "any" })}
        </div>
      )}
      {edited?.webhook && (
        <Checkbox
          label={`Keep sending to ${describeDestination(edited.webhook)}`}
          checked={keepsDestination}
          onChange={setKeepsDestination}
        />
      )}
      {mayTend.value &&
        !keepsDestination &&
        input("destination", "Send to e-mail addresses or a webhook (optional)", {
          placeholder: "ann@example.org, bob@example.org",
          inputMode: "email",
          autocapitalize: "none",
          spellcheck: false,
        })}
      {!keepsDestination && !texts.destination?.trim() && (
        <Notice tone={edited?.webhook ? "warn" : "idle"}>
          Without an address, no message is sent. The alert only shows on this page.
        </Notice>
      )}
      <More>
        {condition !== "sql" && input("sites", "Only these sites, one on each line", { rows: 2 })}
        <div class="fields">
          {input("interval_s", "Seconds between evaluations", { ...number, min: 1, value: interval_s })}
          {input("stale_min", "Minutes until the data is stale", { ...number, step: "any" })}
        </div>
      </More>
    </ActionDialog>
  );
}
