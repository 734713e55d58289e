// Reads of keys. They are serializable, so they also work without a quorum: the watch brings what the member applies
// later, each write compares first, and `useStaleness` finds out whether the member may be behind.
import { call } from "../api/client";
import { ApiError } from "../api/errors";
import type { Header, Int64, KeyValue } from "../api/types";
import { fromBase64 } from "../lib/bytes";
import type { Key } from "./key";
import { keySpan, rangeOf, type Span } from "./spans";

export interface RangeResponse {
  header?: Header;
  kvs?: KeyValue[];
  more?: boolean;
  count?: Int64;
}

export interface TxnResponse {
  header?: Header;
  succeeded?: boolean;
  responses?: { response_range?: RangeResponse }[];
}

export interface KeyEvent {
  type?: "PUT" | "DELETE";
  kv: KeyValue;
}

export interface RangeOptions {
  limit?: number;
  revision?: bigint;
  keys_only?: boolean;
  count_only?: boolean;
  serializable?: boolean;
}

/** A key's value at one revision. */
export interface Stored {
  value: Uint8Array;
  revision: bigint;
  created: bigint;
  version: number;
  lease: Int64 | undefined;
}

/** The default of --max-txn-ops. */
export const TXN_OPS_MAX = 128;

export const TOO_MANY_OPS = "too many operations in txn request";
export const COMPACTED = "mvcc: required revision has been compacted";
export const LEARNER = "rpc not supported for learner";

export function hasReason(error: unknown, ...reasons: string[]): boolean {
  return error instanceof ApiError && reasons.includes(error.reason);
}

/** Revisions are bigints: after a restore with --bump-revision they can exceed 2^53, where numbers are rounded. */
export const revisionOf = (response: { header?: Header }) => BigInt(response.header?.revision ?? 0);

export function storedOf(kv: KeyValue): Stored {
  return {
    value: fromBase64(kv.value),
    revision: BigInt(kv.mod_revision ?? 0),
    created: BigInt(kv.create_revision ?? 0),
    version: Number(kv.version),
    lease: kv.lease,
  };
}

export function readRange(span: Span, options: RangeOptions, signal?: AbortSignal): Promise<RangeResponse> {
  return call("kv/range", { ...rangeOf(span), serializable: true, ...options }, { signal });
}

/** Reads many spans with as few transactions as the member permits. */
export async function readRanges(
  spans: readonly Span[],
  options: RangeOptions,
  signal?: AbortSignal,
): Promise<RangeResponse[]> {
  if (spans.length <= 1) return Promise.all(spans.map((span) => readRange(span, options, signal)));
  if (spans.length <= TXN_OPS_MAX) {
    const success = spans.map((span) => ({
      request_range: { ...rangeOf(span), serializable: true, ...options },
    }));
    try {
      const { header, responses = [] } = await call<TxnResponse>("kv/txn", { success }, { signal });
      return responses.map((response) => ({ ...response.response_range, header }));
    } catch (error) {
      if (!hasReason(error, TOO_MANY_OPS, LEARNER)) throw error;
    }
  }
  const half = Math.ceil(spans.length / 2);
  const first = await readRanges(spans.slice(0, half), options, signal);
  return [...first, ...(await readRanges(spans.slice(half), options, signal))];
}

export const totalCount = (responses: readonly RangeResponse[]) =>
  responses.reduce((sum, { count }) => sum + Number(count ?? 0), 0);

/** Null if the key does not exist. */
export async function readKey(key: Key, options: RangeOptions, signal?: AbortSignal): Promise<Stored | null> {
  const kv = (await readRange(keySpan(key), options, signal)).kvs?.[0];
  return kv ? storedOf(kv) : null;
}

export interface History {
  /** The newest first. `stored` is null for a deletion. */
  revisions: { revision: bigint; stored: Stored | null }[];
  more: boolean;
  compacted: bigint;
}

/** The revisions of a key below `before`; with 0, the newest. */
export async function readHistory(
  key: Key,
  before: bigint,
  limit: number,
  signal: AbortSignal,
): Promise<History> {
  const response = await call<{ events?: KeyEvent[]; more?: boolean; compact_revision?: Int64 }>(
    "kontiki/browse/history",
    { key: btoa(key), before_revision: before, limit },
    { signal },
  );
  const revisions = (response.events ?? []).map(({ type, kv }) => ({
    revision: BigInt(kv.mod_revision ?? 0),
    stored: type === "DELETE" ? null : storedOf(kv),
  }));
  return { revisions, more: response.more ?? false, compacted: BigInt(response.compact_revision ?? 0) };
}
