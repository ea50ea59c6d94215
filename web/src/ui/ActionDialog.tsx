// Asks before an action that changes something, and stays open with the error if the action fails.

import type { ComponentChildren } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { Card } from "./content";
import { Button } from "./controls";
import { FormError, useSubmit } from "./form";

interface ActionDialogProps {
  title: string;
  /** The name of the button, a verb. */
  action: string;
  kind: "primary" | "danger";
  disabled?: boolean;
  /** Returns the message to show after success. */
  onSubmit: () => Promise<string>;
  onClose: () => void;
  children: ComponentChildren;
}

export function ActionDialog({ title, action, kind, disabled, onSubmit, onClose, children }: ActionDialogProps) {
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => dialog.current!.showModal(), []);

  const { submit, clearError, ...state } = useSubmit(async () => {
    const message = await onSubmit();
    dialog.current?.close();
    return message;
  });
  return (
    <dialog
      ref={dialog}
      class="small"
      aria-label={title}
      onClose={onClose}
      onCancel={(event) => state.isBusy && event.preventDefault()}
    >
      <form onSubmit={submit} onInput={clearError}>
        <Card title={title}>
          <div class="body">
            {children}
            {state.error && <FormError error={state.error} />}
          </div>
          <footer>
            <div class="actions">
              <Button disabled={state.isBusy} onClick={() => dialog.current!.close()}>
                Cancel
              </Button>
              <Button kind={kind} disabled={disabled || state.isBusy}>
                {action}
              </Button>
            </div>
          </footer>
        </Card>
      </form>
    </dialog>
  );
}

interface ActionButtonProps {
  action: string;
  kind?: "danger";
  run: () => Promise<unknown>;
  onDone: () => void;
  /** Explains the effect. */
  children: ComponentChildren;
}

/** A button that asks before it runs its action. */
export function ActionButton({ action, kind, run, onDone, children }: ActionButtonProps) {
  const [isOpen, setOpen] = useState(false);
  async function submit() {
    await run();
    onDone();
    return "Saved the change.";
  }
  return (
    <>
      <Button kind={kind} onClick={() => setOpen(true)}>
        {action}
      </Button>
      {isOpen && (
        <ActionDialog
          title={`${action}?`}
          action={action}
          kind={kind ?? "primary"}
          onSubmit={submit}
          onClose={() => setOpen(false)}
        >
          <div class="stack">{children}</div>
        </ActionDialog>
      )}
    </>
  );
}
