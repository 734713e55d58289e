// The search by prefix, and the tree of what it finds.
import { useEffect, useRef, useState } from "preact/hooks";
import { isKind } from "../../api/errors";
import { plural } from "../../lib/format";
import { hrefWith, navigate } from "../../lib/route";
import { useStore } from "../../lib/store";
import { Button, Empty, Failed, Loading, Notice, TextField } from "../../ui";
import { folderOf, type Key, keyText, parseKey } from "../key";
import { KeyTree } from "./KeyTree";
import type { Tree } from "./tree";

const TYPING_MILLIS = 150;

interface Props {
  tree: Tree;
  prefix: Key;
  selected: Key | undefined;
  /** The user may read some key with the prefix. */
  readable: boolean;
  /** Undefined if the user may not. */
  onDeleteAll: (() => void) | undefined;
}

const narrow = (prefix: Key) => navigate(hrefWith({ prefix: keyText(prefix) }));
const open = (key: Key) =>
  navigate(hrefWith({ key: keyText(key), revision: undefined, format: undefined, view: undefined }));

function Search({ prefix, onLeave }: { prefix: Key; onLeave: () => void }) {
  const [typed, setTyped] = useState(keyText(prefix));
  const timer = useRef<ReturnType<typeof setTimeout>>(undefined);
  const searched = useRef(prefix);
  useEffect(() => {
    if (prefix !== searched.current) setTyped(keyText(prefix));
    searched.current = prefix;
  }, [prefix]);
  useEffect(() => () => clearTimeout(timer.current), []);
  const type = (text: string) => {
    setTyped(text);
    clearTimeout(timer.current);
    timer.current = setTimeout(() => {
      searched.current = parseKey(text);
      navigate(hrefWith({ prefix: text }), { replace: true });
    }, TYPING_MILLIS);
  };
  const onKeyDown = (event: KeyboardEvent) => {
    if (event.key !== "ArrowDown") return;
    event.preventDefault();
    onLeave();
  };
  return (
    <div class="key-search" role="search" onKeyDown={onKeyDown}>
      <TextField
        label="Prefix"
        hideLabel
        mono
        type="search"
        placeholder="Search by prefix"
        value={typed}
        onChange={type}
      />
      <Button
        label="Up one folder"
        title="Up one folder"
        disabled={prefix === ""}
        onClick={() => narrow(folderOf(prefix.slice(0, -1)))}
      >
        ↑
      </Button>
    </div>
  );
}

function Found({ tree, prefix, selected, readable, onNarrow }: Props & { onNarrow: (prefix: Key) => void }) {
  const { rows, error } = useStore(tree.view);
  if (!readable)
    return (
      <Empty
        icon="lock"
        title="You may not read keys with this prefix"
        actions={<Button onClick={() => narrow("")}>Show your keys</Button>}
      />
    );
  if (rows.length === 0) {
    return prefix ? (
      <Empty icon="search" title="No key has this prefix">
        The search is for the start of a key, and tells upper from lower case. “Find by name” looks for any
        part.
      </Empty>
    ) : (
      <Empty title="There are no keys yet">Keys appear here as soon as they are written.</Empty>
    );
  }
  if (rows[0]?.kind === "more")
    return error ? (
      <Failed what="the keys" error={error} retry={() => tree.refresh()} />
    ) : (
      <Loading what="the keys" />
    );
  // The shell reports these two.
  const reported = isKind(error, "unreachable") || isKind(error, "unauthenticated");
  return (
    <>
      {error && !reported && (
        <Notice tone="warning" title="Could not load more keys.">
          {error.message}
        </Notice>
      )}
      <KeyTree key={prefix} tree={tree} rows={rows} selected={selected} onOpen={open} onNarrow={onNarrow} />
    </>
  );
}

export function Browser(props: Props) {
  const { tree, prefix, onDeleteAll } = props;
  const { rows, total } = useStore(tree.view);
  const card = useRef<HTMLElement>(null);
  const focusTree = () => card.current?.querySelector<HTMLElement>("[role=tree]")?.focus();
  // A new prefix replaces the tree. The focus returns to the new one.
  const refocus = useRef(false);
  const narrowTo = (folder: Key) => {
    refocus.current = true;
    narrow(folder);
  };
  useEffect(() => {
    if (!refocus.current || !total || rows[0]?.kind === "more") return;
    refocus.current = false;
    focusTree();
  }, [rows]);
  return (
    <section ref={card} class="card key-browser" aria-label="Tree">
      <Search prefix={prefix} onLeave={focusTree} />
      <Found {...props} onNarrow={narrowTo} />
      <footer class="row">
        <span class="muted" role="status">
          {total !== undefined && plural(total, "key")}
        </span>
        {onDeleteAll && Boolean(total) && (
          <Button small kind="quiet" onClick={onDeleteAll}>
            Delete all
          </Button>
        )}
        <Button small kind="quiet" onClick={() => tree.refresh()}>
          Refresh
        </Button>
      </footer>
    </section>
  );
}
