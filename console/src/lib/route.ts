// Addresses such as `#/keys?prefix=/registry/`. They follow the `#`, so that no key reaches a proxy's log.
import { Store, useStore } from "./store";

export interface Route {
  /** The page, as "keys". */
  page: string;
  params: URLSearchParams;
}

/** Bytes go into a parameter with `escapeBytes`. Undefined and empty values are left out. */
export type Params = Record<string, string | number | bigint | undefined>;

export function parseRoute(hash: string): Route {
  const [, page = "", query = ""] = /^#?\/?([^?]*)\??(.*)$/s.exec(hash) ?? [];
  return { page: page || "cluster", params: new URLSearchParams(query) };
}

/** The target of a link. */
export function href(page: string, params: Params = {}): string {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(params)) {
    if (value !== undefined && value !== "") query.set(name, String(value));
  }
  const text = query.toString().replaceAll("%2F", "/").replaceAll("%3A", ":");
  return `#/${page}${text && `?${text}`}`;
}

const route = new Store(parseRoute(""));
const update = () => route.set(parseRoute(location.hash));

export function followAddress(): void {
  update();
  addEventListener("hashchange", update);
}

export function useRoute(): Route {
  return useStore(route);
}

/** Goes to an `href`. With `replace`, the Back button skips the present address. */
export function navigate(target: string, { replace = false } = {}): void {
  if (replace) history.replaceState(null, "", target);
  else location.hash = target;
  update();
}

/** The present address with some parameters changed. */
export function hrefWith(params: Params): string {
  return href(route.value.page, { ...Object.fromEntries(route.value.params), ...params });
}
