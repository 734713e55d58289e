// Messages of etcd's API that several pages use, as the JSON gateway writes them: defaults are omitted.
import type { Base64 } from "../lib/bytes";

/** A 64-bit integer in decimal. Ids don't fit into a number. */
export type Int64 = string;

export interface Header {
  cluster_id?: Int64;
  member_id?: Int64;
  revision?: Int64;
  raft_term?: Int64;
}

export interface KeyValue {
  key?: Base64;
  value?: Base64;
  create_revision?: Int64;
  mod_revision?: Int64;
  version?: Int64;
  lease?: Int64;
}

export interface Member {
  ID: Int64;
  name?: string;
  peerURLs?: string[];
  clientURLs?: string[];
  isLearner?: boolean;
}

export interface Permission {
  /** READ if omitted. */
  permType?: "READ" | "WRITE" | "READWRITE";
  key?: Base64;
  range_end?: Base64;
}

export interface WhoAmI {
  header?: Header;
  auth_enabled?: boolean;
  user?: string;
  by_certificate?: boolean;
  is_root?: boolean;
  permissions?: Permission[];
}
