// The Fairness page: each team's share, queue and latency, with controls for strategies and load.

import { useEffect, useState } from "preact/hooks";
import { snapshot } from "../../api/cluster";
import { getJson, isOperator, request } from "../../api/http";
import type { StrategyChoices, StrategyKind, TeamSnapshot } from "../../api/types";
import { capitalize, count, duration, number, percent } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { isContested } from "../../lib/status";
import { Card, colorOf, Pending, Scroll, Team } from "../../ui/content";
import { OperatorHint, Select } from "../../ui/controls";
import { report } from "../../ui/toast";
import "./fairness.css";
import { Load } from "./Load";
import { TeamCharts } from "./TeamCharts";

export function FairnessPage() {
  const { teams } = snapshot.value!;
  return (
    <div class="page fairness-page">
      <div class="stack">
        <Card title="Teams" note="shares and latencies of the last 3 s" class="teams">
          <Scroll label="Statistics per team">
            <TeamTable teams={teams} />
          </Scroll>
        </Card>
        <TeamCharts teams={teams.map(({ team }) => team)} />
      </div>
      <Card title="Experiment">
        <Scroll label="Strategies and load" class="body">
          <OperatorHint action="switch strategies or start a load" />
          <Strategies />
          <Load />
        </Scroll>
      </Card>
    </div>
  );
}

function TeamTable({ teams }: { teams: TeamSnapshot[] }) {
  if (teams.length === 0) return <p class="body hint">No team has statistics yet.</p>;
  return (
    <table class="table">
      <thead>
        <tr>
          <th>Team</th>
          <th class="numeric">Weight</th>
          <th>Share of CPU time</th>
          <th class="numeric">Queries</th>
          <th class="numeric">Rejected</th>
          <th class="numeric">p50</th>
          <th class="numeric">p99</th>
        </tr>
      </thead>
      <tbody>
        {teams.map((team) => (
          <tr key={team.team}>
            <th scope="row">
              <Team name={team.team} />
            </th>
            <td class="numeric">{number(team.weight)}×</td>
            <td>
              <Share team={team} isContested={isContested(teams)} />
            </td>
            <td class="numeric">
              {team.running} running, {team.queued} queued
            </td>
            <td class="numeric">{count(team.rejected, "query", "queries")}</td>
            <td class="numeric">{duration(team.latency_p50_ms)}</td>
            <td class="numeric">{duration(team.latency_p99_ms)}</td>
          </tr>
        ))}
      </tbody>
    </table>
  );
}

function Share({ team, isContested }: { team: TeamSnapshot; isContested: boolean }) {
  const received = isContested ? team.share_received : null;
  const due = isContested ? team.share_due : null;
  const uncontested = team.share_received ? "no competition" : "idle";
  return (
    <span class="share">
      <span class="share-bar">
        <span style={{ width: percent(received ?? 0), background: `var(--${colorOf(team.team)})` }} />
        {due !== null && <i style={{ left: percent(due) }} />}
      </span>
      {received === null ? uncontested : `${percent(received)} received, ${percent(due)} due`}
    </span>
  );
}

const KINDS: StrategyKind[] = ["fairness", "forwarding", "chunking"];
const CONFIRMATION_MS = 2000;

function Strategies() {
  const choices = useRequest("strategies", (signal) => getJson<StrategyChoices>("strategies", signal));
  if (!choices.data) return <Pending request={choices} what="the strategies" />;
  return (
    <div class="strategies">
      {KINDS.map((kind) => (
        <Strategy key={kind} kind={kind} choices={choices.data![kind]} />
      ))}
    </div>
  );
}

function Strategy({ kind, choices }: { kind: StrategyKind; choices: StrategyChoices[StrategyKind] }) {
  const inEffect = snapshot.value!.strategies[kind];
  // Shown until snapshots have caught up. They may never confirm it, because someone else can switch again.
  const [requested, setRequested] = useState<string>();
  useEffect(() => {
    const timer = setTimeout(() => setRequested(undefined), CONFIRMATION_MS);
    return () => clearTimeout(timer);
  }, [requested]);
  const name = requested ?? inEffect;

  async function switchTo(name: string) {
    setRequested(name);
    await request("POST", "control", { params: { [kind]: name } }).catch((error: unknown) => {
      setRequested(undefined);
      throw error;
    });
    return `The ${kind} strategy is now ${name}.`;
  }
  return (
    <div>
      <Select
        label={capitalize(kind)}
        value={name}
        options={choices.map((choice) => choice.name)}
        disabled={!isOperator.value}
        onChange={(name) => report(() => switchTo(name))}
      />
      <p class="hint">{capitalize(choices.find((choice) => choice.name === name)?.help ?? "")}</p>
    </div>
  );
}
