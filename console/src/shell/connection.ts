// Keeps asking the serving member who the user is. That also shows when the member is gone.
import { call } from "../api/client";
import { token } from "../api/credentials";
import { isKind } from "../api/errors";
import type { Member, WhoAmI } from "../api/types";
import { type Polled, usePoll } from "../lib/poll";

const WHOAMI_MILLIS = 3000;
const MEMBERS_MILLIS = 10_000;

export function useWhoAmI(): Polled<WhoAmI> {
  const ask = (signal: AbortSignal) =>
    call<WhoAmI>("kontiki/browse/whoami", {}, { signal, timeoutMillis: 10_000 });
  // A sign-out forgets the user at once, also while the member is gone.
  return usePoll(ask, [token() === undefined], WHOAMI_MILLIS);
}

/** The members as last seen; none if the user may not list them. */
export function useMembers(): Member[] {
  const list = async (signal: AbortSignal) => {
    return (await call<{ members?: Member[] }>("cluster/member/list", {}, { signal })).members;
  };
  return usePoll(list, [], MEMBERS_MILLIS).data ?? [];
}

export function isGone(error: Error | undefined): boolean {
  return isKind(error, "unreachable") || isKind(error, "timeout");
}

/** The address of a member's console, if it has a client URL that a browser can open. */
export function consoleUrl(member: Member): string | undefined {
  const urls = (member.clientURLs ?? []).filter((url) => /^https?:\/\//.test(url) && URL.canParse(url));
  const url = urls.find((url) => url.startsWith(location.protocol)) ?? urls[0];
  return url && `${new URL(url).origin}/console/`;
}
