// The pages, in the order of the navigation.
import type { ComponentType } from "preact";
import { ClusterPage } from "./cluster/ClusterPage";
import { KeysPage } from "./keys/KeysPage";
import { LeasesPage } from "./leases/LeasesPage";
import { LocksPage } from "./locks/LocksPage";
import { MembersPage } from "./members/MembersPage";
import type { IconName } from "./ui";
import { UsagePage } from "./usage/UsagePage";
import { UsersPage } from "./users/UsersPage";
import { WatchesPage } from "./watches/WatchesPage";

export interface PageEntry {
  path: string;
  title: string;
  icon: IconName;
  view: ComponentType;
  /** It is shown without a sign-in, which takes a quorum. */
  open?: boolean;
}

export const PAGES: readonly PageEntry[] = [
  { path: "cluster", title: "Cluster", icon: "pulse", view: ClusterPage, open: true },
  { path: "keys", title: "Keys", icon: "key", view: KeysPage },
  { path: "usage", title: "Usage", icon: "treemap", view: UsagePage },
  { path: "leases", title: "Leases", icon: "clock", view: LeasesPage },
  { path: "watches", title: "Watches", icon: "eye", view: WatchesPage },
  { path: "locks", title: "Locks", icon: "lock", view: LocksPage },
  { path: "members", title: "Members", icon: "servers", view: MembersPage },
  { path: "users", title: "Users and roles", icon: "user", view: UsersPage },
];
