// Confirms the deletion of all keys with a prefix.
import { useState } from "preact/hooks";
import { plural } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { Bytes, Checkbox, ConfirmDialog, Loaded, Notice, TextField, toast } from "../../ui";
import { bytesOf, type Key, parseKey } from "../key";
import { KeyList } from "../KeyList";
import { readRange, revisionOf, totalCount } from "../reads";
import { prefixSpan } from "../spans";
import { deletePrefix, outcomeUnknown } from "./write";

const KEYS_SHOWN = 8;
const UNKNOWN = "The cluster did not respond, so it is not known whether the keys were deleted.";

interface Props {
  prefix: Key;
  onDone: () => void;
  onClose: () => void;
}

async function preview(prefix: Key, revision: bigint | undefined, signal: AbortSignal) {
  const response = await readRange(
    prefixSpan(prefix),
    { keys_only: true, limit: KEYS_SHOWN, revision },
    signal,
  );
  const first = (response.kvs ?? []).map((kv) => atob(kv.key ?? ""));
  return { revision: revision ?? revisionOf(response), count: totalCount([response]), first };
}

export function DeletePrefixDialog({ prefix, onDone, onClose }: Props) {
  const [round, setRound] = useState(0);
  const [typed, setTyped] = useState("");
  const [withLater, setWithLater] = useState(false);
  // The user confirms the keys of one revision, also after a return to the tab.
  const [pinned, setPinned] = useState<bigint>();
  const load = async (signal: AbortSignal) => {
    const found = await preview(prefix, pinned, signal);
    setPinned(found.revision);
    return found;
  };
  const keys = usePoll(load, [round]);
  const confirm = async () => {
    if (!keys.data) return false;
    const deleted = await deletePrefix(prefix, withLater ? undefined : keys.data.revision).catch(
      (error: unknown) => {
        throw outcomeUnknown(error)
          ? new Error(withLater ? UNKNOWN : `${UNKNOWN} Trying again is safe.`)
          : error;
      },
    );
    if (deleted) {
      toast("Deleted the keys.");
      onDone();
    } else {
      setPinned(undefined);
      setRound(round + 1);
    }
    return deleted;
  };
  return (
    <ConfirmDialog
      title={
        <>
          Delete all keys that begin with <Bytes value={bytesOf(prefix)} />?
        </>
      }
      action={keys.data && !withLater ? `Delete ${plural(keys.data.count, "key")}` : "Delete"}
      danger
      disabled={!keys.data?.count || parseKey(typed) !== prefix}
      onConfirm={confirm}
      onClose={onClose}
    >
      {round > 0 && (
        <Notice tone="danger" title="Keys were created or changed meanwhile.">
          Nothing was deleted. These are the keys now.
        </Notice>
      )}
      <Loaded from={keys} what="the keys" needs="the permission to read them">
        {({ first, count, revision }) =>
          count === 0 ? (
            <p>No key has this prefix.</p>
          ) : (
            <>
              <KeyList keys={first} count={count} />
              <p class="muted">
                Until revision {revision} is compacted, each key's history or <code>kontiki ctl undo</code>{" "}
                can bring them back.
              </p>
            </>
          )
        }
      </Loaded>
      {round > 0 && (
        <Checkbox
          label="Also delete the keys that are written meanwhile, which I have not seen"
          value={withLater}
          onChange={setWithLater}
        />
      )}
      <TextField label="Type the prefix to confirm" mono value={typed} onChange={setTyped} />
    </ConfirmDialog>
  );
}
