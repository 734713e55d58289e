// What fills the store, who sends the load, and why requests are slow.
import { formatBytes, formatNumber, plural } from "../lib/format";
import { useMembers } from "../shell/connection";
import { Loaded, Page, Stats } from "../ui";
import { type Load, type PrefixSize, requests, useUsage } from "./api";
import { Callers } from "./Callers";
import { formatByteRate } from "./measures";
import { AbsentMembers, ScopeSelect, useScope } from "./parts";
import { Prefixes } from "./Prefixes";
import { SlowRequests } from "./SlowRequests";
import "./usage.css";

function Totals({ size, load: { total = {} } }: { size: PrefixSize | undefined; load: Load }) {
  const items = [
    {
      label: "Live data",
      value: size ? formatBytes(size.bytes) : "–",
      note: size && plural(size.keys, "key"),
    },
    {
      label: "History",
      value: size ? formatBytes(size.history_bytes) : "–",
      note: size && plural(size.history_revisions, "old revision"),
    },
    {
      label: "Requests",
      value: `${formatNumber(requests(total))}/s`,
      note: `${formatNumber(total.writes)} writes/s, ${formatNumber(total.errors)} errors/s`,
    },
    {
      label: "Sent to clients",
      value: formatByteRate(total.sent_bytes),
      note: `${formatByteRate(total.received_bytes)} received`,
    },
  ];
  return <Stats items={items} />;
}

export function UsagePage() {
  const [members, scope] = [useMembers(), useScope()];
  const [sizes, load] = [useUsage("sizes"), useUsage("load", { scope })];
  return (
    <Page
      title="Usage"
      summary="What fills the store, who sends the load, and why requests are slow."
      actions={<ScopeSelect members={members} />}
    >
      <Loaded from={load} what="the usage">
        {(load) => (
          <>
            <AbsentMembers absent={load.absent} missing="The load of some members' clients is not counted." />
            <Totals size={sizes.data && (sizes.data.prefixes?.[0] ?? {})} load={load} />
            <Prefixes sizes={sizes} load={load} />
            <Callers load={load} />
            <SlowRequests load={load} members={members} />
          </>
        )}
      </Loaded>
    </Page>
  );
}
