// Locks and elections: who holds or leads, who waits, and since when.
import { escapeBytes, fromBase64 } from "../lib/bytes";
import { formatCount, formatDuration, formatId } from "../lib/format";
import { href } from "../lib/route";
import { Badge, Bytes, Card, type Column, Empty, Loaded, Page, Table } from "../ui";
import { type Contender, type Lock, type Locks, useUsage } from "../usage/api";
import { AbsentMembers, Client, clientText, SearchField, useFilter } from "../usage/parts";
import "./locks.css";

/** One client in the queue of a lock. The first holds it. */
interface Place extends Contender {
  lock: Lock;
  position: number;
}

function LockName({ lock }: { lock: Lock }) {
  const waiting = Number(lock.queue_length ?? 1) - 1;
  const listed = (lock.queue?.length ?? 1) - 1;
  return (
    <span class="lines">
      <a href={href("keys", { prefix: `${escapeBytes(fromBase64(lock.name))}/` })}>
        <Bytes value={lock.name} />
      </a>
      {waiting > 0 && (
        <small class="muted">
          {formatCount(waiting)} waiting{waiting > listed && `, of which the first ${listed} are listed`}
        </small>
      )}
    </span>
  );
}

function columns(elections: boolean): Column<Place>[] {
  const state = ({ position }: Place) =>
    position === 0 ? (
      <Badge tone="ok">{elections ? "leads" : "holds"}</Badge>
    ) : (
      <Badge>waits, no. {position}</Badge>
    );
  const lease = ({ lease }: Place) => (
    <a class="mono" href={href("leases", { id: formatId(lease) })}>
      {formatId(lease)}
    </a>
  );
  const joined = ({ seconds = 0, at_least }: Place) =>
    `${at_least ? "over " : ""}${formatDuration(Math.floor(seconds))} ago`;
  return [
    {
      title: elections ? "Election" : "Lock",
      cell: (place) => (place.position === 0 ? <LockName lock={place.lock} /> : null),
    },
    { title: "State", cell: state },
    ...(elections
      ? [
          {
            title: "Value",
            cell: ({ value }: Place) => (
              <span class="proposal">
                <Bytes value={value} />
              </span>
            ),
          },
        ]
      : []),
    { title: "Client", cell: ({ caller }) => <Client caller={caller} /> },
    { title: "Lease", cell: lease },
    { title: "Joined the queue", kind: "number", cell: joined },
  ];
}

function Queues({ locks, elections }: { locks: readonly Lock[]; elections: boolean }) {
  const title = elections ? "Elections" : "Locks";
  const places = locks
    .filter(({ is_election = false }) => is_election === elections)
    .flatMap((lock) => (lock.queue ?? []).map((contender, position) => ({ ...contender, lock, position })));
  if (places.length === 0) return null;
  return (
    <div class="queues">
      <Card title={title}>
        <Table label={title} columns={columns(elections)} rows={places} rowKey={({ key }) => key} />
      </Card>
    </div>
  );
}

function Lists({ data: { locks = [], count } }: { data: Locks }) {
  const matches = useFilter();
  const listed = locks.filter(({ name, queue = [] }) =>
    matches(escapeBytes(fromBase64(name)), ...queue.map(({ caller }) => clientText(caller))),
  );
  return (
    <>
      {Number(count ?? 0) > locks.length && (
        <p class="muted">
          Of {formatCount(count)}, these are the {locks.length} with the most waiters.
        </p>
      )}
      <Queues locks={listed} elections={false} />
      <Queues locks={listed} elections />
      {listed.length === 0 && (
        <Card>
          {locks.length > 0 ? (
            <Empty icon="search" title="No listed lock or election matches the filter" />
          ) : (
            <Empty icon="lock" title="No locks or elections">
              Those of <code>etcdctl lock</code>, <code>etcdctl elect</code> and the clients' concurrency
              packages are listed here. Kubernetes keeps its own in Lease objects, which are ordinary keys.
            </Empty>
          )}
        </Card>
      )}
    </>
  );
}

export function LocksPage() {
  const locks = useUsage("locks");
  return (
    <Page
      title="Locks and elections"
      summary="Who holds and who waits. Revoking a client's lease takes it out of the queue."
      actions={<SearchField param="filter" label="Filter by name or client" />}
    >
      <AbsentMembers absent={locks.data?.absent} missing="Some clients may be unknown." />
      <Loaded from={locks} what="the locks and elections">
        {(data) => <Lists data={data} />}
      </Loaded>
    </Page>
  );
}
