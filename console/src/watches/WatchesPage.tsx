// Who watches which keys, and how far each is behind.
import type { Member } from "../api/types";
import { escapeBytes, fromBase64 } from "../lib/bytes";
import { formatBytes, formatCount, formatDuration, plural } from "../lib/format";
import { useMembers } from "../shell/connection";
import { Badge, Card, type Column, Empty, KeyRange, Loaded, Name, Page, Table } from "../ui";
import { useUsage, type Watch, type Watches } from "../usage/api";
import {
  AbsentMembers,
  Client,
  clientText,
  memberName,
  ScopeSelect,
  SearchField,
  useFilter,
  useScope,
} from "../usage/parts";

function Lag({ watch: { lag_revisions, lag_seconds = 0 } }: { watch: Watch }) {
  // Events that are merely on their way don't count, as in the member's number of lagging watches.
  if (lag_seconds < 1) return <Badge tone="ok">up to date</Badge>;
  return (
    <span class="lines">
      <Badge tone="warning">{formatDuration(Math.round(lag_seconds))} behind</Badge>
      <small class="muted nowrap">{plural(lag_revisions, "revision")}</small>
    </span>
  );
}

function columns(members: readonly Member[]): Column<Watch>[] {
  return [
    { title: "Keys", cell: ({ key, range_end }) => <KeyRange start={key} end={range_end} /> },
    { title: "Client", cell: ({ caller }) => <Client caller={caller} /> },
    {
      title: "Member",
      optional: true,
      cell: ({ member_id }) => <Name value={memberName(members, member_id)} />,
    },
    { title: "Lag", cell: (watch) => <Lag watch={watch} /> },
    {
      title: "Queued",
      kind: "number",
      optional: true,
      cell: (watch) => formatBytes(watch.pending_bytes),
    },
    {
      title: "Open for",
      kind: "number",
      cell: ({ age_seconds = 0 }) => formatDuration(Math.round(age_seconds)),
    },
  ];
}

function summary({ count, lagging, watches = [] }: Watches): string {
  const part = Number(count ?? 0) > watches.length ? ` These are the ${watches.length} that lag most.` : "";
  return `${plural(count, "watch", "watches")}, ${formatCount(lagging)} lagging.${part}`;
}

export function WatchesPage() {
  const [members, scope, matches] = [useMembers(), useScope(), useFilter()];
  const polled = useUsage("watches", { scope });
  const isListed = ({ key, caller }: Watch) => matches(escapeBytes(fromBase64(key)), clientText(caller));
  const actions = (
    <>
      <SearchField param="filter" label="Filter by key or client" />
      <ScopeSelect members={members} />
    </>
  );
  return (
    <Page
      title="Watches"
      summary={polled.data ? summary(polled.data) : "Who watches which keys."}
      actions={actions}
    >
      <AbsentMembers absent={polled.data?.absent} missing="The watches at some members are missing." />
      <Card>
        <Loaded from={polled} what="the watches">
          {({ watches = [] }) => (
            <Table
              label="Watches"
              columns={columns(members)}
              rows={watches.filter(isListed)}
              rowKey={({ member_id, stream_id, watch_id }) => `${member_id} ${stream_id} ${watch_id}`}
              empty={
                watches.length > 0 ? (
                  <Empty icon="search" title="No listed watch matches the filter" />
                ) : (
                  <Empty icon="eye" title="No watches">
                    Clients watch keys to hear of their changes, as <code>etcdctl watch</code> does.
                  </Empty>
                )
              }
            />
          )}
        </Loaded>
      </Card>
      <p class="muted footnote">
        A watch lags while its client reads too slowly, or while it catches up from an old revision. If a
        compaction removes what it still lacks, it is cancelled, and its client has to read the keys again.
      </p>
    </Page>
  );
}
