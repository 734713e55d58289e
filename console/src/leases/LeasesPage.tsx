// The leases in pages: who holds each, its keys, and when it expires.
import { useState } from "preact/hooks";
import { formatCount, formatDuration, formatId, parseId, plural } from "../lib/format";
import { href, navigate, useRoute } from "../lib/route";
import { Button, Card, type Column, Empty, Loaded, Meter, Page, Table } from "../ui";
import { type Lease, type Leases, useUsage } from "../usage/api";
import { AbsentMembers, Client, KeyLink, SearchField } from "../usage/parts";
import { RevokeDialog } from "./RevokeDialog";
import "./leases.css";

const PAGE = 50;
const KEYS_SHOWN = 3;

function Keys({ lease: { keys = [], key_count = "0" } }: { lease: Lease }) {
  const shown = keys.slice(0, KEYS_SHOWN);
  const more = Number(key_count) - shown.length;
  if (shown.length === 0) return <span class="muted">none</span>;
  return (
    <span class="lines lease-keys">
      {shown.map((key) => (
        <KeyLink key={key} value={key} />
      ))}
      {more > 0 && <small class="muted">and {formatCount(more)} more</small>}
    </span>
  );
}

function Remaining({ lease }: { lease: Lease }) {
  const [left, granted] = [Number(lease.remaining_seconds ?? 0), Number(lease.granted_seconds ?? 0)];
  return (
    <span class="remaining">
      <span>
        {left < 0 ? "unknown" : formatDuration(left)} <span class="muted">of {formatDuration(granted)}</span>
      </span>

      {left >= 0 && <Meter share={left / granted} label="Time left" />}
    </span>
  );
}

function columns(revoke: (lease: Lease) => void): Column<Lease>[] {
  const button = (lease: Lease) => (
    <Button small label={`Revoke ${formatId(lease.id)}`} onClick={() => revoke(lease)}>
      Revoke
    </Button>
  );
  return [
    { title: "Lease", cell: ({ id }) => <span class="mono">{formatId(id)}</span> },
    { title: "Keys", cell: (lease) => <Keys lease={lease} /> },
    { title: "Holder", cell: ({ holder }) => <Client caller={holder} /> },
    {
      title: "Held for",
      kind: "number",
      optional: true,
      cell: ({ holder, held_seconds = 0 }) => holder && formatDuration(Math.round(held_seconds)),
    },
    { title: "Expires in", cell: (lease) => <Remaining lease={lease} /> },
    { title: "Actions", kind: "actions", cell: button },
  ];
}

/** `earlier` has the starts of the pages that the user came through. */
function Pager({ page, from, earlier }: { page: Leases; from: string; earlier: Map<string, string> }) {
  const next = page.next_id && formatId(page.next_id);
  const previous = earlier.get(from);
  if (!from && !next) return null;
  const forward = () => {
    if (next) earlier.set(next, from);
    navigate(href("leases", { from: next }));
  };
  return (
    <nav class="row lease-pages" aria-label="Pages">
      <span class="muted">
        {formatCount(page.leases?.length)} of {formatCount(page.count)}, by ID
      </span>
      <span class="row">
        <Button disabled={!from} onClick={() => navigate(href("leases", { from: previous }))}>
          {from && previous === undefined ? "First page" : "Previous"}
        </Button>
        <Button disabled={!next} onClick={forward}>
          Next
        </Button>
      </span>
    </nav>
  );
}

function NoLeases({ searched, count }: { searched: boolean; count: number }) {
  if (searched) {
    return (
      <Empty icon="search" title="No lease has this ID">
        It may have expired, or was revoked. Give the whole ID in hexadecimal.
      </Empty>
    );
  }
  return (
    <Empty icon="clock" title={count > 0 ? "No more leases" : "No leases"}>
      Clients take a lease for keys that are to be deleted when they stop renewing it.
    </Empty>
  );
}

export function LeasesPage() {
  const { params } = useRoute();
  const [searched, from] = [params.get("id")?.trim() ?? "", params.get("from") ?? ""];
  const wanted = parseId(searched);
  const page = useUsage(
    "leases",
    searched ? { from_id: wanted, limit: 1 } : { from_id: parseId(from), limit: PAGE },
  );
  const [revoking, setRevoking] = useState<Lease>();
  const [earlier] = useState(new Map<string, string>());
  const listed = ({ leases = [] }: Leases) =>
    leases.filter(({ id }) => !searched || (wanted && formatId(id) === formatId(wanted)));
  return (
    <Page
      title="Leases"
      summary={`${page.data ? `${plural(page.data.count, "lease")}. ` : ""}When a lease expires, its keys are deleted.`}
      actions={<SearchField param="id" label="Find a lease by ID" />}
    >
      <AbsentMembers absent={page.data?.absent} missing="The holders of some leases may be unknown." />
      <Card>
        <Loaded from={page} what="the leases">
          {(data) => (
            <Table
              label="Leases"
              columns={columns(setRevoking)}
              rows={listed(data)}
              rowKey={({ id }) => id}
              empty={<NoLeases searched={searched !== ""} count={Number(data.count ?? 0)} />}
            />
          )}
        </Loaded>
      </Card>
      {page.data && !searched && <Pager page={page.data} from={from} earlier={earlier} />}
      {revoking && (
        <RevokeDialog lease={revoking} onClose={() => setRevoking(undefined)} onRevoked={page.reload} />
      )}
    </Page>
  );
}
