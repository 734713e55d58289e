// An amount beside its quota, with a meter.
import type { Int64 } from "../api/types";
import { formatPercent } from "../lib/format";
import { Meter } from "../ui";
import "./columns.css";

/** From this share of a quota on, the member reports a problem. */
const NEARLY_FULL = 0.8;

/** The used share of a limit. A limit of 0 is always reached. */
export function shareOf(used: Int64 | undefined, limit: Int64 | undefined): number {
  if (limit === undefined) return 0;
  return Number(limit) === 0 ? 1 : Number(used ?? 0) / Number(limit);
}

interface Props {
  used: Int64 | undefined;
  limit: Int64 | undefined;
  format: (amount: Int64 | undefined) => string;
  title?: string;
}

export function QuotaUse({ used, limit, format, title }: Props) {
  if (limit === undefined) return <span class="nowrap">{format(used)}, no quota</span>;
  const share = shareOf(used, limit);
  const tone = share >= 1 ? "danger" : share >= NEARLY_FULL ? "warning" : "info";
  return (
    <div class="quota" title={title}>
      <span class="nowrap">
        {format(used)} <span class="muted">of {format(limit)}</span>
      </span>
      <Meter share={share} tone={tone} label={`${formatPercent(share)} of the quota`} />
    </div>
  );
}
