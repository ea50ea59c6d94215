// The building blocks of a page: cards, figures, badges, and the empty, loading and error states.

import { CircleCheck, CircleDashed, CircleDot, CircleX, TriangleAlert, type LucideIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { snapshot } from "../api/cluster";
import { ApiError } from "../api/http";
import { count } from "../lib/format";
import type { Loaded } from "../lib/hooks";
import { NODES_LISTED_MAX, type Status, type Tone } from "../lib/status";
import { teamColor } from "../lib/theme";

interface CardProps {
  title: string;
  /** Shown after the title. */
  note?: ComponentChildren;
  actions?: ComponentChildren;
  class?: string;
  children: ComponentChildren;
}

export function Card({ title, note, actions, class: name = "", children }: CardProps) {
  return (
    <section class={`card ${name}`} aria-label={title}>
      <header>
        <h2>{title}</h2>
        {note && <span class="note">{note}</span>}
        {actions && <div class="actions">{actions}</div>}
      </header>
      {children}
    </section>
  );
}

export function Figures({ items }: { items: Record<string, ComponentChildren> }) {
  return (
    <dl class="figures">
      {Object.entries(items).map(([label, value]) => (
        <div key={label}>
          <dt>{label}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

/** Each tone has its own shape, so that colour is not the only signal. */
const TONE_ICONS = { good: CircleCheck, warn: TriangleAlert, bad: CircleX, info: CircleDot, idle: CircleDashed };

export function ToneIcon({ tone }: { tone: Tone }) {
  const Icon = TONE_ICONS[tone];
  return <Icon class={`tone ${tone}`} />;
}

export function Badge({ tone, label }: Status) {
  return (
    <span class={`badge ${tone}`}>
      <ToneIcon tone={tone} />
      <span>{label}</span>
    </span>
  );
}

/** Returns the CSS variable of a team of this cluster. */
export function colorOf(team: string): string {
  const { nodes, teams } = snapshot.peek()!;
  return teamColor(team, [...new Set([...nodes, ...teams].map((member) => member.team))].sort());
}

export function Team({ name }: { name: string }) {
  return (
    <span class="team" style={{ "--team": `var(--${colorOf(name)})` }}>
      {name === "none" ? "no team" : name}
    </span>
  );
}

export function Routes({ routes, failed = [] }: { routes: string[][]; failed?: string[][] }) {
  function names(routes: string[][]) {
    const distinct = [...new Set(routes.map((route) => route.join(" → ")))].sort();
    if (distinct.length <= NODES_LISTED_MAX) return distinct;
    const hops = Math.max(...routes.map((route) => route.length - 1));
    return [`${distinct.length} routes of up to ${count(hops, "hop")}`];
  }
  return (
    <span class="routes">
      {names(failed).map((route) => (
        <span key={`failed ${route}`} class="failed">
          {route} failed
        </span>
      ))}
      {names(routes).map((route) => (
        <span key={route}>{route}</span>
      ))}
    </span>
  );
}

export function Empty({
  icon: Icon,
  title,
  children,
}: {
  icon: LucideIcon;
  title: string;
  children?: ComponentChildren;
}) {
  return (
    <div class="empty">
      <Icon />
      <strong>{title}</strong>
      {children}
    </div>
  );
}

export function Loading({ label = "Loading…" }: { label?: string }) {
  return (
    <div class="empty" role="status">
      <span class="spinner" />
      {label}
    </div>
  );
}

export function Notice({ tone, children }: { tone: Tone; children: ComponentChildren }) {
  return (
    <div class={`notice ${tone}`} role={tone === "bad" ? "alert" : "status"}>
      <ToneIcon tone={tone} />
      <div>{children}</div>
    </div>
  );
}

export function Failure({ title, error }: { title: string; error: Error }) {
  return (
    <Notice tone="bad">
      <strong>{title}</strong> {error instanceof ApiError && error.reason && <code>{error.reason}</code>}
      <pre>{error.message}</pre>
    </Notice>
  );
}

/** Shows that a request is in progress or has failed. `what` completes "Cannot load". */
export function Pending({ request, what }: { request: Loaded<unknown>; what: string }) {
  if (!request.error) return <Loading />;
  return (
    <div class="body">
      <Failure title={`Cannot load ${what}`} error={request.error} />
    </div>
  );
}

/** A region that can be scrolled with the keyboard. */
export function Scroll(props: { label: string; class?: string; children: ComponentChildren }) {
  return (
    <div class={`scroll ${props.class ?? ""}`} tabIndex={0} role="group" aria-label={props.label}>
      {props.children}
    </div>
  );
}

/** The names of the columns of a table. The `numeric` ones follow the others. */
type ColumnNames = { names: string[]; numeric?: string[] };

/** A table that can be scrolled with the keyboard. Its children are the rows. */
export function ScrollTable({
  label,
  children,
  ...columns
}: ColumnNames & { label: string; children: ComponentChildren }) {
  return (
    <Scroll label={label}>
      <table class="table">
        <Headings {...columns} />
        <tbody>{children}</tbody>
      </table>
    </Scroll>
  );
}

export function Headings({ names, numeric = [] }: ColumnNames) {
  return (
    <thead>
      <tr>
        {[...names, ...numeric].map((name, index) => (
          <th key={index} class={index < names.length ? undefined : "numeric"}>
            {name}
          </th>
        ))}
      </tr>
    </thead>
  );
}
