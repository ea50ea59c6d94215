// Offers the steps that follow an import: declaring the columns of a table, and publishing it.

import { Globe, Wind } from "lucide-preact";
import { useState } from "preact/hooks";
import { mayTend, mayWrite, postJson, request } from "../../api/http";
import { rules } from "../../api/rules";
import type { TableDescription } from "../../api/types";
import { useRequest } from "../../lib/hooks";
import { href } from "../../lib/router";
import { unitSymbol } from "../../map/readings";
import { ActionDialog } from "../../ui/ActionDialog";
import { Failure, Loading } from "../../ui/content";
import { Button, Select } from "../../ui/controls";
import { More } from "../../ui/form";

interface StepProps {
  table: TableDescription;
  onChange: () => void;
}

interface DialogProps extends StepProps {
  onClose: () => void;
}

/** Shows the button of the next step that a table can take. */
export function NextStep({ table, hasViews, onChange }: StepProps & { hasViews: boolean }) {
  const [isDeclaring, setDeclaring] = useState(false);
  if (table.type !== "table" || !table.time) return null;
  return (
    <>
      {!hasViews && (
        <Button icon={Wind} isAllowed={mayWrite.value} onClick={() => setDeclaring(true)}>
          Declare
        </Button>
      )}
      {table.public_index && (
        <a class="button" href={`/public/${encodeURIComponent(table.name)}`}>
          Public page
        </a>
      )}
      {hasViews && mayTend.value && (
        <a class="button" href={href("publish", { table: table.name })}>
          <Globe />
          {table.public_index ? "Edit the page" : "Publish"}
        </a>
      )}
      {isDeclaring && <DeclareDialog {...{ table, onChange }} onClose={() => setDeclaring(false)} />}
    </>
  );
}

/** The response of the route `declare`. */
interface Suggestion {
  command: string;
  values: { column: string; parameter: string; unit: string; units: string[]; is_required: boolean }[];
}

function DeclareDialog({ table, onChange, onClose }: DialogProps) {
  const path = `declare/${encodeURIComponent(table.name)}`;
  const { data, error } = useRequest(path, (signal) =>
    postJson<Suggestion>(path, { params: { dry_run: true }, signal }),
  );
  const [chosen, setChosen] = useState<Record<string, string>>({});
  async function declare() {
    await request("POST", path, { body: JSON.stringify(chosen) });
    onChange();
    return `${table.name} now has the air-quality views.`;
  }
  return (
    <ActionDialog
      title={`Declare ${table.name}?`}
      action="Declare"
      kind="primary"
      disabled={!data || data.values.some(({ column, is_required }) => is_required && !chosen[column])}
      onSubmit={declare}
      onClose={onClose}
    >
      {!data && !error && <Loading label="Reading the columns…" />}
      {error && <Failure title="Cannot suggest a declaration" error={error} />}
      {data && (
        <>
          <p>This adds checked hourly and daily values, and the index. Check the unit of each column.</p>
          <div class="fields">
            {data.values.map(({ column, parameter, unit, units, is_required }) => {
              const value = chosen[column] ?? unit;
              const label = (name: string) => unitSymbol(name, rules.unit_symbols) || (is_required ? "Choose" : "None");
              return (
                <Select
                  key={column}
                  label={parameter ? `${column} (${parameter})` : column}
                  value={value}
                  options={[...new Set([value, ...units])].map((name) => [name, label(name)] as const)}
                  onChange={(unit) => setChosen({ ...chosen, [column]: unit })}
                />
              );
            })}
          </div>
          <More label="The suggestion as a command">
            <code>{data.command}</code>
          </More>
        </>
      )}
    </ActionDialog>
  );
}
