// Offers the steps that follow an import: declaring the columns of a table, and publishing it.

import { Globe, Wind } from "lucide-preact";
import { useState } from "preact/hooks";
import { mayTend, mayWrite, postJson, request } from "../../api/http";
import type { TableDescription } from "../../api/types";
import { useRequest } from "../../lib/hooks";
import { href } from "../../lib/router";
import { ActionDialog } from "../../ui/ActionDialog";
import { Failure, Loading } from "../../ui/content";
import { Button } from "../../ui/controls";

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

function DeclareDialog({ table, onChange, onClose }: DialogProps) {
  const path = `declare/${encodeURIComponent(table.name)}`;
  const { data, error } = useRequest(path, (signal) =>
    postJson<{ command: string }>(path, { params: { dry_run: true }, signal }),
  );
  async function declare() {
    await request("POST", path);
    onChange();
    return `${table.name} now has the air-quality views.`;
  }
  return (
    <ActionDialog title={`Declare ${table.name}?`} action="Declare" kind="primary" onSubmit={declare} onClose={onClose}>
      {!data && !error && <Loading label="Reading the columns…" />}
      {error && <Failure title="Cannot suggest a declaration" error={error} />}
      {data && (
        <>
          <p>This adds views with checked hourly and daily values and the AQI. It has the effect of:</p>
          <p>
            <code>{data.command}</code>
          </p>
          <p class="hint">Check the parameters and units. To change one, edit the command and run it instead.</p>
        </>
      )}
    </ActionDialog>
  );
}
