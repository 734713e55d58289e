// The messages of proto/overview.proto, as the JSON gateway writes them, and the calls for them.
import { call } from "../api/client";
import type { Header, Int64 } from "../api/types";
import type { Base64 } from "../lib/bytes";
import { formatId } from "../lib/format";

export interface Overview {
  header?: Header;
  restricted?: boolean;
  problems?: Problem[];
  members?: MemberState[];
  leader_id?: Int64;
  cluster_version?: string;
  backup?: BackupState;
  unix_seconds: Int64;
  sample_seconds: number;
  quotas?: PrefixQuota[];
}

export interface PrefixQuota {
  prefix?: Base64;
  /** Omitted for no limit. */
  max_bytes?: Int64;
  max_keys?: Int64;
  used_bytes?: Int64;
  used_keys?: Int64;
}

export interface Problem {
  /** NOTICE if omitted. */
  severity?: "NOTICE" | "WARNING" | "CRITICAL";
  kind: string;
  summary: string;
  advice: string;
  member_id?: Int64;
}

export interface MemberState {
  id: Int64;
  name?: string;
  peer_urls?: string[];
  client_urls?: string[];
  is_leader?: boolean;
  is_learner?: boolean;
  reachable?: boolean;
  reason?: string;
  lag_entries?: Int64;
  lag_known?: boolean;
  kontiki_version?: string;
  etcd_version?: string;
  runs_etcd?: boolean;
  alarms?: string[];
  report?: MemberReport;
}

export interface MemberReport {
  leader_id?: Int64;
  size_bytes?: Int64;
  used_bytes?: Int64;
  quota_bytes?: Int64;
  keys?: Int64;
  uptime_seconds?: Int64;
  certificates?: CertificateState[];
  scrub?: ScrubState;
  samples?: Sample[];
}

export interface CertificateState {
  flag: string;
  subject?: string;
  not_before?: Int64;
  not_after?: Int64;
}

export interface ScrubState {
  read_at?: Int64;
  compared_at?: Int64;
  repairs?: Int64;
  repaired_at?: Int64;
}

export interface BackupState {
  age_seconds?: Int64;
  due_seconds?: Int64;
  complete_at?: Int64;
  snapshot_at?: Int64;
  revision?: Int64;
  failures?: Int64;
}

export interface Latency {
  median_seconds?: number;
  p99_seconds?: number;
}

export interface Sample {
  unix_seconds: Int64;
  reads?: number;
  writes?: number;
  failures?: number;
  requests?: Latency;
  fsync?: Latency;
}

export const POLL_MILLIS = 2000;

export function getOverview(signal: AbortSignal, history_seconds = 0): Promise<Overview> {
  return call<Overview>("kontiki/overview/get", { history_seconds }, { signal });
}

/** A member's name, or its id if that is not known. It is not escaped. */
export function labelOf(member: MemberState): string {
  return member.name || formatId(member.id);
}

/** Whether it was added and has never taken part. Only a response that is not restricted tells. */
export function neverStarted(member: MemberState): boolean {
  return member.peer_urls !== undefined && member.client_urls === undefined && !member.reachable;
}
