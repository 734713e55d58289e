// What an import would do, and what it did.
import { useState } from "preact/hooks";
import { fromBase64 } from "../../lib/bytes";
import { formatCount, plural } from "../../lib/format";
import { usePoll } from "../../lib/poll";
import { Bytes, Checkbox, Loaded, Notice, Stats } from "../../ui";
import { outcomeUnknown } from "../edit/write";
import { bytesOf, type Key } from "../key";
import { KeyList } from "../KeyList";
import { readKey } from "../reads";
import { DiffView } from "../value/DiffView";
import { ENCODE } from "./file";
import type { Result, Step } from "./import";

function StepDiff({ step: { key, value, revision } }: { step: Step }) {
  const values = usePoll(
    async (signal) => {
      const stored = revision > 0 ? await readKey(key, {}, signal) : null;
      return { before: stored?.value, after: fromBase64(value) };
    },
    [key],
  );
  return (
    <Loaded from={values} what="the value">
      {(data) => <DiffView label="What the file changes" {...data} />}
    </Loaded>
  );
}

export function ImportPlan({ steps }: { steps: readonly Step[] }) {
  const [open, setOpen] = useState<Key>();
  const groups = [
    { label: "New", steps: steps.filter(({ kind }) => kind === "new") },
    { label: "Changed", steps: steps.filter(({ kind }) => kind === "changed") },
    { label: "Same", steps: steps.filter(({ kind }) => kind === "same") },
  ];
  const item = (key: Key) => {
    const step = key === open && steps.find((step) => step.key === key);
    return (
      <>
        <button
          type="button"
          class="link"
          aria-expanded={key === open}
          onClick={() => setOpen(step ? undefined : key)}
        >
          <Bytes value={bytesOf(key)} />
        </button>
        {step && <StepDiff step={step} />}
      </>
    );
  };
  return (
    <>
      <Stats items={groups.map(({ label, steps }) => ({ label, value: formatCount(steps.length) }))} />
      {groups.slice(0, 2).map(
        ({ label, steps }) =>
          steps.length > 0 && (
            <details key={label} open={label === "Changed"}>
              <summary>{label} keys</summary>
              <KeyList keys={steps.map(({ key }) => key)} item={item} />
            </details>
          ),
      )}
    </>
  );
}

/** Shows the fields that may be plain text, the shortest first, and asks whether their decoded bytes are meant. */
export function Doubts({
  steps,
  ...choice
}: {
  steps: readonly Step[];
  value: boolean;
  onChange: (value: boolean) => void;
}) {
  const pairs = steps.map(({ key, doubtful = "" }) => [key, doubtful] as const);
  const fields = new Map(pairs.sort(([, a], [, b]) => a.length - b.length));
  const item = (key: Key) => {
    const start = fields.get(key)?.slice(0, 24);
    const more = start !== fields.get(key) && "…";
    return (
      <>
        <Bytes value={bytesOf(key)} />: “{start}
        {more}” is written as <Bytes value={fromBase64(start)} />
        {more}
      </>
    );
  };
  return (
    <Notice
      tone="warning"
      title={`${plural(steps.length, "entry", "entries")} may have plain text in place of base64.`}
    >
      {ENCODE} If you typed these, correct the file and choose it again.
      <KeyList keys={[...fields.keys()]} item={item} />
      <Checkbox label="They are base64: write these bytes" {...choice} />
    </Notice>
  );
}

export function ImportResult({
  result: { written, conflicts, tooLarge, error },
  total,
}: {
  result: Result;
  total: number;
}) {
  const unfinished = written + conflicts.length + tooLarge.length < total;
  return (
    <>
      <Notice
        tone={written === total ? "ok" : "warning"}
        title={`Wrote ${formatCount(written)} of ${plural(total, "key")}.`}
      >
        {unfinished && "The import stopped early. Compare again to see what is left, and to go on."}
      </Notice>
      {error && (
        <Notice tone="danger">
          {outcomeUnknown(error)
            ? "The cluster did not respond, so it is not known whether one more batch was written."
            : error.message}
        </Notice>
      )}
      {conflicts.length > 0 && (
        <>
          <p>Not written, because they changed after the comparison:</p>
          <KeyList keys={conflicts} />
        </>
      )}
      {tooLarge.length > 0 && (
        <>
          <p>
            Not written, because they are larger than the member accepts (<code>--max-request-bytes</code>):
          </p>
          <KeyList keys={tooLarge} />
        </>
      )}
    </>
  );
}
