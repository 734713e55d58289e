// The Keys page. Its address has `prefix`, `key`, `view` ("history" or "new"), `revision` and `format`.
import { useEffect, useMemo, useState } from "preact/hooks";
import { useSession } from "../api/session";
import { hrefWith, navigate, useRoute } from "../lib/route";
import { useStore } from "../lib/store";
import { Button, Card, KeyRange, Notice, NotPermitted, Page } from "../ui";
import { KeyView } from "./detail/KeyView";
import { DeletePrefixDialog } from "./edit/DeletePrefixDialog";
import { NewKey } from "./edit/NewKey";
import { folderOf, type Key, parseKey } from "./key";
import "./keys.css";
import { Changes } from "./live/Changes";
import { useLive } from "./live/live";
import { readRanges } from "./reads";
import { covers, intersect, keySpan, prefixSpan, rangeOf, type Rights, rightsOf, type Span } from "./spans";
import { type Staleness, useStaleness } from "./staleness";
import { ExportDialog } from "./transfer/ExportDialog";
import { ImportDialog } from "./transfer/ImportDialog";
import { Browser } from "./tree/Browser";
import { FindDialog } from "./tree/FindDialog";
import { Tree } from "./tree/tree";

const SPANS_SHOWN = 3;

function useTree(prefix: Key, rights: Rights, key: Key | undefined): Tree {
  const tree = useMemo(() => new Tree(prefix, rights.read, readRanges), [prefix, rights]);
  useEffect(() => {
    void tree.work();
    return () => tree.stop();
  }, [tree]);
  useEffect(() => void (key !== undefined && tree.reveal(key)), [tree, key]);
  return tree;
}

function Readable({ spans }: { spans: readonly Span[] }) {
  return (
    <>
      You may read:{" "}
      {spans
        .slice(0, SPANS_SHOWN)
        .map(rangeOf)
        .map(({ key, range_end }, index) => (
          <span key={key}>
            {index > 0 && ", "}
            <KeyRange start={key} end={range_end} />
          </span>
        ))}
      {spans.length > SPANS_SHOWN && `, and ${spans.length - SPANS_SHOWN} more`}
    </>
  );
}

function Stale({ why }: { why: Staleness }) {
  if (!why) return null;
  return why === "learner" ? (
    <Notice title="This member is a learner.">
      Its keys may be out of date, and it can neither change nor watch them. Use the console of a voting
      member for that.
    </Notice>
  ) : (
    <Notice tone="warning" title="This member does not reach a quorum.">
      You see its own copy of the keys, which may be out of date. Changes can't be made until there is a
      quorum again.
    </Notice>
  );
}

/** Where a new key probably belongs: beside the open one, under the prefix, or where the user may write. */
function newKeyStart(prefix: Key, key: Key | undefined, { write }: Rights): Key {
  const start = key === undefined ? prefix : folderOf(key);
  return covers(write, prefixSpan(start))
    ? start
    : ((intersect(write, prefixSpan(start))[0] ?? write[0])?.start ?? "");
}

type DialogName = "find" | "export" | "import" | "delete";

interface ActionsProps {
  hasKeys: boolean;
  mayWrite: boolean;
  open: (dialog: DialogName) => void;
}

function Actions({ hasKeys, mayWrite, open }: ActionsProps) {
  const create = () => navigate(hrefWith({ view: "new", revision: undefined }));
  return (
    <>
      <Button icon="search" onClick={() => open("find")}>
        Find by name
      </Button>
      <Button disabled={!hasKeys} onClick={() => open("export")}>
        Export
      </Button>
      {mayWrite && <Button onClick={() => open("import")}>Import</Button>}
      {mayWrite && (
        <Button kind="primary" icon="plus" onClick={create}>
          New key
        </Button>
      )}
    </>
  );
}

function Keys({ rights }: { rights: Rights }) {
  const { params } = useRoute();
  const prefix = parseKey(params.get("prefix") ?? "");
  const key = parseKey(params.get("key") ?? "") || undefined;
  const readableKey = key !== undefined && covers(rights.read, keySpan(key)) ? key : undefined;
  const scope = intersect(rights.read, prefixSpan(prefix));
  const tree = useTree(prefix, rights, readableKey);
  const { total = 0 } = useStore(tree.view);
  const live = useLive(tree, scope, readableKey);
  const stale = useStaleness(rights.read[0]?.start);
  const [dialog, setDialog] = useState<DialogName>();

  const mayWrite = rights.write.length > 0;
  const creating = mayWrite && params.get("view") === "new";
  const shared = { prefix, onClose: () => setDialog(undefined) };
  const refresh = () => tree.refresh();
  const touch = (written: Key) => tree.touch([written]);
  const onDeleteAll =
    prefix && covers(rights.write, prefixSpan(prefix)) ? () => setDialog("delete") : undefined;
  return (
    <Page
      title="Keys"
      summary={!covers(rights.read, prefixSpan("")) && <Readable spans={rights.read} />}
      actions={<Actions hasKeys={total > 0} mayWrite={mayWrite} open={setDialog} />}
    >
      <Stale why={stale} />
      <div class={creating || readableKey !== undefined ? "keys has-detail" : "keys"}>
        <Browser
          tree={tree}
          prefix={prefix}
          selected={key}
          readable={scope.length > 0}
          onDeleteAll={onDeleteAll}
        />
        <div class="stack">
          {creating && <NewKey start={newKeyStart(prefix, key, rights)} rights={rights} onWritten={touch} />}
          {!creating && readableKey !== undefined && (
            <KeyView key={key} of={readableKey} rights={rights} changes={live.keyChanges} onWritten={touch} />
          )}
          {!creating && key !== readableKey && (
            <Card>
              <NotPermitted what="this key" needs="the permission to read it" />
            </Card>
          )}
          {scope.length > 0 && stale !== "learner" && <Changes live={live} prefix={prefix} />}
        </div>
      </div>
      {dialog === "find" && <FindDialog {...shared} hasKeys={total > 0} readable={rights.read} />}
      {dialog === "export" && <ExportDialog {...shared} scope={scope} total={total} stale={stale !== null} />}
      {dialog === "import" && <ImportDialog {...shared} rights={rights} onWritten={refresh} />}
      {dialog === "delete" && <DeletePrefixDialog key={prefix} {...shared} onDone={refresh} />}
    </Page>
  );
}

export function KeysPage() {
  const session = useSession();
  const rights = useMemo(() => rightsOf(session), [session]);
  if (rights.read.length > 0) return <Keys rights={rights} />;
  return (
    <Page title="Keys">
      <Card>
        <NotPermitted what="any keys" needs="a role with a permission to read" />
      </Card>
    </Page>
  );
}
