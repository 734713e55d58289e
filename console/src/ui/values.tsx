// Small displays of one value.
import type { ComponentChildren } from "preact";
import { type Base64, escapeBytes, escapeText, fromBase64, rangeKind } from "../lib/bytes";
import type { Tone } from "./Notice";

/** A key or a prefix, escaped. A string is base64. */
export function Bytes({ value }: { value: Uint8Array | Base64 | undefined }) {
  return <bdi class="bytes">{escapeBytes(value instanceof Uint8Array ? value : fromBase64(value))}</bdi>;
}

/** The name of a user, role, member or client, escaped. */
export function Name({ value }: { value: string | undefined }) {
  return <bdi class="name">{escapeText(value ?? "")}</bdi>;
}

/** The keys that a watch or a permission covers. */
export function KeyRange({ start, end }: { start: Base64 | undefined; end: Base64 | undefined }) {
  const kind = rangeKind(fromBase64(start), fromBase64(end));
  if (kind === "all") return <span>all keys</span>;
  return (
    <span>
      <span class="muted">{kind === "range" ? "from" : kind} </span>
      <Bytes value={start} />
      {kind === "range" && <span class="muted"> to before </span>}
      {kind === "range" && <Bytes value={end} />}
    </span>
  );
}

export function Badge({ tone, children }: { tone?: Tone; children: ComponentChildren }) {
  return <span class={tone ? `badge tone-${tone}` : "badge"}>{children}</span>;
}

/** A bar that is filled to `share`, from 0 to 1. */
export function Meter({ share, label, tone = "info" }: { share: number; label: string; tone?: Tone }) {
  const percent = Math.min(100, Math.max(0, share * 100 || 0));
  return (
    <span class={`meter tone-${tone}`} role="meter" aria-label={label} aria-valuenow={Math.round(percent)}>
      <span style={{ width: `${percent}%` }} />
    </span>
  );
}

type Labelled = readonly { label: string; value: ComponentChildren; note?: ComponentChildren }[];

function Described({ kind, items }: { kind: string; items: Labelled }) {
  return (
    <dl class={kind}>
      {items.map(({ label, value, note }) => (
        <div key={label}>
          <dt>{label}</dt>
          <dd>{value}</dd>
          {note && <dd class="note">{note}</dd>}
        </div>
      ))}
    </dl>
  );
}

/** A row of large figures. */
export function Stats({ items }: { items: Labelled }) {
  return <Described kind="stats" items={items} />;
}

/** Small labelled values that wrap. */
export function Facts({ items }: { items: Labelled }) {
  return <Described kind="facts" items={items} />;
}
