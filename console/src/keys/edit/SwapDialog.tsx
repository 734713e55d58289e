// Confirms a change to one key with its difference, and makes it unless the key has changed meanwhile.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { equalBytes } from "../../lib/bytes";
import { formatDuration, formatId } from "../../lib/format";
import { Bytes, Checkbox, ConfirmDialog, Notice, toast } from "../../ui";
import { bytesOf, type Key, keyText } from "../key";
import type { Stored } from "../reads";
import { DiffView } from "../value/DiffView";
import { outcomeUnknown, swap } from "./write";

interface Props {
  /** As "Save". */
  verb: string;
  /** As "Saved". */
  done: string;
  of: Key;
  base: Stored | null;
  /** Undefined deletes the key. */
  value: Uint8Array | undefined;
  /** Gives a key that is created a lease. */
  ttl?: number;
  onDone: () => void;
  onClose: () => void;
  children?: ComponentChildren;
}

interface Found {
  found: Stored | null;
  /** It came after an attempt with an unknown outcome. */
  retried: boolean;
}

function Conflict({ base, found, retried }: Found & { base: Stored | null }) {
  const title = !found
    ? "The key was deleted meanwhile."
    : base
      ? `The key was changed meanwhile, at revision ${found.revision}.`
      : "The key exists already.";
  return (
    <>
      <Notice tone="danger" title={title}>
        {retried
          ? "This attempt wrote nothing; the key's history shows whether the earlier one did."
          : "Nothing was written."}
      </Notice>
      {base && found && <DiffView label="What changed meanwhile" before={base.value} after={found.value} />}
    </>
  );
}

function effect(current: Stored | null, value: Uint8Array | undefined, ttl: number | undefined): string {
  if (!value) return "The value stays in the key's history until that is compacted.";
  if (current?.lease)
    return `The key keeps its lease ${formatId(current.lease)}, and is deleted when that expires.`;
  if (current) return ttl ? "The key exists without a lease, and will not expire." : "";
  return ttl
    ? `The key gets a new lease, and is deleted after ${formatDuration(ttl)}.`
    : "The key gets no lease, so it does not expire.";
}

export function SwapDialog({ verb, done, of, value, ttl, onDone, onClose, children, ...props }: Props) {
  // What the user confirms stays as it is when the key changes.
  const [base] = useState(props.base);
  const [conflict, setConflict] = useState<Found>();
  // A second click or Enter alone must not overwrite what the user has not seen.
  const [accepted, setAccepted] = useState(false);
  const [unknown, setUnknown] = useState(false);
  const current = conflict ? conflict.found : base;
  const confirm = async () => {
    let outcome;
    try {
      outcome = await swap(of, current, value, ttl);
    } catch (error) {
      if (!outcomeUnknown(error)) throw error;
      setUnknown(true);
      return false;
    }
    if (!outcome.done) {
      const { found } = outcome;
      const asWanted = found && value ? equalBytes(found.value, value) : !found && !value;
      if (!asWanted || (!unknown && ttl)) {
        setUnknown(false);
        setAccepted(false);
        setConflict({ found, retried: unknown });
        return false;
      }
    }
    const already = value ? "has this value already" : "is deleted already";
    toast(outcome.done ? `${done} ${keyText(of)}` : `${keyText(of)} ${already}.`);
    onDone();
    return true;
  };
  const action = unknown ? "Try again" : conflict ? `${verb} anyway` : verb;
  const note = effect(current, value, ttl);
  return (
    <ConfirmDialog
      wide
      title={
        <>
          {verb} <Bytes value={bytesOf(of)} />?
        </>
      }
      action={action}
      danger={!value || Boolean(conflict)}
      disabled={conflict && !accepted}
      onConfirm={confirm}
      onClose={onClose}
    >
      {conflict && <Conflict base={base} {...conflict} />}
      {children}
      <DiffView
        label={!value ? "The value that is deleted" : current ? "What you change" : "The new value"}
        before={current?.value}
        after={value}
      />
      {note && <p class="muted">{note}</p>}
      {conflict && (
        <Checkbox
          label="I have seen the other change, and want to replace it"
          value={accepted}
          onChange={setAccepted}
        />
      )}
      {unknown && (
        <Notice tone="warning" title="It is not known whether the change was made.">
          The cluster did not respond, and may still make it. Trying again compares first, so it overwrites
          nothing.
        </Notice>
      )}
    </ConfirmDialog>
  );
}
