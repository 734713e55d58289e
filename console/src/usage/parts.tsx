// What the pages of usage, leases, watches and locks share.
import type { Int64, Member } from "../api/types";
import { type Base64, escapeBytes, escapeText, fromBase64 } from "../lib/bytes";
import { formatId, parseId } from "../lib/format";
import { href, hrefWith, navigate, useRoute } from "../lib/route";
import { Bytes, Name, Notice, SelectField, TextField } from "../ui";
import type { Absent, Caller } from "./api";
import "./parts.css";

/** Who sent requests: the user and the address, and below them the user agent. */
export function Client({ caller }: { caller: Caller | undefined }) {
  if (!caller) return <span class="muted">unknown</span>;
  return (
    <span class="client">
      <span>
        {caller.user && <Name value={caller.user} />}
        {caller.user && caller.host && <span class="muted"> at </span>}
        <Name value={caller.host} />
      </span>
      {caller.agent && (
        <small class="muted one-line" title={escapeText(caller.agent)}>
          <Name value={caller.agent} />
        </small>
      )}
    </span>
  );
}

export function clientText({ user = "", host = "", agent = "" }: Caller = {}): string {
  return escapeText(`${user} ${host} ${agent}`);
}

export function KeyLink({ value }: { value: Base64 }) {
  const key = escapeBytes(fromBase64(value));
  return (
    <a class="one-line" href={href("keys", { key })} title={key}>
      <Bytes value={value} />
    </a>
  );
}

/** Names the members that gave no part of a response. `missing` says what that means. */
export function AbsentMembers({ absent = [], missing }: { absent: Absent[] | undefined; missing: string }) {
  if (absent.length === 0) return null;
  return (
    <Notice tone="warning" title={missing}>
      {absent.map(({ member_id, name, reason }) => (
        <p key={member_id}>
          <Name value={name || formatId(member_id)} />: <Name value={reason} />.
        </p>
      ))}
    </Notice>
  );
}

export function memberName(members: readonly Member[], id: Int64 | undefined): string {
  return members.find(({ ID }) => ID === id)?.name || formatId(id);
}

/** The member that the address selects, as a request's `scope`. */
export function useScope(): { member_id?: Int64 } {
  return { member_id: parseId(useRoute().params.get("member") ?? "") };
}

export function ScopeSelect({ members }: { members: readonly Member[] }) {
  const { member_id: chosen } = useScope();
  const ids = new Set([...members.map(({ ID }) => ID), ...(chosen ? [chosen] : [])]);
  if (ids.size < 2 && !chosen) return null;
  const options = [...ids].map((id) => ({
    value: formatId(id),
    label: `Clients of ${escapeText(memberName(members, id))}`,
  }));
  options.sort((a, b) => a.label.localeCompare(b.label));
  return (
    <SelectField
      label="Member"
      hideLabel
      value={chosen ? formatId(chosen) : ""}
      options={[{ value: "", label: "Clients of all members" }, ...options]}
      onChange={(member) => navigate(hrefWith({ member }))}
    />
  );
}

/** A search field whose text is a parameter of the address. */
export function SearchField({ param, label }: { param: string; label: string }) {
  return (
    <TextField
      type="search"
      label={label}
      hideLabel
      placeholder={label}
      value={useRoute().params.get(param) ?? ""}
      onChange={(text) => navigate(hrefWith({ [param]: text }), { replace: true })}
    />
  );
}

/** Whether one of some texts contains what the search field `filter` has. */
export function useFilter(): (...texts: string[]) => boolean {
  const wanted = (useRoute().params.get("filter") ?? "").trim().toLowerCase();
  return (...texts) => texts.some((text) => text.toLowerCase().includes(wanted));
}
