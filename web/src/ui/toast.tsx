// Reports the outcome of the user's latest action.

import { computed, signal } from "@preact/signals";
import { X } from "lucide-preact";
import { capitalize } from "../lib/format";
import { route } from "../lib/router";
import { ToneIcon } from "./content";
import { Button } from "./controls";

const SUCCESS_MS = 6000;

const current = signal<{ tone: "good" | "bad"; text: string } | null>(null);

const page = computed(() => route.value.page);
page.subscribe(() => (current.value = null));

/**
 * Runs an action and shows the message that it returns, unless the user has left the page. An error is always shown,
 * and stays until it is dismissed or replaced, or the page changes.
 */
export async function report(action: () => Promise<string>) {
  const origin = page.peek();
  try {
    const text = await action();
    if (page.peek() !== origin) return;
    const message = (current.value = { tone: "good", text });
    setTimeout(() => current.value === message && (current.value = null), SUCCESS_MS);
  } catch (error) {
    current.value = { tone: "bad", text: (error as Error).message };
  }
}

/** Formats the names and commands that a node's messages quote in backticks. */
export function withCode(text: string) {
  return text.split(/`([^`]*)`/).map((part, index) => (index % 2 ? <code key={index}>{part}</code> : part));
}

export function Toast() {
  const message = current.value;
  return (
    <div class="toasts" role="status">
      {message && (
        <div class="toast">
          <ToneIcon tone={message.tone} />
          <span>{withCode(capitalize(message.text))}</span>
          <Button icon={X} label="Dismiss" kind="quiet" onClick={() => (current.value = null)} />
        </div>
      )}
    </div>
  );
}
