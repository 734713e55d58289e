// The pages, in the order of the navigation.
import type { ComponentType } from "preact";
import { ClusterPage } from "./cluster/ClusterPage";
import { KeysPage } from "./keys/KeysPage";
import { MembersPage } from "./members/MembersPage";
import type { IconName } from "./ui";
import { UsersPage } from "./users/UsersPage";

export interface PageEntry {
  path: string;
  title: string;
  icon: IconName;
  view?: ComponentType;
  /** It is shown without a sign-in, which takes a quorum. */
  open?: boolean;
}

export const PAGES: readonly PageEntry[] = [
  { path: "cluster", title: "Cluster", icon: "pulse", view: ClusterPage, open: true },

  { path: "keys", title: "Keys", icon: "key", view: KeysPage },

  { path: "usage", title: "Usage", icon: "treemap" },
  { path: "leases", title: "Leases", icon: "clock" },
  { path: "watches", title: "Watches", icon: "eye" },
  { path: "locks", title: "Locks", icon: "lock" },

  { path: "members", title: "Members", icon: "servers", view: MembersPage },

  { path: "users", title: "Users and roles", icon: "user", view: UsersPage },
];
