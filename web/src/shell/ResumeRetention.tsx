// Ends a pause of retention. The node first compares its clock with the browser's.

import { useState } from "preact/hooks";
import { mayWrite, request } from "../api/http";
import { ActionDialog } from "../ui/ActionDialog";
import { Button } from "../ui/controls";

const SUBJECT_PREFIX = "retention of ";

/** `subject` is that of a problem with a clock. */
export function ResumeRetention({ subject }: { subject: string }) {
  const [isOpen, setOpen] = useState(false);
  if (!subject.startsWith(SUBJECT_PREFIX)) return null;
  const table = subject.slice(SUBJECT_PREFIX.length);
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
