// Signing in by password: as a page, and as a dialog over the page when a session expires, so that no edit is lost.
import { useEffect, useRef, useState } from "preact/hooks";
import { ApiError } from "../api/errors";
import { signIn, signOut } from "../api/session";
import { href } from "../lib/route";
import { Button, Card, Dialog, Notice, TextField } from "../ui";
import { useSubmit } from "../ui/submit";

function SignInForm({ user = "", onCancel }: { user?: string; onCancel?: () => void }) {
  const [name, setName] = useState(user);
  const [password, setPassword] = useState("");
  const { busy, error, submit } = useSubmit(() => signIn(name, password));
  const form = useRef<HTMLFormElement>(null);
  useEffect(() => form.current?.querySelectorAll("input")[user ? 1 : 0]?.focus(), []);
  const noQuorum = error instanceof ApiError && error.transient && error.kind !== "unreachable";
  return (
    <form ref={form} class="stack" onSubmit={submit} aria-busy={busy}>
      <TextField label="User" value={name} onChange={setName} autocomplete="username" />
      <TextField
        label="Password"
        type="password"
        value={password}
        onChange={setPassword}
        autocomplete="current-password"
      />
      {error && !noQuorum && <Notice tone="danger">{error.message}</Notice>}
      {noQuorum && (
        <Notice tone="danger" title="The cluster could not sign you in.">
          A password takes a quorum. The <a href={href("cluster")}>Cluster page</a> works without one, and so
          does a client certificate.
        </Notice>
      )}
      <div class="dialog-buttons">
        {onCancel && <Button onClick={onCancel}>Sign out</Button>}
        <Button submit kind="primary" disabled={name === ""}>
          {busy && <span class="spinner" />}
          Sign in
        </Button>
      </div>
    </form>
  );
}

export function SignInPage() {
  return (
    <div class="sign-in">
      <Card>
        <h1>Sign in</h1>
        <p class="muted">This cluster has authentication on. The console can do what your roles permit.</p>
        <SignInForm />
      </Card>
    </div>
  );
}

export function SignInAgain({ user, reason }: { user: string; reason: string }) {
  return (
    <Dialog title="Sign in again" busy onClose={signOut}>
      <p class="muted">{reason}</p>
      <SignInForm user={user} onCancel={signOut} />
    </Dialog>
  );
}
