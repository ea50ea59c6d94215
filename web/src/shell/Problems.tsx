// Shows the current problems of the node above every page, each with its remedy.

import { useState } from "preact/hooks";
import { hasSnapshot, streamError } from "../api/cluster";
import { getJson, isOperator, isRestricted } from "../api/http";
import type { Problem } from "../api/notifications";
import { useRefreshed, useTicks } from "../lib/refresh";
import { href, route } from "../lib/router";
import { Notice } from "../ui/content";
import { withCode } from "../ui/toast";
import { Repair, ResetDialog } from "./Repair";
import { ResumeRetention } from "./ResumeRetention";

const REFRESH_MS = 15_000;
const URGENT_KINDS = ["storage", "backup"];
/** The page Cluster shows these as they happen, and most end within seconds. */
const CLUSTER_KINDS = ["leader", "missing", "member", "replicas"];

/** Only the page Settings lists all. The others show the most urgent one. */
export function Problems() {
  const key = hasSnapshot.value && !streamError.value && !isRestricted.value ? "problems" : null;
  const ticks = useTicks(REFRESH_MS);
  const { data: problems = [] } = useRefreshed(key, (signal) => getJson<Problem[]>("problems", signal), ticks);
  const [resetting, setResetting] = useState<string>();
  const others = problems.filter(({ kind }) => !CLUSTER_KINDS.includes(kind));
  const shown = route.value.page === "settings" ? problems : others.slice(0, 1);
  return (
    <>
      {shown.map(({ kind, subject, message, remedy }) => (
        <Notice key={`${kind} ${subject}`} tone={URGENT_KINDS.includes(kind) ? "bad" : "warn"}>
          <strong>{withCode(message)}</strong> {withCode(remedy)}{" "}
          {kind === "damage" && subject && isOperator.value && (
            <Repair subject={subject} version={ticks} onReset={() => setResetting(subject)} />
          )}
          {kind === "retention_paused" && <ResumeRetention table={subject} />}
          {problems.length > shown.length && <a href={href("settings")}>Show all {problems.length} problems</a>}
        </Notice>
      ))}
      {resetting && <ResetDialog edits={resetting} onClose={() => setResetting(undefined)} />}
    </>
  );
}
