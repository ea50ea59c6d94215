// Buttons and form fields.

import { Lock, type LucideIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { hasAccessToken, isOperator } from "../api/http";

interface ButtonProps {
  icon?: LucideIcon;
  /** The name of a button that shows only an icon. */
  label?: string;
  kind?: "primary" | "danger" | "quiet";
  disabled?: boolean;
  /** If false, the button is hidden from a signed-in role, and disabled for a user who can still become an operator. */
  isAllowed?: boolean;
  /** A button without a handler submits its form. */
  onClick?: () => void;
  children?: ComponentChildren;
}

export function Button({ icon: Icon, label, kind, disabled, isAllowed = true, onClick, children }: ButtonProps) {
  if (!isAllowed && hasAccessToken.value) return null;
  return (
    <button
      type={onClick ? "button" : "submit"}
      class={`button ${kind ?? ""} ${children ? "" : "icon"}`}
      aria-label={label}
      title={label}
      disabled={disabled || !isAllowed}
      onClick={onClick && (() => onClick())}
    >
      {Icon && <Icon />}
      {children}
    </button>
  );
}

/** A value, or a value and its label. */
type Option<T> = T | readonly [T, string];

interface ChoiceProps<T> {
  label: string;
  value: T;
  options: readonly Option<T>[];
  disabled?: boolean;
  onChange: (value: T) => void;
}

function labelled<T extends string>(option: Option<T>): readonly [T, string] {
  return typeof option === "string" ? [option, option] : option;
}

export function Select<T extends string>(props: ChoiceProps<T> & { isLabelHidden?: boolean }) {
  const { label, value, options, disabled, onChange, isLabelHidden } = props;
  return (
    <label class="field">
      <span class={isLabelHidden ? "visually-hidden" : ""}>{label}</span>
      <select value={value} disabled={disabled} onChange={(event) => onChange(event.currentTarget.value as T)}>
        {options.map(labelled).map(([option, text]) => (
          <option key={option} value={option}>
            {text}
          </option>
        ))}
      </select>
    </label>
  );
}

export function Segmented<T extends string>({ label, value, options, onChange }: ChoiceProps<T>) {
  return (
    <div class="segmented" role="group" aria-label={label}>
      {options.map(labelled).map(([option, text]) => (
        <button key={option} type="button" aria-pressed={option === value} onClick={() => onChange(option)}>
          {text}
        </button>
      ))}
    </div>
  );
}

export function Checkbox(props: { label: string; checked: boolean; onChange: (checked: boolean) => void }) {
  return (
    <label class="checkbox">
      <input
        type="checkbox"
        checked={props.checked}
        onChange={(event) => props.onChange(event.currentTarget.checked)}
      />
      {props.label}
    </label>
  );
}

/** Explains why controls are disabled. `action` completes "To". Shows nothing to an operator. */
export function OperatorHint({ action }: { action: string }) {
  if (isOperator.value) return null;
  return (
    <p class="hint locked">
      <Lock />
      {hasAccessToken.value ? (
        <span>To {action}, ask an administrator.</span>
      ) : (
        <span>
          To {action}, run <code>overlay console</code> and open its link.
        </span>
      )}
    </p>
  );
}
