import { useMemo, useState } from "preact/hooks";
import { formatBytes, plural } from "../../lib/format";
import { Button, Bytes, Checkbox, Dialog, Notice } from "../../ui";
import { bytesOf, type Key } from "../key";
import type { Rights } from "../spans";
import { FILE_BYTES_MAX, FILE_LIMITS, type KeyFile, parseKeyFile } from "./file";
import { checkScope, planImport, type Result, runImport, type Step } from "./import";
import { Doubts, ImportPlan, ImportResult } from "./ImportPlan";
import { TaskStatus, useTask } from "./task";

interface Props {
  prefix: Key;
  rights: Rights;
  onWritten: () => void;
  onClose: () => void;
}

async function readFile(file: File): Promise<KeyFile> {
  if (file.size > FILE_BYTES_MAX)
    throw new Error(`The file has ${formatBytes(file.size)}. An import takes at most ${FILE_LIMITS}.`);
  return parseKeyFile(new Uint8Array(await file.arrayBuffer()));
}

function FilePicker({ disabled, onPick }: { disabled: boolean; onPick: (file: File) => void }) {
  return (
    <label class="field file-field">
      <span>
        An export, or the output of <code>etcdctl get --prefix -w json</code>, with at most {FILE_LIMITS}
      </span>
      <input
        type="file"
        disabled={disabled}
        // The same file can be chosen again after it was corrected.
        onClick={(event) => (event.currentTarget.value = "")}
        onChange={({ currentTarget: { files } }) => files?.[0] && onPick(files[0])}
      />
    </label>
  );
}

/** A lock or a registration that never expires does harm, so keys that would lose their lease are left out at first. */
const losesLease = ({ kind, leased }: Step) => kind === "new" && leased;

const EFFECT =
  "Nothing is deleted. New keys get no lease, and changed ones keep theirs. The keys are written in batches, " +
  "so clients may see a part of them. A key that changes meanwhile is left alone.";

const titleFor = (prefix: Key) =>
  prefix ? (
    <>
      Import into <Bytes value={bytesOf(prefix)} />
    </>
  ) : (
    "Import keys"
  );

export function ImportDialog({ prefix, rights, onWritten, onClose }: Props) {
  const task = useTask();
  const [{ file, plan, result }, setState] = useState<{ file?: KeyFile; plan?: Step[]; result?: Result }>({});
  const [withLeased, setWithLeased] = useState(false);
  const steps = useMemo(
    () => (plan ?? []).filter((step) => withLeased || !losesLease(step)),
    [plan, withLeased],
  );
  const writes = steps.filter(({ kind }) => kind !== "same");
  const doubts = writes.filter(({ doubtful }) => doubtful);
  const [meant, setMeant] = useState(false);
  const leased = plan?.filter(losesLease).length ?? 0;
  const busy = Boolean(task.running);

  const compare = (source: File | KeyFile) =>
    task.run("Comparing", async (progress, signal) => {
      setState({});
      setMeant(false);
      const read = source instanceof File ? await readFile(source) : source;
      checkScope(read.items, prefix, rights.write);
      setState({ file: read, plan: await planImport(read.items, progress, signal) });
    });
  const write = () =>
    task.run("Writing", async (progress, signal) => {
      setState({ file, plan, result: await runImport(writes, progress, signal) });
      onWritten();
    });
  return (
    <Dialog wide busy={busy} title={titleFor(prefix)} onClose={onClose}>
      <FilePicker disabled={busy} onPick={compare} />
      {result && <ImportResult result={result} total={writes.length} />}
      {plan && !result && !busy && (
        <>
          {file?.warnings.map((warning) => (
            <Notice key={warning} tone="warning">
              {warning}
            </Notice>
          ))}
          <ImportPlan steps={steps} />
          {doubts.length > 0 && <Doubts steps={doubts} value={meant} onChange={setMeant} />}
          {leased > 0 && (
            <Checkbox
              value={withLeased}
              onChange={setWithLeased}
              label={`Also create ${plural(leased, "key")} that had a lease, although such a key will never expire`}
            />
          )}
          <p class="muted">{EFFECT}</p>
        </>
      )}
      <TaskStatus {...task} />
      <div class="dialog-buttons">
        <Button onClick={busy ? task.stop : onClose}>{busy ? "Stop" : result ? "Close" : "Cancel"}</Button>
        {file && result && result.written < writes.length && (
          <Button onClick={() => compare(file)}>Compare again</Button>
        )}
        {plan && !result && (
          <Button
            kind="primary"
            disabled={busy || writes.length === 0 || (doubts.length > 0 && !meant)}
            onClick={write}
          >
            {writes.length > 0 ? `Write ${plural(writes.length, "key")}` : "Nothing to write"}
          </Button>
        )}
      </div>
    </Dialog>
  );
}
