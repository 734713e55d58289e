// What a user has typed and not saved. It lasts while they look at other keys and pages.
import { useSession } from "../../api/session";
import { Store, useStore } from "../../lib/store";
import type { Key } from "../key";
import type { Stored } from "../reads";
import type { Editable } from "./editable";

export interface Draft {
  /** What the edit began with; null for a new key. */
  base: Stored | null;
  value: Editable;
  /** The fields of a new key. */
  name: string;
  ttl: string;
  touched: boolean;
}

/** The draft of a new key has this in the place of its key. No key is empty. */
export const NEW_KEY = "";

const drafts = new Store<ReadonlyMap<string, Draft>>(new Map());

const warn = (event: Event) => event.preventDefault();

export function useDraft(key: Key): [Draft | undefined, (draft: Draft | undefined) => void] {
  const id = JSON.stringify([useSession().user, key]);
  const set = (draft: Draft | undefined) => {
    const all = new Map(drafts.value);
    if (draft) all.set(id, draft);
    else all.delete(id);
    drafts.set(all);
    if ([...all.values()].some(({ touched }) => touched)) addEventListener("beforeunload", warn);
    else removeEventListener("beforeunload", warn);
  };
  return [useStore(drafts).get(id), set];
}
