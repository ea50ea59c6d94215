// Defines an alert from a template or a statement.

import { useState } from "preact/hooks";
import { isOperator, request } from "../../api/http";
import { networksOf } from "../../api/networks";
import { rules } from "../../api/rules";
import { useTables } from "../../api/tables";
import { route } from "../../lib/router";
import { ActionDialog } from "../../ui/ActionDialog";
import { Select } from "../../ui/controls";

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

/** The parameters `add` and `table` of the page choose the initial condition and table. */
export function AddDialog(props: { names: string[]; onAdd: () => void; onClose: () => void }) {
  const { params } = route.value;
  const all = useTables().data ?? [];
  const tables = networksOf(all).map(({ name }) => name);
  const [condition, setCondition] = useState(CONDITIONS.find(([name]) => name === params.add)?.[0] ?? "silent_s");
  const [typed, setTexts] = useState<Record<string, string>>({
    silent_s: "30",
    stuck_s: "6",
    stale_min: String(rules.stale_after_s / 60),
  });
  const [chosenIndex, setIndex] = useState<string>();
  // The health view reads days of readings, so the node evaluates it less often by default.
  const interval_s =
    typed.interval_s ?? String(condition === "health" ? rules.health_interval_s : rules.alert_interval_s);
  const table = typed.table ?? tables.find((name) => name === params.table) ?? tables[0] ?? "";
  const published = all.find(({ name }) => name === table)?.public_index;
  const index = chosenIndex ?? published ?? "us";
  const indices = rules.indices.map(({ name, label }) => [name, label] as const);
  const texts: Record<string, string> = { aqi: suggestedLimit(index), ...typed };
  const set = (field: string, text: string) => setTexts((texts) => ({ ...texts, [field]: text }));

  function chooseIndex(index: string) {
    setIndex(index);
    set("aqi", suggestedLimit(index));
  }
  function conditionFields() {
    if (condition === "sql") return { sql: texts.sql };
    if (condition === "health") return { table, health: true };
    const limit = Math.round(Number(texts[condition]) * TEMPLATES[condition].factor);
    return { table, [condition]: limit, index: condition === "aqi" ? index : undefined };
  }
  async function add() {
    const name = texts.name!;
    if (props.names.includes(name))
      throw new Error(`An alert named ${name} exists. Choose another name, or remove it.`);
    const alert = {
      ...conditionFields(),
      interval_s: Number(interval_s),
      stale_after_s: Number(texts.stale_min) * 60,
      webhook: texts.webhook || undefined,
    };
    await request("POST", `alerts/${encodeURIComponent(name)}`, { body: JSON.stringify(alert) });
    props.onAdd();
    return `Added the alert ${name}.`;
  }
  const input = (field: string, label: string, attributes: object) => (
    <label class="field" key={field}>
      <span>{label}</span>
      <input
        value={texts[field] ?? ""}
        spellcheck={false}
        onInput={(event) => set(field, event.currentTarget.value)}
        {...attributes}
      />
    </label>
  );
  const number = { type: "number", min: 0, required: true };
  return (
    <ActionDialog title="Add an alert" action="Add" kind="primary" onSubmit={add} onClose={props.onClose}>
      <div class="fields">
        {input("name", "Name", { required: true, placeholder: "Such as silent_sensors" })}
        <Select label="Fire when" value={condition} options={CONDITIONS} onChange={setCondition} />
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
        <p class="hint">
          This needs a table with air-quality views; see <code>overlay table declare</code>.
        </p>
      ) : (
        <div class="fields">
          <Select label="Table" value={table} options={tables} onChange={(table) => set("table", table)} />
          {condition === "aqi" && <Select label="Index" value={index} options={indices} onChange={chooseIndex} />}
          {condition !== "health" && input(condition, TEMPLATES[condition].label, { ...number, step: "any" })}
        </div>
      )}
      <div class="fields">
        {input("interval_s", "Seconds between evaluations", { ...number, min: 1, value: interval_s })}
        {input("stale_min", "Minutes until the data is stale", number)}
      </div>
      {input("webhook", "Webhook", {
        type: "url",
        disabled: !isOperator.value,
        placeholder: isOperator.value ? "Optional, such as https://example.org/hook" : "Needs an operator",
      })}
    </ActionDialog>
  );
}
