// Reads users and roles. As in etcd, each of these reads is an entry in the Raft log, so they are few, and not polled.
import { call } from "../api/client";
import { ApiError } from "../api/errors";
import type { Permission } from "../api/types";

export const ROOT = "root";

/** So many users or roles are shown at once. */
export const SHOWN_MAX = 50;
/** The holders of a role are looked up among at most so many users. */
const SEARCHED_MAX = 500;
/** A browser has six connections. */
const PARALLEL = 4;

export interface User {
  name: string;
  roles: string[];
}

export interface Role {
  name: string;
  permissions: Permission[];
}

export interface Listing<T> {
  shown: T[];
  /** All that match the filter. */
  count: number;
}

async function userNames(signal: AbortSignal): Promise<string[]> {
  return (await call<{ users?: string[] }>("auth/user/list", {}, { signal })).users ?? [];
}

export async function roleNames(signal: AbortSignal): Promise<string[]> {
  return (await call<{ roles?: string[] }>("auth/role/list", {}, { signal })).roles ?? [];
}

/** Leaves out those that do not exist, or no longer do. */
async function getEach<T>(names: string[], get: (name: string) => Promise<T>): Promise<T[]> {
  const unlessGone = (error: unknown) => {
    if (error instanceof ApiError && error.reason.endsWith("name not found")) return [];
    throw error;
  };
  const found: T[] = [];
  for (let at = 0; at < names.length; at += PARALLEL) {
    const calls = names.slice(at, at + PARALLEL).map((name) => get(name).then((one) => [one], unlessGone));
    found.push(...(await Promise.all(calls)).flat());
  }
  return found;
}

export function getUsers(names: string[], signal: AbortSignal): Promise<User[]> {
  return getEach(names, async (name) => {
    const { roles = [] } = await call<{ roles?: string[] }>("auth/user/get", { name }, { signal });
    return { name, roles };
  });
}

function getRoles(names: string[], signal: AbortSignal): Promise<Role[]> {
  return getEach(names, async (name) => {
    const { perm = [] } = await call<{ perm?: Permission[] }>("auth/role/get", { role: name }, { signal });
    return { name, permissions: perm };
  });
}

/** An exact match comes first, so that each name can be found. */
function matching(names: string[], filter: string): string[] {
  const others = names.filter((name) => name !== filter && name.toLowerCase().includes(filter.toLowerCase()));
  return names.includes(filter) ? [filter, ...others] : others;
}

export async function listUsers(filter: string, signal: AbortSignal): Promise<Listing<User>> {
  const names = matching(await userNames(signal), filter);
  return { shown: await getUsers(names.slice(0, SHOWN_MAX), signal), count: names.length };
}

export async function listRoles(filter: string, signal: AbortSignal): Promise<Listing<Role>> {
  const names = matching(await roleNames(signal), filter);
  return { shown: await getRoles(names.slice(0, SHOWN_MAX), signal), count: names.length };
}

/** The users who have a role; undefined if there are too many users to ask for each. */
export async function holdersOf(role: string, signal: AbortSignal): Promise<string[] | undefined> {
  const names = await userNames(signal);
  if (names.length > SEARCHED_MAX) return undefined;
  return (await getUsers(names, signal)).filter(({ roles }) => roles.includes(role)).map(({ name }) => name);
}
