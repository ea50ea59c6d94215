// Starts and stops a bounded load, and shows its report. The load continues while the user visits other pages.

import { signal } from "@preact/signals";
import { Play, Square } from "lucide-preact";
import { snapshot } from "../../api/cluster";
import { isOperator, postJson } from "../../api/http";
import type { LoadReport } from "../../api/types";
import { count, duration, number } from "../../lib/format";
import type { Loaded } from "../../lib/hooks";
import { fullScan } from "../../lib/sql";
import { Failure, Headings, Team } from "../../ui/content";
import { Button } from "../../ui/controls";

/** The node's limits. */
const RATE_MAX = 500;
const DURATION_MAX_S = 300;

const FAILURES_SHOWN_MAX = 3;

/** The values that the user has typed, by field. */
const edits = signal<Record<string, string>>({});
const running = signal<{ controller: AbortController; end_ms: number } | null>(null);
const outcome = signal<Loaded<LoadReport>>({});

async function start(rates: string, duration_s: number, statement: string) {
  const controller = new AbortController();
  running.value = { controller, end_ms: Date.now() + duration_s * 1000 };
  outcome.value = {};
  try {
    const options = { params: { duration_s, rates }, body: statement, signal: controller.signal };
    outcome.value = { data: await postJson<LoadReport>("load", options) };
  } catch (error) {
    if (!controller.signal.aborted) outcome.value = { error: error as Error };
  }
  running.value = null;
}

export function Load() {
  const cluster = snapshot.value!;
  const named = cluster.teams.map(({ team }) => team).filter((team) => team !== "none");
  const teams = named.length > 0 ? named : ["none"];
  const largest = cluster.tables.toSorted((a, b) => b.rows - a.rows)[0];
  const field = (name: string, initial: string) => ({
    value: edits.value[name] ?? initial,
    onInput: (event: { currentTarget: { value: string } }) =>
      (edits.value = { ...edits.value, [name]: event.currentTarget.value }),
  });
  // By default, the last team asks for ten times as much as the others.
  const rates = teams.map((team) => ({ team, input: field(`rate ${team}`, team === teams.at(-1) ? "100" : "10") }));
  const seconds = field("duration", "30");
  const statement = field("statement", largest ? fullScan(largest.name) : "SELECT random()");

  function submit(event: Event) {
    event.preventDefault();
    if (running.value) return running.value.controller.abort();
    const active = rates.filter(({ input }) => Number(input.value) > 0);
    void start(
      active.map(({ team, input }) => `${team}:${input.value}`).join(),
      Number(seconds.value),
      statement.value,
    );
  }
  const remaining_s = running.value && Math.ceil((running.value.end_ms - Date.now()) / 1000);
  return (
    <form class="section" onSubmit={submit}>
      <h3>Load</h3>
      <fieldset class="load-fields" disabled={!isOperator.value || running.value !== null}>
        {rates.map(({ team, input }) => (
          <label key={team}>
            <Team name={team} />
            <input type="number" min={0} max={RATE_MAX} required {...input} />
            <span class="note">queries/s</span>
          </label>
        ))}
        <label>
          Duration
          <input type="number" min={1} max={DURATION_MAX_S} required {...seconds} />
          <span class="note">seconds</span>
        </label>
        <textarea aria-label="Statement" rows={2} spellcheck={false} required {...statement} />
      </fieldset>
      {remaining_s === null ? (
        <Button icon={Play} kind="primary" isAllowed={isOperator.value}>
          Start load
        </Button>
      ) : (
        <Button icon={Square} kind="danger">
          Stop load ({remaining_s > 0 ? `${remaining_s} s left` : "finishing"})
        </Button>
      )}
      {outcome.value.error && <Failure title="The load failed" error={outcome.value.error} />}
      {outcome.value.data && <Report report={outcome.value.data} />}
    </form>
  );
}

function Report({ report }: { report: LoadReport }) {
  const rejected = report.figures.all.refused;
  const failures = report.failures.filter(({ status }) => status !== "refused");
  return (
    <div class="load-report" ref={reveal}>
      <table class="table" aria-label="Report of the last load">
        <Headings names={["Last load"]} numeric={["Succeeded", "p50", "p99"]} />
        <tbody>
          {Object.entries(report.figures.teams).map(([team, figures]) => (
            <tr key={team}>
              <th scope="row">
                <Team name={team} />
              </th>
              <td class="numeric">
                {number(figures.ok)} of {number(figures.total)}
              </td>
              <td class="numeric">{duration(figures.ok > 0 ? figures.p50_ms : null)}</td>
              <td class="numeric">{duration(figures.ok > 0 ? figures.p99_ms : null)}</td>
            </tr>
          ))}
        </tbody>
      </table>
      {rejected > 0 && <p class="hint">Admission rejected {count(rejected, "query", "queries")}.</p>}
      {failures.slice(0, FAILURES_SHOWN_MAX).map(({ status, message, count: times }) => (
        <p key={status + message} class="hint">
          {count(times, "query", "queries")} {status}: {message}
        </p>
      ))}
    </div>
  );
}

function reveal(element: HTMLElement | null) {
  // The element is not yet in the document.
  requestAnimationFrame(() => element?.scrollIntoView({ block: "nearest" }));
}
