// Accepts the invitation in the address bar. It takes a click, because some mail scanners run the scripts of a link.

import { MailOpen } from "lucide-preact";
import { useState } from "preact/hooks";
import { hasSnapshot } from "../api/cluster";
import { postJson } from "../api/http";
import { sentence } from "../lib/format";
import { Empty, Notice } from "../ui/content";
import { Button } from "../ui/controls";
import { switchToken } from "./SignIn";

export function Invitation({ code }: { code: string }) {
  const [state, setState] = useState<{ isBusy?: boolean; error?: Error }>({});
  async function accept() {
    setState({ isBusy: true });
    try {
      const { secret } = await postJson<{ secret: string }>("accept-invitation", { body: code });
      history.replaceState(null, "", "#/");
      switchToken(secret);
    } catch (error) {
      setState({ error: error as Error });
    }
  }
  return (
    <div class="sign-in">
      <Empty icon={MailOpen} title="You are invited">
        <span>This link works once. Accept it in your usual browser, which then stays signed in.</span>
      </Empty>
      {hasSnapshot.value && (
        <Notice tone="warn">
          This browser is already signed in, and accepting replaces that. <a href="#/">Continue as before</a>
        </Notice>
      )}
      {state.error && <Notice tone="bad">{sentence(state.error.message)}</Notice>}
      <Button kind="primary" disabled={state.isBusy} onClick={accept}>
        Accept invitation
      </Button>
      {state.error && <a href="#/">Sign in with a token instead</a>}
    </div>
  );
}
