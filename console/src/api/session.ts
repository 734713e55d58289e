// Who uses the console.
import { createContext } from "preact";
import { useContext } from "preact/hooks";
import { call } from "./client";
import { setToken } from "./credentials";
import type { Int64, Permission, WhoAmI } from "./types";

export interface Session {
  authEnabled: boolean;
  /** Empty while auth is off, and before signing in. */
  user: string;
  byCertificate: boolean;
  /** May do everything: auth is off, or the user has the role root. */
  isRoot: boolean;
  permissions: Permission[];
  /** The member that serves the console. */
  memberId: Int64;
  /** Asks the member again, after a change to users or roles. */
  refresh: () => void;
}

export function sessionOf(who: WhoAmI, refresh: () => void): Session {
  return {
    authEnabled: who.auth_enabled ?? false,
    user: who.user ?? "",
    byCertificate: who.by_certificate ?? false,
    isRoot: who.is_root ?? false,
    permissions: who.permissions ?? [],
    memberId: who.header?.member_id ?? "0",
    refresh,
  };
}

export const SessionContext = createContext(sessionOf({}, () => undefined));

export function useSession(): Session {
  return useContext(SessionContext);
}

export async function signIn(name: string, password: string): Promise<void> {
  const { token } = await call<{ token: string }>(
    "auth/authenticate",
    { name, password },
    { anonymous: true },
  );
  setToken(token);
}

export function signOut(): void {
  setToken(undefined);
}
