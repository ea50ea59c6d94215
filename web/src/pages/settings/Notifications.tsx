// Sets and tests where the node reports its problems, as `overlay notify` does.

import { Pencil, Send } from "lucide-preact";
import { useState } from "preact/hooks";
import { getJson, isOperator, postJson, request } from "../../api/http";
import { toAddresses, type NotificationStatus, type Setting } from "../../api/notifications";
import { sentence } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { ActionDialog } from "../../ui/ActionDialog";
import { Card, Figures, Notice, Pending } from "../../ui/content";
import { Button, Checkbox } from "../../ui/controls";
import { FormError, Input, useSubmit } from "../../ui/form";

export function Notifications() {
  const [version, setVersion] = useState(0);
  const load = (signal: AbortSignal) => getJson<NotificationStatus>("notifications", signal);
  const status = useRequest(isOperator.value ? "notifications" : null, load, version);
  return (
    <Card title="Notifications">
      {!isOperator.value ? (
        <p class="body hint">Only the owner can change where the node reports its problems.</p>
      ) : status.data ? (
        <Summary key={version} status={status.data} onChange={() => setVersion(version + 1)} />
      ) : (
        <Pending request={status} what="the notifications" />
      )}
    </Card>
  );
}

function Summary({ status: { settings, errors }, onChange }: { status: NotificationStatus; onChange: () => void }) {
  const [isEditing, setEditing] = useState(false);
  const test = useSubmit(async () => {
    const { tests } = await postJson<NotificationStatus>("notifications/test", {});
    if (tests.every(({ is_accepted }) => is_accepted)) return "Sent the test message. Check that it arrives.";
    throw new Error(tests.map(({ outcome }) => sentence(outcome)).join(" "));
  });
  const { email, webhook, heartbeat, smtp } = settings;
  return (
    <div class="body">
      {email || webhook ? (
        <p class="hint">The node sends a message when a problem such as a failed disk begins, and when it ends.</p>
      ) : (
        <Notice tone="warn">
          Add an e-mail address or a webhook, so that the node can send messages. Until then, it reports only a failed
          disk or backup, and only to those who get alerts.
        </Notice>
      )}
      <Figures
        items={{
          "E-mail": email ?? "None",
          "Mail server": smtp ?? "None",
          Webhook: webhook ?? "None",
          Heartbeat: heartbeat ?? "None",
        }}
      />
      {errors.map((error) => (
        <Notice key={error} tone="bad">
          Not delivered to {error}.
        </Notice>
      ))}
      {test.error && <FormError error={test.error} />}
      <form class="actions" onSubmit={test.submit}>
        <Button icon={Pencil} onClick={() => setEditing(true)}>
          Change notifications
        </Button>
        <Button icon={Send} disabled={test.isBusy || !(email || webhook || heartbeat)}>
          Send a test message
        </Button>
      </form>
      {isEditing && <EditDialog settings={settings} onSaved={onChange} onClose={() => setEditing(false)} />}
    </div>
  );
}

function EditDialog(props: { settings: NotificationStatus["settings"]; onSaved: () => void; onClose: () => void }) {
  const { settings } = props;
  // A setting that is absent here keeps its value.
  const [change, setChange] = useState<Partial<Record<Setting, string>>>({});
  const set = (name: Setting, text?: string) => setChange((change) => ({ ...change, [name]: text }));
  async function save() {
    const email = change.email && toAddresses(change.email);
    await request("PATCH", "notifications", { body: JSON.stringify({ ...change, email }) });
    props.onSaved();
    return "Saved. Now send a test message.";
  }
  const input = (name: Setting, label: string, attributes: object) => (
    <Input
      label={label}
      value={change[name] ?? settings[name] ?? ""}
      onChange={(text) => set(name, text)}
      autocapitalize="none"
      spellcheck={false}
      {...attributes}
    />
  );
  /** A stored secret cannot be shown, so it is kept or replaced as a whole. */
  const secret = (name: Setting, label: string, attributes: object) => (
    <>
      {settings[name] && (
        <Checkbox
          label={`Keep the ${name}`}
          checked={change[name] === undefined}
          onChange={(keeps) => set(name, keeps ? undefined : "")}
        />
      )}
      {(!settings[name] || change[name] !== undefined) && input(name, label, attributes)}
    </>
  );
  return (
    <ActionDialog title="Change notifications" action="Save" kind="primary" onSubmit={save} onClose={props.onClose}>
      {input("email", "E-mail addresses to notify", { inputMode: "email", placeholder: "ann@example.org" })}
      <p class="hint">
        E-mail, also that of alerts, is sent from an account of yours. Its provider lists these values.
      </p>
      <div class="fields">
        {input("smtp", "Mail server (SMTP)", { placeholder: "smtp.example.org", required: Boolean(change.email) })}
        {input("user", "User name", { autocomplete: "off" })}
      </div>
      {secret("password", "Password", { type: "password", autocomplete: "new-password" })}
      {input("from", "Sender's address", { type: "email", placeholder: "The user name" })}
      {secret("webhook", "Webhook of a chat (optional)", { type: "url" })}
      {secret("heartbeat", "Heartbeat URL (optional)", { type: "url" })}
      <p class="hint">
        A node without power cannot send messages. A service such as Healthchecks.io gives you a heartbeat URL, and
        tells you when the node stops requesting it.
      </p>
    </ActionDialog>
  );
}
