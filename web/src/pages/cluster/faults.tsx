// The controls that inject faults, if the configuration allows it.

import { HeartPulse, Pause, Play, Power, RotateCw, Scissors, Snail, type LucideIcon } from "lucide-preact";
import { useState } from "preact/hooks";
import { snapshot } from "../../api/cluster";
import { isOperator, postJson } from "../../api/http";
import { consoleUrl } from "../../api/session";
import type { ClusterSnapshot, LinkSnapshot, NodeSnapshot } from "../../api/types";
import { duration } from "../../lib/format";
import { Button, OperatorHint } from "../../ui/controls";
import { report } from "../../ui/toast";

/** Visible in a query's timeline, but too short for the failure detector to suspect the node. */
const DELAY_MS = 200;

export function NodeFaults({ node, cluster }: { node: NodeSnapshot; cluster: ClusterSnapshot }) {
  const servesPage = node.id === cluster.served_by;
  const other = cluster.nodes.find(({ id, liveness }) => id !== node.id && liveness === "alive");
  const fault = (action: string) => ({ action, node: node.id });
  const delay_ms = node.delay_ms > 0 ? 0 : DELAY_MS;
  return (
    <>
      <div class="faults">
        <FaultButton icon={Power} label="Kill" params={fault("kill")} disabled={servesPage} />
        {node.paused ? (
          <FaultButton icon={Play} label="Resume" params={fault("resume")} />
        ) : (
          <FaultButton icon={Pause} label="Pause" params={fault("pause")} disabled={servesPage} />
        )}
        <FaultButton icon={RotateCw} label="Restart" params={fault("restart")} disabled={servesPage} />
        <FaultButton
          icon={Snail}
          label={delay_ms > 0 ? `Slow by ${duration(delay_ms)}` : "Remove delay"}
          params={{ ...fault("slow"), delay_ms }}
        />
      </div>
      <FaultHint />
      {servesPage && other && cluster.faults && isOperator.value && (
        <p class="hint">
          This node serves the page. To stop it, use <a href={consoleUrl(other.address)}>the console of {other.id}</a>.
        </p>
      )}
    </>
  );
}

export function CutButton({ link }: { link: LinkSnapshot }) {
  const params = { action: "cut", link: `${link.a}-${link.b}` };
  return <FaultButton icon={Scissors} label="Cut" params={params} disabled={link.state === "cut"} />;
}

export function HealButton() {
  return <FaultButton icon={HeartPulse} label="Heal" params={{ action: "heal" }} />;
}

export function FaultHint() {
  if (snapshot.value!.faults) return <OperatorHint action="inject faults" />;
  return (
    <p class="hint">
      To inject faults, set <code>"faults": true</code> in the configuration.
    </p>
  );
}

interface FaultButtonProps {
  icon: LucideIcon;
  label: string;
  params: { action: string } & Record<string, string | number>;
  disabled?: boolean;
}

function FaultButton({ icon, label, params, disabled }: FaultButtonProps) {
  const [isBusy, setBusy] = useState(false);
  async function inject() {
    // Disabling the button instead would take the keyboard focus away.
    if (isBusy) return;
    setBusy(true);
    await report(async () => (await postJson<{ message: string }>("faults", { params })).message);
    setBusy(false);
  }
  return (
    <Button
      icon={icon}
      kind={["kill", "cut"].includes(params.action) ? "danger" : undefined}
      disabled={disabled || !isOperator.value || !snapshot.value!.faults}
      onClick={inject}
    >
      {label}
    </Button>
  );
}
