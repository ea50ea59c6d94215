// The text fields, optional parts and errors of forms.

import { Copy } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import type { ApiError } from "../api/http";
import { sentence } from "../lib/format";
import { Notice } from "./content";
import { Button } from "./controls";
import { report } from "./toast";

/** Returns the handler and the state of a form. `action` returns the message to show after success. */
export function useSubmit(action: () => Promise<string>) {
  const [state, setState] = useState<{ isBusy?: boolean; error?: Error }>({});
  async function submit(event: Event) {
    event.preventDefault();
    setState({ isBusy: true });
    try {
      const message = await action();
      void report(async () => message);
      setState({});
    } catch (error) {
      setState({ error: error as Error });
    }
  }
  const clearError = () => state.error && setState({});
  return { submit, clearError, ...state };
}

interface InputProps {
  label: string;
  value: string;
  onChange: (text: string) => void;
  /** Makes it a field of several lines. */
  rows?: number;
  /** The attributes of the element, such as `type` and `required`. */
  [attribute: string]: unknown;
}

export function Input({ label, onChange, ...attributes }: InputProps) {
  const Element = attributes.rows ? "textarea" : "input";
  return (
    <label class="field wrapping">
      <span>{label}</span>
      <Element {...attributes} onInput={(event: Event) => onChange((event.currentTarget as HTMLInputElement).value)} />
    </label>
  );
}

/** Shows a text that is too long to type, with a button that copies it. */
export function CopyField({ label, value }: { label: string; value: string }) {
  const input = useRef<HTMLInputElement>(null);
  async function copy() {
    input.current!.select();
    // Browsers have no `navigator.clipboard` on a page without TLS.
    if (!document.execCommand("copy")) throw new Error("Copy the selected text yourself.");
    return "Copied.";
  }
  return (
    <div class="copy">
      <label class="field">
        <span>{label}</span>
        <input ref={input} readOnly value={value} onFocus={() => input.current!.select()} />
      </label>
      <Button icon={Copy} onClick={() => report(copy)}>
        Copy
      </Button>
    </div>
  );
}

/** Hides rarely used fields. It opens if one of its fields is invalid, so that the browser can point at that. */
export function More({ label = "More options", children }: { label?: string; children: ComponentChildren }) {
  return (
    <details class="optional" onInvalidCapture={(event) => (event.currentTarget.open = true)}>
      <summary>{label}</summary>
      <div class="stack">{children}</div>
    </details>
  );
}

const SIGNED_OUT = "You are no longer signed in. Reload the page, and sign in again.";
const INCOMPLETE = "Some of the readings that this needs are unavailable. Try again later, or tell the owner.";
/** Replaces the messages that are written for the command line, by their reason code. */
const EXPLANATIONS: Record<string, string> = {
  FORBIDDEN: "Your role does not permit this. Ask the owner.",
  ACCESS_TOKEN: SIGNED_OUT,
  CLUSTER_KEY: SIGNED_OUT,
  MISSING_PARTITIONS: INCOMPLETE,
  NEVER_ANNOUNCED: INCOMPLETE,
};

/** Says in a sentence why a form has failed. */
export function FormError({ error }: { error: Error }) {
  const element = useRef<HTMLDivElement>(null);
  useEffect(() => void element.current?.scrollIntoView({ block: "nearest" }), [error.message]);
  const explanation = EXPLANATIONS[(error as ApiError).reason ?? ""];
  return (
    <div ref={element}>
      <Notice tone="bad">
        {explanation ?? sentence(error.message)}
        {explanation && <More label="Technical details">{error.message}</More>}
      </Notice>
    </div>
  );
}
