// The owner's settings: notifications, backups and people.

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
