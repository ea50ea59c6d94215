// Asks the owner of a single node to schedule backups, until that is done.

import { loadBackupJob } from "../api/backups";
import { isSingleNode } from "../api/cluster";
import { isOperator } from "../api/http";
import { useRequest } from "../lib/hooks";
import { href, route } from "../lib/router";
import { ToneIcon } from "../ui/content";

/** The pages on which the console opens, and the one on which a network is set up. */
const PAGES = ["air", "tables", "sensors"];

export function BackupPrompt() {
  const applies = isOperator.value && isSingleNode.value && PAGES.includes(route.value.page);
  const { data } = useRequest(applies ? "backups" : null, loadBackupJob);
  if (data !== null) return null;
  return (
    <div class="notice warn">
      <ToneIcon tone="warn" />
      <div>
        No backup is scheduled. <a href={href("settings")}>Set up backups</a>
      </div>
    </div>
  );
}
