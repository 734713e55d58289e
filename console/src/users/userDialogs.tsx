// The changes to a user, each with its effect.
import { useState } from "preact/hooks";
import { call } from "../api/client";
import { signIn, signOut, useSession } from "../api/session";
import { escapeText } from "../lib/bytes";
import { usePoll } from "../lib/poll";
import { Checkbox, ConfirmDialog, Loaded, Name, Notice, SelectField, TextField, toast } from "../ui";
import { ROOT, roleNames, type User } from "./directory";
import { type Asking, useNewPassword } from "./parts";

type Props = Asking & { user: User };

export function AddUser({ onClose, onDone }: Asking) {
  const [name, setName] = useState("");
  const [byCertificate, setByCertificate] = useState(false);
  const { fields, password } = useNewPassword();
  const add = async () => {
    await call(
      "auth/user/add",
      byCertificate ? { name, options: { no_password: true } } : { name, password },
    );
    toast(`Added the user ${escapeText(name)}.`);
    onDone();
  };
  return (
    <ConfirmDialog
      title="Add a user"
      action="Add user"
      disabled={!name || !(byCertificate || password)}
      onConfirm={add}
      onClose={onClose}
    >
      <TextField
        label="Name"
        value={name}
        onChange={setName}
        hint="A client certificate with this common name counts as this user."
      />
      <Checkbox label="Signs in only with a certificate" value={byCertificate} onChange={setByCertificate} />
      {!byCertificate && fields}
      <p>The user may read and write no keys until you grant a role.</p>
    </ConfirmDialog>
  );
}

export function ChangePassword({ user: { name }, onClose, onDone }: Props) {
  const session = useSession();
  const { fields, password = "" } = useNewPassword("New password");
  const change = async () => {
    await call("auth/user/changepw", { name, password });
    if (session.user === name && !session.byCertificate) await signIn(name, password);
    toast(`Changed the password of ${escapeText(name)}.`);
    onDone();
  };
  return (
    <ConfirmDialog
      title={
        <>
          Change the password of <Name value={name} />
        </>
      }
      action="Change password"
      disabled={!password}
      onConfirm={change}
      onClose={onClose}
    >
      {fields}
      <Notice tone="warning">
        The user's sessions end, and programs that have the old password are locked out. A user who was added
        without a password stays without one.
      </Notice>
    </ConfirmDialog>
  );
}

export function DeleteUser({ user: { name }, onClose, onDone }: Props) {
  const isSelf = useSession().user === name;
  const remove = async () => {
    await call("auth/user/delete", { name });
    toast(`Deleted the user ${escapeText(name)}.`);
    if (isSelf) signOut();
    else onDone();
  };
  return (
    <ConfirmDialog
      danger
      title={
        <>
          Delete the user <Name value={name} />?
        </>
      }
      action="Delete user"
      onConfirm={remove}
      onClose={onClose}
    >
      <p>
        While authentication is on, programs that sign in as this user are refused at once. Their keys, and
        the user's roles, stay.
      </p>
      {isSelf && (
        <Notice tone="warning" title="You lock yourself out.">
          You are signed in as this user.
        </Notice>
      )}
    </ConfirmDialog>
  );
}

export function GrantRole({ user: { name, roles }, onClose, onDone }: Props) {
  // The role root can be granted even if it was never added.
  const load = async (signal: AbortSignal) => [
    ...(await roleNames(signal)).filter((role) => role !== ROOT),
    ROOT,
  ];
  const all = usePoll(load, []);
  const [role, setRole] = useState("");
  const grant = async () => {
    await call("auth/user/grant", { user: name, role });
    toast(`Granted ${escapeText(role)} to ${escapeText(name)}.`);
    onDone();
  };
  const options = (names: string[]) => [
    { value: "", label: "Choose a role" },
    ...names.filter((one) => !roles.includes(one)).map((value) => ({ value, label: escapeText(value) })),
  ];
  return (
    <ConfirmDialog
      title={
        <>
          Grant a role to <Name value={name} />
        </>
      }
      action="Grant role"
      disabled={!role}
      onConfirm={grant}
      onClose={onClose}
    >
      <Loaded from={all} what="the roles">
        {(names) => <SelectField label="Role" value={role} onChange={setRole} options={options(names)} />}
      </Loaded>
      {role === ROOT ? (
        <Notice tone="warning">
          With the role root, the user may read and write all keys, and change members, users and roles.
        </Notice>
      ) : (
        <p>The user gets the role's permissions at once.</p>
      )}
    </ConfirmDialog>
  );
}

export function RevokeRole({ user: { name, roles }, role, onClose, onDone }: Props & { role: string }) {
  const isSelf = useSession().user === name;
  const revoke = async () => {
    await call("auth/user/revoke", { name, role });
    toast(`Revoked ${escapeText(role)} from ${escapeText(name)}.`);
    onDone();
  };
  return (
    <ConfirmDialog
      danger
      title={
        <>
          Revoke <Name value={role} /> from <Name value={name} />?
        </>
      }
      action="Revoke role"
      onConfirm={revoke}
      onClose={onClose}
    >
      <p>
        {roles.length === 1
          ? "The user has no other role, and so may no longer read or write any key."
          : "The user loses what only this role permits."}
      </p>
      {isSelf && role === ROOT && (
        <Notice tone="warning" title="You lock yourself out of this page.">
          Only a user with the role root can grant it to you again.
        </Notice>
      )}
    </ConfirmDialog>
  );
}
