// Lists the retained changes of a table, and undoes one of them.

import { History as HistoryIcon, Undo2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { getJson, mayWrite, request } from "../../api/http";
import { localTime } from "../../api/timeZone";
import type { TableChange } from "../../api/types";
import { capitalize, count, number } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { ActionDialog } from "../../ui/ActionDialog";
import { Empty, Pending, Scroll } from "../../ui/content";
import { Button, OperatorHint } from "../../ui/controls";

const COUNTS = ["inserted", "updated", "deleted"] as const;

export function History({ table, version, onChange }: { table: string; version?: number; onChange: () => void }) {
  const [target, setTarget] = useState<TableChange>();
  const changes = useRequest(
    table,
    (signal) => getJson<TableChange[]>(`history?table=${encodeURIComponent(table)}`, signal),
    version,
  );
  if (!changes.data) return <Pending request={changes} what="the history" />;
  if (changes.data.length === 0) {
    return (
      <Empty icon={HistoryIcon} title="No recent changes">
        By default, changes are kept for seven days.
      </Empty>
    );
  }
  async function undo({ version }: TableChange) {
    await request("POST", `undo/${encodeURIComponent(table)}`, { params: { version } });
    onChange();
    return `Undid version ${version} of ${table}.`;
  }
  return (
    <>
      <Scroll label="Changes" class="grow">
        <table class="table changes">
          <thead>
            <tr>
              <th>Version</th>
              <th>Time</th>
              <th>User</th>
              <th>Change</th>
              {[...COUNTS, "rows after"].map((heading) => (
                <th key={heading} class="numeric">
                  {capitalize(heading)}
                </th>
              ))}
              <td />
            </tr>
          </thead>
          <tbody>
            {changes.data.map((change) => (
              <tr key={change.version}>
                <th scope="row">{change.version}</th>
                <td>{localTime(change.time_ms)}</td>
                <td>{change.user || "–"}</td>
                <td>{change.change}</td>
                {[...COUNTS.map((name) => change[name] || null), change.rows].map((rows, index) => (
                  <td key={index} class="numeric">
                    {number(rows ?? NaN)}
                  </td>
                ))}
                <td class="numeric">
                  {change.undone_by === null ? (
                    <Button icon={Undo2} isAllowed={mayWrite.value} onClick={() => setTarget(change)}>
                      Undo
                    </Button>
                  ) : (
                    <span class="note">Undone by {change.undone_by}</span>
                  )}
                </td>
              </tr>
            ))}
          </tbody>
        </table>
      </Scroll>
      {!mayWrite.value && (
        <footer>
          <OperatorHint action="undo a change" />
        </footer>
      )}
      {target && (
        <ActionDialog
          title={`Undo version ${target.version} of ${table}?`}
          action="Undo"
          kind="primary"
          onSubmit={() => undo(target)}
          onClose={() => setTarget(undefined)}
        >
          <p>
            This reverts the change “{target.change}”{describeRows(target)}. Later changes are kept, and you can undo
            the undo.
          </p>
        </ActionDialog>
      )}
    </>
  );
}

function describeRows(change: TableChange): string {
  const effects = COUNTS.filter((name) => change[name] > 0).map((name) => `${name} ${count(change[name], "row")}`);
  return effects.length > 0 ? `, which ${new Intl.ListFormat("en-GB").format(effects)}` : "";
}
