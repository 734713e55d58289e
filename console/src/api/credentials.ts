// The token of the user who signed in. It lasts as long as the tab, and is no cookie: the browser never sends it
// by itself.
import { recall, remember } from "../lib/storage";
import { Store } from "../lib/store";

let current = recall("sessionStorage", "token");

/** Counts the changes of the token, so that what failed with the old one is loaded again. */
export const signIns = new Store(0);

/** Why the member no longer accepts the token, as a sentence. */
export const expired = new Store<string | undefined>(undefined);

export function token(): string | undefined {
  return current;
}

export function setToken(next: string | undefined): void {
  current = next;
  remember("sessionStorage", "token", next);
  expired.set(undefined);
  signIns.set(signIns.value + 1);
}
