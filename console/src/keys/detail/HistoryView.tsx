// A key's revisions, and what each of them changed.
import { useState } from "preact/hooks";
import { formatBytes } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { hrefWith, navigate, useRoute } from "../../lib/route";
import { Badge, Button, Empty, Loaded, Notice, SelectField } from "../../ui";
import { SwapDialog } from "../edit/SwapDialog";
import type { Key } from "../key";
import { ChangeBadge } from "../live/Changes";
import { useRefreshed } from "../live/refresh";
import { type History, readHistory, type Stored } from "../reads";
import { DiffView } from "../value/DiffView";
import { ValueView } from "../value/ValueView";

const PAGE_REVISIONS = 8;
const NEEDS = "the permission to read the key";

const VIEWS = [
  { value: "change", label: "Against the one before" },
  { value: "since", label: "Against the current one" },
  { value: "value", label: "Whole value" },
] as const;

interface Props {
  of: Key;
  current: Stored | null;
  changes: number;
  writable: boolean;
  onWritten: () => void;
}

/** A revision and the one before it, as far as they are kept. */
async function readStep(key: Key, revision: bigint, signal: AbortSignal) {
  const {
    revisions: [step, second],
    more,
    compacted,
  } = await readHistory(key, revision + 1n, 2, signal);
  if (step?.revision !== revision) return { compacted };
  // A response with a large value ends early.
  const previous = second ?? (more ? (await readHistory(key, revision, 1, signal)).revisions[0] : undefined);
  return { compacted, step, previous: previous?.stored ?? undefined };
}

function Revision({ of, current, writable, onWritten, revision }: Props & { revision: bigint }) {
  const loaded = usePoll((signal) => readStep(of, revision, signal), [of, revision]);
  const [view, setView] = useState<(typeof VIEWS)[number]["value"]>("change");
  const [restoring, setRestoring] = useState<Stored>();
  const done = () => {
    onWritten();
    navigate(hrefWith({ revision: undefined }), { replace: true });
  };
  const show = ({ step, previous, compacted }: Awaited<ReturnType<typeof readStep>>) => {
    if (!step) {
      const why = revision <= compacted ? "has been compacted, so it is gone" : "did not change this key";
      return (
        <Notice>
          Revision {revision} {why}.
        </Notice>
      );
    }
    // A deletion offers the value that it deleted.
    const stored = step.stored ?? previous;
    if (!stored) return <Notice>Revision {revision} deleted the key. Its value has been compacted.</Notice>;
    const alone = !previous && stored.version > 1;
    const diff = {
      change: !alone && { label: "What it changed", before: previous?.value, after: step.stored?.value },
      since: {
        label: `From revision ${stored.revision} to now`,
        before: stored.value,
        after: current?.value,
      },
      value: undefined,
    }[view];
    return (
      <>
        <div class="row revision-tools">
          <h3>Revision {revision}</h3>
          <SelectField label="Show" hideLabel value={view} options={VIEWS} onChange={setView} />
          {writable && stored.revision !== current?.revision && (
            <Button onClick={() => setRestoring(stored)}>
              {step.stored ? "Restore this value" : "Restore the deleted value"}
            </Button>
          )}
        </div>
        {view === "change" && alone && (
          <p class="muted">The revision before it has been compacted, so this is its whole value.</p>
        )}
        {diff && <DiffView key={revision} {...diff} />}
        {!diff && <ValueView of={of} value={stored.value} />}
      </>
    );
  };
  return (
    <>
      <Loaded from={loaded} what="the revision" needs={NEEDS}>
        {show}
      </Loaded>
      {restoring && (
        <SwapDialog
          verb="Restore"
          done="Restored"
          of={of}
          base={current}
          value={restoring.value}
          onDone={done}
          onClose={() => setRestoring(undefined)}
        >
          <p>This writes the value of revision {restoring.revision} as a new revision.</p>
        </SwapDialog>
      )}
    </>
  );
}

function Revisions(props: { history: History; selected: bigint; current: Stored | null }) {
  const { history, selected, current } = props;
  return (
    <ol class="revisions" aria-label="Revisions">
      {history.revisions.map(({ revision, stored }) => (
        <li key={revision}>
          <a href={hrefWith({ revision })} aria-current={revision === selected ? "true" : undefined}>
            <span>Revision {revision}</span>{" "}
            <ChangeBadge kind={!stored ? "deleted" : stored.version === 1 ? "created" : "changed"} />{" "}
            {revision === current?.revision && <Badge>current</Badge>}{" "}
            <span class="muted">{stored && formatBytes(stored.value.length)}</span>
          </a>
        </li>
      ))}
    </ol>
  );
}

export function HistoryView(props: Props) {
  const { of, current, changes } = props;
  /** The revision below which each page after the first begins. */
  const [pages, setPages] = useState<bigint[]>([]);
  const before = pages.at(-1) ?? 0n;
  const load = (signal: AbortSignal) => readHistory(of, before, PAGE_REVISIONS, signal);
  const history = useRefreshed(load, [of, before], before === 0n ? changes : 0);
  const named = BigInt(/^\d{1,19}$/.exec(useRoute().params.get("revision") ?? "")?.[0] ?? 0);
  const show = (data: History) => {
    const [newest, oldest] = [data.revisions[0], data.revisions.at(-1)];
    const compacted =
      data.compacted > 0 &&
      `What was replaced or deleted before revision ${data.compacted} has been compacted.`;
    if (!newest && before === 0n)
      return (
        <Empty icon="clock" title="This key has no history">
          {compacted || "It has never existed."}
        </Empty>
      );
    const selected = named || (newest?.revision ?? 0n);
    return (
      <>
        <Revisions history={data} selected={selected} current={current} />
        {(data.more || before > 0) && (
          <div class="row">
            <Button small disabled={before === 0n} onClick={() => setPages(pages.slice(0, -1))}>
              Newer
            </Button>
            <Button small disabled={!data.more} onClick={() => setPages([...pages, oldest?.revision ?? 0n])}>
              Older
            </Button>
          </div>
        )}
        {!data.more && compacted && <p class="muted">{compacted}</p>}
        {selected > 0 && <Revision {...props} revision={selected} />}
      </>
    );
  };
  return (
    <Loaded from={history} what="the history" needs={NEEDS}>
      {show}
    </Loaded>
  );
}
