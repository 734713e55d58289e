// Shows a tree's rows. Only those in view are in the document.
import { useEffect, useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { formatCount } from "../../lib/format";
import { Icon } from "../../ui";
import { type Key, keyText } from "../key";
import type { Row, Tree } from "./tree";

/** As in keys.css. */
const ROW_HEIGHT = 30;
const SPARE_ROWS = 10;
const PAGE_ROWS = 15;
const NAME_BYTES_MAX = 500;

interface Props {
  tree: Tree;
  rows: readonly Row[];
  selected: Key | undefined;
  onOpen: (key: Key) => void;
  onNarrow: (prefix: Key) => void;
}

/** The row to which a key of the keyboard leads, as in the ARIA pattern for trees; -1 or undefined for none. */
function moveTo(pressed: string, rows: readonly Row[], at: number): number | undefined {
  const steps: Record<string, number> = {
    ArrowDown: 1,
    ArrowUp: -1,
    PageDown: PAGE_ROWS,
    PageUp: -PAGE_ROWS,
    End: rows.length,
    Home: -rows.length,
    ArrowRight: rows[at]?.open ? 1 : 0,
  };
  const step = steps[pressed];
  if (step !== undefined) return Math.max(0, Math.min(rows.length - 1, at + step));
  if (pressed !== "ArrowLeft") return undefined;
  return rows.findLastIndex((row, index) => index < at && row.depth < (rows[at]?.depth ?? 0));
}

function RowContent({ row, onNarrow }: { row: Row; onNarrow: Props["onNarrow"] }) {
  if (row.kind === "more") return <span class="muted">Loading…</span>;
  const name = keyText(row.name.slice(0, NAME_BYTES_MAX));
  const narrow = (event: Event) => {
    event.stopPropagation();
    onNarrow(row.key);
  };
  return (
    <>
      <Icon name={row.kind === "key" ? "key" : row.open ? "down" : "right"} />
      {name ? (
        <bdi class="bytes" title={name}>
          {name}
        </bdi>
      ) : (
        <i class="muted">the folder's own key</i>
      )}
      {row.kind === "folder" && (
        <>
          <span
            class="tree-narrow"
            title="Show only this folder (Shift+Enter)"
            aria-hidden="true"
            onClick={narrow}
          >
            <Icon name="search" />
          </span>
          <span class="tree-count"> {row.count === undefined ? "" : formatCount(row.count)}</span>
        </>
      )}
    </>
  );
}

export function KeyTree({ tree, rows, selected, onOpen, onNarrow }: Props) {
  const box = useRef<HTMLDivElement>(null);
  const activeId = useId();
  const [top, setTop] = useState(0);
  const [cursor, setCursor] = useState({ id: "", index: 0 });
  const found = rows.findIndex((row) => row.id === cursor.id && row.kind !== "more");
  const at = found < 0 ? Math.min(cursor.index, rows.length - 1) : found;
  const first = Math.max(0, Math.floor(top / ROW_HEIGHT) - SPARE_ROWS);
  const shown = rows.slice(first, first + Math.ceil(innerHeight / ROW_HEIGHT) + 2 * SPARE_ROWS);
  useEffect(() => shown.forEach((row) => row.kind === "more" && tree.more(row.key)));

  const go = (index: number) => {
    const [row, view] = [rows[index], box.current];
    if (!row || !view) return;
    setCursor({ id: row.id, index });
    const offset = index * ROW_HEIGHT;
    view.scrollTop = Math.max(Math.min(view.scrollTop, offset), offset + ROW_HEIGHT - view.clientHeight);
    setTop(view.scrollTop);
  };
  const selectedAt = rows.findIndex((row) => row.kind === "key" && row.key === selected);
  useLayoutEffect(() => go(selectedAt), [selected, selectedAt >= 0]);

  const activate = (row: Row) => {
    if (row.kind === "folder") tree.toggle(row.key);
    if (row.kind === "key") onOpen(row.key);
  };
  const onKeyDown = (event: KeyboardEvent) => {
    const row = rows[at];
    if (!row || event.altKey || event.ctrlKey || event.metaKey) return;
    const target = moveTo(event.key, rows, at);
    if (row.kind === "folder" && event.key === (row.open ? "ArrowLeft" : "ArrowRight")) tree.toggle(row.key);
    else if (row.kind === "folder" && event.key === "Enter" && event.shiftKey) onNarrow(row.key);
    else if (event.key === "Enter" || event.key === " ") activate(row);
    else if (target !== undefined) go(target);
    else return;
    event.preventDefault();
  };
  return (
    <div
      ref={box}
      class="tree"
      role="tree"
      aria-label="Keys"
      tabIndex={0}
      aria-activedescendant={`${activeId}-${at}`}
      onKeyDown={onKeyDown}
      onScroll={(event) => setTop(event.currentTarget.scrollTop)}
    >
      <div
        role="none"
        style={{ height: `${rows.length * ROW_HEIGHT}px`, paddingTop: `${first * ROW_HEIGHT}px` }}
      >
        {shown.map((row, index) => (
          <div
            key={row.id}
            id={`${activeId}-${first + index}`}
            role="treeitem"
            class={`tree-${row.kind}${first + index === at ? " active" : ""}`}
            style={{ "--depth": row.depth }}
            aria-level={row.depth + 1}
            aria-expanded={row.kind === "folder" ? row.open : undefined}
            aria-selected={first + index === selectedAt}
            onClick={() => (go(first + index), activate(row))}
          >
            <RowContent row={row} onNarrow={onNarrow} />
          </div>
        ))}
      </div>
    </div>
  );
}
