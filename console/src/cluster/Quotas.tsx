// What each prefix with a quota uses of it.
import { formatBytes, formatCount } from "../lib/format";
import { Bytes, Card, type Column, Table } from "../ui";
import type { Overview, PrefixQuota } from "./overview";
import { QuotaUse, shareOf } from "./QuotaUse";

const COLUMNS: Column<PrefixQuota>[] = [
  {
    title: "Prefix",
    cell: ({ prefix }) => (prefix ? <Bytes value={prefix} /> : <span class="muted">all keys</span>),
  },
  {
    title: "Size with history",
    cell: (quota) => <QuotaUse used={quota.used_bytes} limit={quota.max_bytes} format={formatBytes} />,
  },
  {
    title: "Keys",
    cell: (quota) => <QuotaUse used={quota.used_keys} limit={quota.max_keys} format={formatCount} />,
  },
];

function fullness(quota: PrefixQuota): number {
  return Math.max(shareOf(quota.used_bytes, quota.max_bytes), shareOf(quota.used_keys, quota.max_keys));
}

/** A cluster may have 1,000 quotas. */
const ROWS_MAX = 20;

export function Quotas({ overview: { quotas = [] } }: { overview: Overview }) {
  if (quotas.length === 0) return null;
  const rows = [...quotas].sort((a, b) => fullness(b) - fullness(a)).slice(0, ROWS_MAX);
  const summary = rows.length < quotas.length && (
    <>
      The {ROWS_MAX} fullest of {formatCount(quotas.length)}. <code>kontiki ctl quota list</code> shows all.
    </>
  );
  return (
    <Card title="Quotas by prefix" summary={summary}>
      <Table label="Quotas" columns={COLUMNS} rows={rows} rowKey={(quota) => quota.prefix ?? ""} />
    </Card>
  );
}
