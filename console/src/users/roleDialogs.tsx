// The changes to a role, each with its effect.
import { useState } from "preact/hooks";
import { call } from "../api/client";
import type { Permission } from "../api/types";
import { escapeText } from "../lib/bytes";
import { plural } from "../lib/format";
import { usePoll } from "../lib/poll";
import { ConfirmDialog, KeyRange, Name, Notice, SelectField, TextField, toast } from "../ui";
import { holdersOf, type Role, ROOT } from "./directory";
import type { Asking } from "./parts";
import { ACCESS, type Access, keysOf, PermissionLine, type Scope } from "./permission";

type Props = Asking & { role: Role };

const NAMED_MAX = 8;

/** Whom a change to the role affects. */
function Holders({ role }: { role: string }) {
  const { data } = usePoll((signal) => holdersOf(role, signal), [role]);
  if (!data) return <p class="muted">This affects all users who have the role.</p>;
  if (data.length === 0) return <p class="muted">No user has this role.</p>;
  const named = data
    .slice(0, NAMED_MAX)
    .map((name, index) => [index > 0 && ", ", <Name key={name} value={name} />]);
  return (
    <p class="muted">
      This affects {plural(data.length, "user")}: {named}
      {data.length > NAMED_MAX ? " and others." : "."}
    </p>
  );
}

export function AddRole({ onClose, onDone }: Asking) {
  const [name, setName] = useState("");
  const add = async () => {
    await call("auth/role/add", { name });
    toast(`Added the role ${escapeText(name)}.`);
    onDone();
  };
  return (
    <ConfirmDialog title="Add a role" action="Add role" disabled={!name} onConfirm={add} onClose={onClose}>
      <TextField label="Name" value={name} onChange={setName} />
      <p>
        {name === ROOT
          ? "The role root permits everything."
          : "The role permits nothing until you grant it a permission."}
      </p>
    </ConfirmDialog>
  );
}

export function DeleteRole({ role: { name, permissions }, onClose, onDone }: Props) {
  const remove = async () => {
    await call("auth/role/delete", { role: name });
    toast(`Deleted the role ${escapeText(name)}.`);
    onDone();
  };
  return (
    <ConfirmDialog
      danger
      title={
        <>
          Delete the role <Name value={name} />?
        </>
      }
      action="Delete role"
      onConfirm={remove}
      onClose={onClose}
    >
      <p>
        It is revoked from all users
        {permissions.length > 0 && `, with its ${plural(permissions.length, "permission")}`}.
      </p>
      <Holders role={name} />
    </ConfirmDialog>
  );
}

const ACCESSES = (["READ", "WRITE", "READWRITE"] as const).map((value) => ({ value, label: ACCESS[value] }));
const SCOPES: { value: Scope; label: string }[] = [
  { value: "prefix", label: "a prefix" },
  { value: "key", label: "one key" },
  { value: "range", label: "a range" },
  { value: "all", label: "all keys" },
];
const START_LABELS = { prefix: "Prefix", key: "Key", range: "First key" };

export function GrantPermission({ role: { name, permissions }, onClose, onDone }: Props) {
  const [permType, setPermType] = useState<Access>("READ");
  const [scope, setScope] = useState<Scope>("prefix");
  const [start, setStart] = useState("");
  const [end, setEnd] = useState("");
  const parsed = keysOf(scope, start, end);
  const [keys, error] = typeof parsed === "string" ? [undefined, parsed] : [parsed, undefined];
  const replaced =
    keys && permissions.find(({ key, range_end }) => key === keys.key && range_end === keys.range_end);
  const grant = async () => {
    await call("auth/role/grant", { name, perm: { permType, ...keys } });
    toast(`Granted a permission to ${escapeText(name)}.`);
    onDone();
  };
  return (
    <ConfirmDialog
      title={
        <>
          Grant a permission to <Name value={name} />
        </>
      }
      action="Grant permission"
      disabled={!keys}
      onConfirm={grant}
      onClose={onClose}
    >
      <div class="grid permission-kind">
        <SelectField label="Access" value={permType} onChange={setPermType} options={ACCESSES} />
        <SelectField label="Applies to" value={scope} onChange={setScope} options={SCOPES} />
      </div>
      {scope !== "all" && (
        <TextField
          mono
          label={START_LABELS[scope]}
          value={start}
          onChange={setStart}
          hint={String.raw`Write a byte as \xff, and a backslash as \\.`}
        />
      )}
      {scope === "range" && (
        <TextField
          mono
          label="End"
          value={end}
          onChange={setEnd}
          error={error}
          hint="The first key that is not included. Empty for no end."
        />
      )}
      {keys && (
        <p>
          The role will permit to {ACCESS[permType]}: <KeyRange start={keys.key} end={keys.range_end} />
        </p>
      )}
      {replaced && (
        <Notice tone="warning">
          This replaces the permission to {ACCESS[replaced.permType ?? "READ"]} the same keys.
        </Notice>
      )}
      <Holders role={name} />
    </ConfirmDialog>
  );
}

export function RevokePermission({
  role: { name },
  permission,
  onClose,
  onDone,
}: Props & { permission: Permission }) {
  const revoke = async () => {
    await call("auth/role/revoke", { role: name, key: permission.key, range_end: permission.range_end });
    toast(`Revoked a permission from ${escapeText(name)}.`);
    onDone();
  };
  return (
    <ConfirmDialog
      danger
      title={
        <>
          Revoke a permission from <Name value={name} />?
        </>
      }
      action="Revoke permission"
      onConfirm={revoke}
      onClose={onClose}
    >
      <PermissionLine permission={permission} />
      <p>Requests for these keys are refused at once, unless another permission covers them.</p>
      <Holders role={name} />
    </ConfirmDialog>
  );
}
