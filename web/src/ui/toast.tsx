// Reports the outcome of the user's latest action.

import { signal } from "@preact/signals";
import { X } from "lucide-preact";
import { capitalize } from "../lib/format";
import { ToneIcon } from "./content";
import { Button } from "./controls";

const SUCCESS_MS = 6000;

const current = signal<{ tone: "good" | "bad"; text: string } | null>(null);

/** Runs an action and shows the message that it returns. An error stays until it is dismissed or replaced. */
export async function report(action: () => Promise<string>) {
  try {
    const message = (current.value = { tone: "good", text: await action() });
    setTimeout(() => current.value === message && (current.value = null), SUCCESS_MS);
  } catch (error) {
    current.value = { tone: "bad", text: (error as Error).message };
  }
}

export function Toast() {
  const message = current.value;
  return (
    <div class="toasts" role="status">
      {message && (
        <div class="toast">
          <ToneIcon tone={message.tone} />
          <span>{capitalize(message.text)}</span>
          <Button icon={X} label="Dismiss" kind="quiet" onClick={() => (current.value = null)} />
        </div>
      )}
    </div>
  );
}
