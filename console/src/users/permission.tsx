// A role's permission: how it is shown, and how it is made of a form's fields.
import type { Permission } from "../api/types";
import { compareBytes, prefixRange, toBase64, unescapeBytes, ZERO } from "../lib/bytes";
import { Badge, KeyRange } from "../ui";

export type Access = NonNullable<Permission["permType"]>;
export type Scope = "prefix" | "key" | "range" | "all";

export const ACCESS: Record<Access, string> = { READ: "read", WRITE: "write", READWRITE: "read and write" };

/** The keys that the fields mean, or a sentence if they mean none. Undefined until they are filled in. */
export function keysOf(scope: Scope, start: string, end: string): Permission | string | undefined {
  const [first, last] = [unescapeBytes(start), unescapeBytes(end)];
  if (scope === "all") return prefixRange(new Uint8Array());
  if (first.length === 0) return undefined;
  if (scope === "prefix") return prefixRange(first);
  if (scope === "key") return { key: toBase64(first) };
  if (last.length > 0 && compareBytes(first, last) >= 0) return "The end has to come after the first key.";
  return { key: toBase64(first), range_end: toBase64(last.length > 0 ? last : ZERO) };
}

export function PermissionLine({
  permission: { permType = "READ", key, range_end },
}: {
  permission: Permission;
}) {
  return (
    <span>
      <Badge tone={permType === "READ" ? undefined : "info"}>{ACCESS[permType]}</Badge>{" "}
      <KeyRange start={key} end={range_end} />
    </span>
  );
}
