// Turning authentication on and off. The first can lock everybody out, and the second lets everybody in.
import { useState } from "preact/hooks";
import { call } from "../api/client";
import { signIn, signOut } from "../api/session";
import { usePoll } from "../lib/poll";
import { Checkbox, ConfirmDialog, Loaded, Notice, toast } from "../ui";
import { getUsers, ROOT } from "./directory";
import { type Asking, useNewPassword } from "./parts";

export function EnableAuth({ onClose, onDone }: Asking) {
  const found = usePoll((signal) => getUsers([ROOT], signal), []);
  const root = found.data?.[0];
  const { fields, password } = useNewPassword("Password for root");
  const [canSignIn, setCanSignIn] = useState(false);
  const enable = async () => {
    try {
      if (!root) await call("auth/user/add", { name: ROOT, password });
      await call("auth/user/grant", { user: ROOT, role: ROOT });
      await call("auth/enable");
    } catch (error) {
      // The user may exist by now.
      found.reload();
      throw error;
    }
    toast("Authentication is on.");
    if (!root && password) await signIn(ROOT, password);
    onDone();
  };
  const existing = (
    <>
      <p>
        The user root exists{root?.roles.includes(ROOT) ? "" : ", and gets the role root"}. If nobody can sign
        in with that role, nobody can turn authentication off again. If in doubt, delete the user first: this
        dialog then adds it anew.
      </p>
      <Checkbox label="I have root's password or certificate" value={canSignIn} onChange={setCanSignIn} />
    </>
  );
  const missing = (
    <>
      <p>
        This adds the user root, who may do everything, and signs you in as root. Keep its password: only a
        user with the role root can set a new one.
      </p>
      {fields}
    </>
  );
  return (
    <ConfirmDialog
      danger
      title="Turn authentication on?"
      action="Turn on"
      disabled={!found.data || !(root ? canSignIn : password)}
      onConfirm={enable}
      onClose={onClose}
    >
      <Notice tone="warning" title="Programs without a user are locked out at once.">
        Each needs a user with a role for its keys first, also Kubernetes' API server.
      </Notice>
      <Loaded from={found} what="the user root">
        {() => (root ? existing : missing)}
      </Loaded>
    </ConfirmDialog>
  );
}

export function DisableAuth({ onClose }: Asking) {
  const disable = async () => {
    await call("auth/disable");
    toast("Authentication is off.");
    signOut();
  };
  return (
    <ConfirmDialog
      danger
      title="Turn authentication off?"
      action="Turn off"
      onConfirm={disable}
      onClose={onClose}
    >
      <Notice tone="warning" title="Anyone who can connect may then do everything.">
        That includes reading and deleting all keys, and changing members and users.
      </Notice>
      <p>Users and roles are kept, and all sessions end.</p>
    </ConfirmDialog>
  );
}
