// Asks before an action that changes something, and stays open with the error if the action fails.

import type { ComponentChildren } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { Card, Failure } from "./content";
import { Button } from "./controls";
import { report } from "./toast";

interface ActionDialogProps {
  title: string;
  /** The name of the button, a verb. */
  action: string;
  kind: "primary" | "danger";
  /** Returns the message to show after success. */
  onSubmit: () => Promise<string>;
  onClose: () => void;
  children: ComponentChildren;
}

export function ActionDialog({ title, action, kind, onSubmit, onClose, children }: ActionDialogProps) {
  const dialog = useRef<HTMLDialogElement>(null);
  const [state, setState] = useState<{ isBusy?: boolean; error?: Error }>({});
  useEffect(() => dialog.current!.showModal(), []);

  async function submit(event: Event) {
    event.preventDefault();
    setState({ isBusy: true });
    try {
      const message = await onSubmit();
      void report(async () => message);
      dialog.current?.close();
    } catch (error) {
      setState({ error: error as Error });
    }
  }
  return (
    <dialog
      ref={dialog}
      class="small"
      aria-label={title}
      onClose={onClose}
      onCancel={(event) => state.isBusy && event.preventDefault()}
    >
      <form onSubmit={submit}>
        <Card title={title}>
          <div class="body">
            {children}
            {state.error && <Failure title="The request failed" error={state.error} />}
          </div>
          <footer>
            <div class="actions">
              <Button disabled={state.isBusy} onClick={() => dialog.current!.close()}>
                Cancel
              </Button>
              <Button kind={kind} disabled={state.isBusy}>
                {action}
              </Button>
            </div>
          </footer>
        </Card>
      </form>
    </dialog>
  );
}
