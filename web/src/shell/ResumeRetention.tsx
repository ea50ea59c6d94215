// Ends a pause of retention. The node first compares its clock with the browser's.

import { useState } from "preact/hooks";
import { mayWrite, request } from "../api/http";
import { ActionDialog } from "../ui/ActionDialog";
import { Button } from "../ui/controls";

export function ResumeRetention({ table }: { table: string }) {
  const [isOpen, setOpen] = useState(false);
  async function resume() {
    await request("POST", `resume-retention/${encodeURIComponent(table)}`, { params: { now_ms: Date.now() } });
    return `Old rows of ${table} are deleted again.`;
  }
  return (
    <>
      <Button isAllowed={mayWrite.value} onClick={() => setOpen(true)}>
        Resume
      </Button>{" "}
      {isOpen && (
        <ActionDialog
          title={`Delete the old rows of ${table}?`}
          action="Delete old rows"
          kind="danger"
          onSubmit={resume}
          onClose={() => setOpen(false)}
        >
          <p>Continue only if today is {new Date().toDateString()}. Rows within the retention period are kept.</p>
        </ActionDialog>
      )}
    </>
  );
}
