// The scheduled backup, which only an administrator may see.

import { getJson } from "./http";

/** The response of `/api/v1/backups`. Times are in Unix milliseconds. */
export interface BackupJob {
  backup: { location: string; keep: number };
  interval_s: number;
  state: "pending" | "ok" | "failing";
  is_partial: boolean;
  ran_at: number | null;
  succeeded_at: number | null;
  message: string;
}

/** Returns null if no backup is scheduled. */
export function loadBackupJob(signal: AbortSignal): Promise<BackupJob | null> {
  return getJson("backups", signal);
}
