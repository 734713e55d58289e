// The users and clients that send the most requests.
import { useState } from "preact/hooks";
import { formatNumber } from "../lib/format";
import { hrefWith, useRoute } from "../lib/route";
import { Button, Card, type Column, Empty, Meter, Name, Table, Tabs } from "../ui";
import { type CallerLoad, type Load, type Rates, requests, traffic } from "./api";
import { formatByteRate } from "./measures";
import { Client } from "./parts";

const SHOWN = 8;

/** The first items of a list, and a button for all. */
export function useFirst<T>(items: readonly T[], count: number) {
  const [all, setAll] = useState(false);
  const toggle = items.length > count && (
    <Button small onClick={() => setAll(!all)}>
      {all ? "Show fewer" : `Show all ${items.length}`}
    </Button>
  );
  return { shown: all ? items : items.slice(0, count), toggle };
}

function figure(title: string, text: (rates: Rates) => string, optional = false): Column<CallerLoad> {
  return { title, kind: "number", optional, cell: ({ rates = {} }) => text(rates) };
}

function CallerCard({
  kind,
  loads = [],
  total,
}: {
  kind: "User" | "Client";
  loads?: CallerLoad[];
  total?: Rates;
}) {
  const byTraffic = useRoute().params.get("rank") === "traffic";
  const measure = byTraffic ? traffic : requests;
  const rank = ({ caller, rates }: CallerLoad) => (caller ? measure(rates) : -1);
  const { shown, toggle } = useFirst(
    loads.toSorted((a, b) => rank(b) - rank(a)),
    SHOWN,
  );
  const tabs = [
    { label: "By requests", href: hrefWith({ rank: undefined }), current: !byTraffic },
    { label: "By traffic", href: hrefWith({ rank: "traffic" }), current: byTraffic },
  ];
  const name = ({ caller }: CallerLoad) => {
    if (!caller) return <span class="muted">All others</span>;
    if (kind === "Client") return <Client caller={caller} />;
    return caller.user ? <Name value={caller.user} /> : <span class="muted">No user</span>;
  };
  const columns: Column<CallerLoad>[] = [
    { title: kind, cell: name },
    {
      title: "Share",
      optional: true,
      cell: ({ rates }) => <Meter share={measure(rates) / measure(total)} label="Share" />,
    },
    figure("Requests/s", (rates) => formatNumber(requests(rates))),
    figure("Reads/s", (rates) => formatNumber(rates.reads), true),
    figure("Writes/s", (rates) => formatNumber(rates.writes), true),
    figure("Errors/s", (rates) => formatNumber(rates.errors), true),
    figure("Received", (rates) => formatByteRate(rates.received_bytes)),
    figure("Sent", (rates) => formatByteRate(rates.sent_bytes)),
  ];
  return (
    <div class="callers">
      <Card
        title={`Top ${kind.toLowerCase()}s`}
        actions={
          <>
            {toggle}
            <Tabs label={`Order of ${kind.toLowerCase()}s`} tabs={tabs} />
          </>
        }
      >
        <Table
          label={`${kind}s`}
          columns={columns}
          rows={shown}
          rowKey={({ caller }) => JSON.stringify(caller ?? null)}
          empty={<Empty title="No requests in the last seconds" />}
        />
      </Card>
    </div>
  );
}

export function Callers({ load }: { load: Load }) {
  const { total } = load;
  return (
    <>
      {load.users?.some(({ caller }) => caller?.user) && (
        <CallerCard kind="User" loads={load.users} total={total} />
      )}
      <CallerCard kind="Client" loads={load.clients} total={total} />
    </>
  );
}
