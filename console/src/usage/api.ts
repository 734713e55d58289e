// The messages of proto/usage.proto.
import { call } from "../api/client";
import type { Int64 } from "../api/types";
import type { Base64 } from "../lib/bytes";
import { type Polled, usePoll } from "../lib/poll";

export interface Absent {
  member_id?: Int64;
  name?: string;
  reason?: string;
}

export interface Caller {
  user?: string;
  host?: string;
  agent?: string;
}

export interface Prefixed {
  prefix?: Base64;
  is_key?: boolean;
}

export interface PrefixSize extends Prefixed {
  keys?: Int64;
  bytes?: Int64;
  history_revisions?: Int64;
  history_bytes?: Int64;
}

export interface Sizes {
  prefixes?: PrefixSize[];
  age_seconds?: number;
}

export interface Rates {
  reads?: number;
  writes?: number;
  others?: number;
  errors?: number;
  received_bytes?: number;
  sent_bytes?: number;
}

export interface PrefixLoad extends Prefixed {
  rates?: Rates;
}

export interface CallerLoad {
  caller?: Caller;
  rates?: Rates;
}

export interface StageTime {
  stage: string;
  seconds?: number;
}

export interface SlowRequest {
  member_id?: Int64;
  unix_millis?: Int64;
  method?: string;
  summary?: string;
  caller?: Caller;
  code?: string;
  seconds?: number;
  stages?: StageTime[];
}

export interface Load {
  absent?: Absent[];
  seconds?: number;
  total?: Rates;
  prefixes?: PrefixLoad[];
  users?: CallerLoad[];
  clients?: CallerLoad[];
  slow?: SlowRequest[];
  slow_seconds?: number;
}

export interface Watch {
  member_id?: Int64;
  stream_id?: Int64;
  watch_id?: Int64;
  key?: Base64;
  range_end?: Base64;
  caller?: Caller;
  lag_revisions?: Int64;
  lag_seconds?: number;
  pending_bytes?: Int64;
  age_seconds?: number;
}

export interface Watches {
  absent?: Absent[];
  watches?: Watch[];
  count?: Int64;
  lagging?: Int64;
}

export interface Lease {
  id: Int64;
  granted_seconds?: Int64;
  remaining_seconds?: Int64;
  key_count?: Int64;
  keys?: Base64[];
  holder?: Caller;
  held_seconds?: number;
}

export interface Leases {
  absent?: Absent[];
  leases?: Lease[];
  count?: Int64;
  next_id?: Int64;
}

export interface Contender {
  key: Base64;
  lease?: Int64;
  value?: Base64;
  caller?: Caller;
  seconds?: number;
  at_least?: boolean;
}

export interface Lock {
  name?: Base64;
  is_election?: boolean;
  queue?: Contender[];
  queue_length?: Int64;
}

export interface Locks {
  absent?: Absent[];
  locks?: Lock[];
  count?: Int64;
}

interface Responses {
  sizes: Sizes;
  load: Load;
  watches: Watches;
  leases: Leases;
  locks: Locks;
}

const POLL_MILLIS = 2000;

/** Keeps calling a method. */
export function useUsage<M extends keyof Responses>(method: M, request: object = {}): Polled<Responses[M]> {
  const load = (signal: AbortSignal) => call<Responses[M]>(`kontiki/usage/${method}`, request, { signal });
  return usePoll(load, [method, JSON.stringify(request)], POLL_MILLIS);
}

export function requests({ reads = 0, writes = 0, others = 0 }: Rates = {}): number {
  return reads + writes + others;
}

export function traffic({ received_bytes = 0, sent_bytes = 0 }: Rates = {}): number {
  return received_bytes + sent_bytes;
}
