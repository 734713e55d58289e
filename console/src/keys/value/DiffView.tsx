// Shows the difference between two values.
import { useMemo, useState } from "preact/hooks";
import { formatBytes, plural } from "../../lib/format";
import { Button } from "../../ui";
import { Visible } from "./Code";
import { BINARY_BYTES_MAX, type DiffRow, diffValues } from "./diff";

const ROWS_SHOWN = 200;
/** Of a long line's unchanged parts, and of what has changed. */
const CONTEXT_CHARACTERS = 120;
const CHANGED_CHARACTERS = 1000;

/** Leaves out the middle of a long text, until the user asks for it. */
function Shortened({ text, keep }: { text: string; keep: number }) {
  const [factor, setFactor] = useState(1);
  const kept = keep * factor;
  if (text.length <= 3 * kept) return <Visible text={text} />;
  return (
    <>
      <Visible text={text.slice(0, kept)} />
      <button type="button" class="link diff-omitted" onClick={() => setFactor(factor * 8)}>
        {plural(text.length - 2 * kept, "more character")}
      </button>
      <Visible text={text.slice(-kept)} />
    </>
  );
}

function Line({ row }: { row: DiffRow }) {
  if (row.kind === "skipped") return <div class="diff-skipped">{plural(row.lines, "unchanged line")}</div>;
  const [start, changed, end] = row.parts;
  const Tag = ({ same: "div", removed: "del", added: "ins" } as const)[row.kind];
  return (
    <Tag>
      <Shortened text={start} keep={CONTEXT_CHARACTERS} />
      {changed && (
        <mark>
          <Shortened text={changed} keep={CHANGED_CHARACTERS} />
        </mark>
      )}
      <Shortened text={end} keep={CONTEXT_CHARACTERS} />
    </Tag>
  );
}

interface Props {
  label: string;
  /** Undefined for a key that does not exist. */
  before: Uint8Array | undefined;
  after: Uint8Array | undefined;
}

export function DiffView({ label, before, after }: Props) {
  const { rows, format, partial } = useMemo(() => diffValues(before, after), [before, after]);
  const [shown, setShown] = useState(ROWS_SHOWN);
  const empty = !before?.length && !after?.length;
  return (
    <figure class="diff" aria-label={label}>
      <figcaption>
        {label}
        {format === "json" && <span class="muted"> (indented)</span>}
        {partial && (
          <span class="muted"> (only {formatBytes(BINARY_BYTES_MAX)} from the first difference)</span>
        )}
      </figcaption>
      {rows.length === 0 || empty ? (
        <p class="muted">{empty ? "The value is empty." : "The value is the same."}</p>
      ) : (
        <pre class={`code code-${format}`} tabIndex={0}>
          {rows.slice(0, shown).map((row, index) => (
            <Line key={index} row={row} />
          ))}
        </pre>
      )}
      {shown < rows.length && (
        <div class="row">
          <Button small onClick={() => setShown(shown + 2 * ROWS_SHOWN)}>
            Show more
          </Button>
          <span class="muted">{plural(rows.length - shown, "more line")}</span>
        </div>
      )}
    </figure>
  );
}
