// Asks before a lease is revoked, and lists the keys that go with it.
import { call } from "../api/client";
import type { Base64 } from "../lib/bytes";
import { formatCount, formatId, parseId, plural } from "../lib/format";
import { usePoll } from "../lib/poll";
import { Bytes, ConfirmDialog, Loaded, toast } from "../ui";
import type { Lease, Leases } from "../usage/api";
import { Client } from "../usage/parts";

/** etcd's API gives all keys of a lease or none, so of a lease with more only the first few are listed. */
const LISTED_MAX = 500;

interface Attached {
  count: number;
  keys: Base64[];
}

/** The lease's keys now; null if it is gone. */
async function attached(id: string, signal?: AbortSignal): Promise<Attached | null> {
  const request = { from_id: parseId(formatId(id)), limit: 1 };
  const lease = (await call<Leases>("kontiki/usage/leases", request, { signal })).leases?.[0];
  if (lease?.id !== id) return null;
  const [count, first] = [Number(lease.key_count ?? 0), lease.keys ?? []];
  if (count === first.length || count > LISTED_MAX) return { count, keys: first };
  const { keys = [] } = await call<{ keys?: Base64[] }>(
    "lease/timetolive",
    { ID: id, keys: true },
    { signal },
  );
  return { count: keys.length, keys: keys.slice(0, LISTED_MAX) };
}

function Effect({ count, keys }: Attached) {
  if (count === 0) return <p>No keys are attached to it, so none is deleted.</p>;
  return (
    <>
      <p>
        This <strong>deletes {plural(count, "key")}</strong> at once, and releases the locks and leaderships
        among them:
      </p>
      <ul class="doomed" tabIndex={0} aria-label="Keys that are deleted">
        {keys.map((key) => (
          <li key={key}>
            <Bytes value={key} />
          </li>
        ))}
        {count > keys.length && <li class="muted">and {formatCount(count - keys.length)} more</li>}
      </ul>
    </>
  );
}

interface Props {
  lease: Lease;
  onClose: () => void;
  onRevoked: () => void;
}

export function RevokeDialog({ lease: { id, holder }, onClose, onRevoked }: Props) {
  const shown = usePoll((signal) => attached(id, signal), [id]);
  const revoke = async () => {
    const now = await attached(id);
    if (JSON.stringify(now) !== JSON.stringify(shown.data)) {
      shown.reload();
      throw new Error("The lease has changed meanwhile, so nothing was revoked. Check it again.");
    }
    await call("lease/revoke", { ID: id });
    toast(`Revoked the lease ${formatId(id)}.`);
    onRevoked();
  };
  return (
    <ConfirmDialog
      title={
        <>
          Revoke the lease <span class="bytes">{formatId(id)}</span>?
        </>
      }
      action="Revoke lease"
      danger
      disabled={!shown.data}
      onConfirm={revoke}
      onClose={onClose}
    >
      <Loaded from={shown} what="its keys">
        {(keys) => (keys ? <Effect {...keys} /> : <p>The lease has expired or was revoked.</p>)}
      </Loaded>
      {holder && (
        <div>
          <p class="muted">Its holder finds out at its next renewal, and may go on working until then:</p>
          <Client caller={holder} />
        </div>
      )}
    </ConfirmDialog>
  );
}
