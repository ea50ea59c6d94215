// The owner's settings: notifications, backups and people; and the browser's time zone.

import { Card } from "../../ui/content";
import { TimeZoneSelect } from "../../ui/TimeZoneSelect";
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
      <Card title="This browser">
        <div class="body">
          <TimeZoneSelect />
        </div>
      </Card>
    </div>
  );
}
