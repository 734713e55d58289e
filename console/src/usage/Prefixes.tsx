// Sizes or load by prefix: a treemap and a table, from which one goes down to longer prefixes.
import { useEffect, useRef } from "preact/hooks";
import { escapeBytes, toBase64, unescapeBytes } from "../lib/bytes";
import { formatDuration, formatPercent } from "../lib/format";
import type { Polled } from "../lib/poll";
import { href, hrefWith, useRoute } from "../lib/route";
import { Bytes, Card, type Column, Empty, Icon, Loaded, Table, Tabs } from "../ui";
import { type Load, type Prefixed, type Sizes, useUsage } from "./api";
import { LOAD_MEASURES, type Measure, SIZE, SIZE_MEASURES } from "./measures";
import { ancestors, buildTree, type Node, nodeKey, sharedPrefix, shortName, withRest } from "./tree";
import { colour, REST, Treemap } from "./Treemap";

/** Sizes of a longer prefix are counted anew, in more detail; the load has no more. */
function link<T>(node: Node<T>, counted: boolean): string | undefined {
  if (!node.entry) return undefined;
  const text = escapeBytes(node.prefix);
  if (node.isKey) return href("keys", { key: text });
  return counted || node.children.length > 0 ? hrefWith({ prefix: text }) : href("keys", { prefix: text });
}

function columns<T>(root: Node<T>, measure: Measure<T>, counted: boolean): Column<Node<T>>[] {
  const name = (node: Node<T>) => (
    <span class="prefix">
      <span class="colour-mark" style={{ "--colour": colour(node, root) }} />
      {node.entry ? (
        <a class="bytes" href={link(node, counted)} title={escapeBytes(node.prefix)}>
          <bdi>{shortName(node, root)}</bdi>
        </a>
      ) : (
        <span class="muted">{REST}</span>
      )}
    </span>
  );
  const browse = ({ entry, isKey, prefix }: Node<T>) => {
    const text = escapeBytes(prefix);
    const target = href("keys", isKey ? { key: text } : { prefix: text });
    return (
      entry && (
        <a href={target} aria-label={`Browse ${text}`} title="Show on the Keys page">
          <Icon name="key" />
        </a>
      )
    );
  };
  const detail = ({ title, text }: Measure<T>["details"][number]): Column<Node<T>> => ({
    title,
    kind: "number",
    optional: true,
    cell: ({ entry }) => entry && text(entry),
  });
  return [
    { title: "Prefix", cell: name },
    { title: measure.label, kind: "number", cell: ({ value }) => measure.format(value) },
    { title: "Share", kind: "number", cell: ({ value }) => formatPercent(value / root.value) },
    ...measure.details.map(detail),
    { title: "Browse", kind: "actions", cell: browse },
  ];
}

interface BreakdownProps<T> {
  entries: readonly T[] | undefined;
  prefix: Uint8Array;
  measure: Measure<T>;
  /** The entries were counted for this prefix. */
  counted?: boolean;
  note: string;
}

function Breakdown<T extends Prefixed>({
  entries = [],
  prefix,
  measure,
  counted = false,
  note,
}: BreakdownProps<T>) {
  const root = buildTree(entries, prefix, measure.value);
  if (root.value === 0) {
    return (
      <Empty icon="treemap" title={measure.nothing}>
        {prefix.length > 0 && (counted ? "Under this prefix, that is. " : "Or too little to be listed. ")}
        {note}
      </Empty>
    );
  }
  if (root.children.length === 0) root.children = withRest(root, []);
  const shared = sharedPrefix(root);
  return (
    <>
      <p class="muted">
        {measure.format(root.value)} in all
        {shared.length > prefix.length && (
          <>
            ; the parts begin with <Bytes value={shared} />
          </>
        )}
      </p>
      <div class="breakdown">
        <Treemap
          label={`Treemap of ${measure.label.toLowerCase()}`}
          root={root}
          format={measure.format}
          hatched={measure.hatched}
          link={(node) => link(node, counted)}
        />
        <Table
          label="Prefixes"
          narrow="scroll"
          columns={columns(root, measure, counted)}
          rows={root.children}
          rowKey={nodeKey}
        />
      </div>
      <p class="muted footnote">
        {note} {measure.hatched && "It is shown hatched."}
      </p>
    </>
  );
}

function SizeBreakdown({
  from,
  ...props
}: {
  from: Polled<Sizes>;
  prefix: Uint8Array;
  measure: typeof SIZE;
}) {
  const note = ({ age_seconds = 0 }: Sizes) =>
    (age_seconds >= 10 ? `Counted ${formatDuration(age_seconds)} ago. ` : "") +
    "History is replaced values and deletions, which a compaction removes.";
  return (
    <Loaded from={from} what="the sizes">
      {(sizes) => <Breakdown {...props} entries={sizes.prefixes} counted note={note(sizes)} />}
    </Loaded>
  );
}

function NarrowedSizes(props: { prefix: Uint8Array; measure: typeof SIZE }) {
  return <SizeBreakdown {...props} from={useUsage("sizes", { prefix: toBase64(props.prefix) })} />;
}

function Trail({ prefix }: { prefix: Uint8Array }) {
  const [ref, text] = [useRef<HTMLElement>(null), escapeBytes(prefix)];
  const first = useRef(text);
  useEffect(() => {
    // The link that had the focus is gone, so the keyboard goes on from here.
    if (first.current !== text) ref.current?.focus({ preventScroll: true });
    first.current = text;
  }, [text]);
  const steps = ancestors(prefix);
  return (
    <nav ref={ref} class="trail" aria-label="Prefix" tabIndex={-1}>
      <a href={hrefWith({ prefix: undefined })} aria-current={text ? undefined : "location"}>
        All keys
      </a>
      {steps.map((step, at) => (
        <span key={step.length}>
          <Icon name="right" />
          <a
            href={hrefWith({ prefix: escapeBytes(step) })}
            aria-current={at === steps.length - 1 ? "location" : undefined}
          >
            <Bytes value={step.subarray(steps[at - 1]?.length ?? 0)} />
          </a>
        </span>
      ))}
    </nav>
  );
}

/** `sizes` are those of all keys. */
export function Prefixes({ sizes, load }: { sizes: Polled<Sizes>; load: Load }) {
  const { params } = useRoute();
  const prefix = unescapeBytes(params.get("prefix") ?? "");
  const byLoad = LOAD_MEASURES.find(({ name }) => name === params.get("by"));
  const bySize = SIZE_MEASURES.find(({ name }) => name === params.get("by")) ?? SIZE;
  const tabs = [...SIZE_MEASURES, ...LOAD_MEASURES].map((measure) => ({
    label: measure.label,
    href: hrefWith({ by: measure.name }),
    current: measure === (byLoad ?? bySize),
  }));
  const note = `Means of the last ${formatDuration(load.seconds)}. A transaction counts for its first key.`;
  return (
    <Card title="By prefix" actions={<Tabs label="Measure" tabs={tabs} />}>
      <Trail prefix={prefix} />
      <div class="stack prefixes">
        {byLoad && <Breakdown entries={load.prefixes} prefix={prefix} measure={byLoad} note={note} />}
        {!byLoad && prefix.length === 0 && <SizeBreakdown from={sizes} prefix={prefix} measure={bySize} />}
        {!byLoad && prefix.length > 0 && <NarrowedSizes prefix={prefix} measure={bySize} />}
      </div>
    </Card>
  );
}
