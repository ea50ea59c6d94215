// Asks for an access token, in a cluster with authentication.

import { KeyRound } from "lucide-preact";
import { streamError } from "../api/cluster";
import { sessionToken } from "../api/http";
import { Empty, Notice } from "../ui/content";
import { Button } from "../ui/controls";

/** Stores a token, or with "" signs out. Reloading discards everything that the previous token has loaded. */
export function switchToken(token: string) {
  sessionToken.value = token;
  location.reload();
}

export function SignIn() {
  const submit = (event: SubmitEvent) => {
    event.preventDefault();
    switchToken(String(new FormData(event.target as HTMLFormElement).get("token")).trim());
  };
  return (
    <form class="sign-in" onSubmit={submit}>
      <Empty icon={KeyRound} title="Sign in to this cluster">
        <span>
          An administrator creates tokens with <code>overlay cluster token create</code>.
        </span>
      </Empty>
      {sessionToken.value && <Notice tone="bad">Not signed in: {streamError.value?.message}.</Notice>}
      <label class="field">
        <span>Access token</span>
        <input name="token" type="password" required pattern="\s*ovl_[0-9a-f]{64}\s*" placeholder="ovl_…" autoFocus />
      </label>
      <Button kind="primary">Sign in</Button>
    </form>
  );
}
