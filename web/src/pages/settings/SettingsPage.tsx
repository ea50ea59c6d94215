// What the owner sets up once: where the node calls for help, its backups, and who may sign in.

import { Backups } from "./Backups";
import { Notifications } from "./Notifications";
import { People } from "./People";
import "./settings.css";

export function SettingsPage() {
  return (
    <div class="settings-page">
      <Notifications />
      <Backups />
      <People />
    </div>
  );
}
