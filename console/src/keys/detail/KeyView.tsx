// The open key: its value, its history, and what can be done to it.
import { useRef, useState } from "preact/hooks";
import { useSession } from "../../api/session";
import { formatBytes, formatId } from "../../lib/format";
import { href, hrefWith, navigate, useRoute } from "../../lib/route";
import { Button, Empty, Facts, Loaded, Tabs } from "../../ui";
import { useDraft } from "../edit/drafts";
import { editableOf } from "../edit/editable";
import { Editor } from "../edit/Editor";
import { SwapDialog } from "../edit/SwapDialog";
import { type Key, keyText } from "../key";
import { useRefreshed } from "../live/refresh";
import { readKey, type Stored } from "../reads";
import { covers, keySpan, type Rights } from "../spans";
import { ValueView } from "../value/ValueView";
import { HistoryView } from "./HistoryView";

const CRUMBS_MAX = 32;

interface Props {
  of: Key;
  rights: Rights;
  /** Grows when the key may have changed. */
  changes: number;
  onWritten: (key: Key) => void;
}

/** The key, in which each folder is a link to its keys. */
function Path({ of }: { of: Key }) {
  const folders = of
    .split("/")
    .slice(0, -1)
    .slice(0, CRUMBS_MAX)
    .map((name) => `${name}/`);
  return (
    <h2 class="bytes" dir="ltr">
      {folders.map((name, index) => (
        <a key={index} href={hrefWith({ prefix: keyText(folders.slice(0, index + 1).join("")) })}>
          <bdi>{keyText(name)}</bdi>
        </a>
      ))}
      <bdi>{keyText(of.slice(folders.join("").length))}</bdi>
    </h2>
  );
}

function Value({ of, stored }: { of: Key; stored: Stored | null }) {
  const { isRoot } = useSession();
  if (!stored) {
    return (
      <Empty icon="search" title="This key does not exist">
        If it was deleted, <a href={hrefWith({ view: "history" })}>its history</a> can bring it back.
      </Empty>
    );
  }
  const lease = stored.lease && formatId(stored.lease);
  const facts = [
    { label: "Size", value: formatBytes(stored.value.length) },
    { label: "Revision", value: stored.revision },
    { label: "First revision", value: stored.created },
    { label: "Version", value: stored.version },
    {
      label: "Lease",
      value: lease && isRoot ? <a href={href("leases", { id: lease })}>{lease}</a> : (lease ?? "none"),
    },
  ];
  return (
    <>
      <Facts items={facts} />
      <ValueView of={of} value={stored.value} />
    </>
  );
}

/** Reads the key again after each change. The result stays the same object for as long as its revision does. */
function useStored(key: Key, changes: number) {
  const last = useRef<Stored | null>(null);
  const load = async (signal: AbortSignal) => {
    const read = await readKey(key, {}, signal);
    return (last.current = read?.revision === last.current?.revision ? last.current : read);
  };
  return useRefreshed(load, [key], changes);
}

function DeleteDialog(props: { of: Key; base: Stored; onDone: () => void; onClose: () => void }) {
  return <SwapDialog verb="Delete" done="Deleted" value={undefined} {...props} />;
}

function Head({ of }: { of: Key }) {
  const closed = hrefWith({ key: undefined, view: undefined, revision: undefined, format: undefined });
  return (
    <header>
      <Path of={of} />
      <Button small kind="quiet" icon="close" label="Close the key" onClick={() => navigate(closed)} />
    </header>
  );
}

export function KeyView({ of, rights, onWritten, ...props }: Props) {
  // The user's own writes count, too, as the watch may be down.
  const [writes, setWrites] = useState(0);
  const changes = props.changes + writes;
  const history = useRoute().params.get("view") === "history";
  const stored = useStored(of, changes);
  const [draft, setDraft] = useDraft(of);
  const [deleting, setDeleting] = useState<Stored>();
  const card = useRef<HTMLElement>(null);
  const current = stored.data;
  const writable = covers(rights.write, keySpan(of));
  const editable = writable && !draft && current;
  const valueTab = hrefWith({ view: undefined, revision: undefined });
  const written = () => {
    setWrites(writes + 1);
    onWritten(of);
  };
  const edit = (base: Stored) => {
    setDraft({ base, value: editableOf(base.value), name: "", ttl: "", touched: false });
    navigate(valueTab);
  };
  const endEdit = () => {
    setDraft(undefined);
    setTimeout(() => card.current?.focus());
  };
  const tabs = [
    { label: draft ? "Value (editing)" : "Value", href: valueTab, current: !history },
    { label: "History", href: hrefWith({ view: "history" }), current: history },
  ];
  return (
    <section ref={card} class="card key-view" aria-label="Open key" tabIndex={-1}>
      <Head of={of} />
      <div class="key-actions">
        <Tabs label="Views of the key" tabs={tabs} />
        {editable && (
          <Button small onClick={() => edit(editable)}>
            Edit
          </Button>
        )}
        {editable && (
          <Button small onClick={() => setDeleting(editable)}>
            Delete
          </Button>
        )}
      </div>
      {draft && !history ? (
        <Editor
          of={of}
          draft={draft}
          rights={rights}
          outdated={current !== undefined && current?.revision !== draft.base?.revision}
          onChange={setDraft}
          onDone={() => (written(), endEdit())}
          onCancel={endEdit}
        />
      ) : (
        <Loaded from={stored} what="this key" needs="the permission to read it">
          {(data) =>
            history ? (
              <HistoryView of={of} current={data} changes={changes} writable={writable} onWritten={written} />
            ) : (
              <Value of={of} stored={data} />
            )
          }
        </Loaded>
      )}
      {deleting && (
        <DeleteDialog of={of} base={deleting} onDone={written} onClose={() => setDeleting(undefined)} />
      )}
    </section>
  );
}
