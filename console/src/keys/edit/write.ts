// Changes to keys, each as a compare-and-swap.
import { call } from "../../api/client";
import { ApiError, isKind } from "../../api/errors";
import type { Int64 } from "../../api/types";
import { type Base64, toBase64 } from "../../lib/bytes";
import type { Key } from "../key";
import { type Stored, storedOf, type TxnResponse } from "../reads";
import { prefixSpan, rangeOf } from "../spans";

/** The comparison that a key was last changed at a revision; with 0, that it does not exist. */
export const unchanged = (key: Key, revision: bigint) => ({
  key: btoa(key),
  target: "MOD",
  mod_revision: revision,
});

/** A key that exists keeps its lease. */
export function putOp(key: Key, value: Base64, exists: boolean, lease?: Int64) {
  return { request_put: { key: btoa(key), value, ...(exists ? { ignore_lease: true } : { lease }) } };
}

/** Whether a write that failed so may have been done. */
export function outcomeUnknown(error: unknown): boolean {
  return (
    isKind(error, "timeout") ||
    isKind(error, "unreachable") ||
    (error instanceof ApiError && error.reason === "server stopped")
  );
}

export type Outcome = { done: true } | { done: false; found: Stored | null };

/** Writes a value, or deletes the key if there is none, provided that the key is still `base`. */
export async function swap(
  key: Key,
  base: Stored | null,
  value: Uint8Array | undefined,
  ttl?: number,
): Promise<Outcome> {
  const lease = ttl && !base ? (await call<{ ID: Int64 }>("lease/grant", { TTL: ttl })).ID : undefined;
  const { succeeded, responses } = await call<TxnResponse>("kv/txn", {
    compare: [unchanged(key, base?.revision ?? 0n)],
    success: [
      value
        ? putOp(key, toBase64(value), base !== null, lease)
        : { request_delete_range: { key: btoa(key) } },
    ],
    failure: [{ request_range: { key: btoa(key) } }],
  });
  if (succeeded) return { done: true };
  // If this fails, the lease expires by itself.
  if (lease) void call("lease/revoke", { ID: lease }).catch(() => undefined);
  const kv = responses?.[0]?.response_range?.kvs?.[0];
  return { done: false, found: kv ? storedOf(kv) : null };
}

/** Deletes all keys with a prefix, unless one was created or changed after `revision`, if that is given. */
export async function deletePrefix(prefix: Key, revision: bigint | undefined): Promise<boolean> {
  const range = rangeOf(prefixSpan(prefix));
  const { succeeded = false } = await call<TxnResponse>("kv/txn", {
    compare:
      revision === undefined
        ? []
        : [{ ...range, target: "MOD", result: "LESS", mod_revision: revision + 1n }],
    success: [{ request_delete_range: range }],
  });
  return succeeded;
}
