// Saves a snapshot, compacts the history, and disarms alarms.
import { useState } from "preact/hooks";
import { call } from "../api/client";
import type { Int64 } from "../api/types";
import { download } from "../keys/files";
import { COMPACTED, hasReason } from "../keys/reads";
import { TaskStatus, useTask } from "../keys/transfer/task";
import { escapeText } from "../lib/bytes";
import { formatBytes } from "../lib/format";
import { Button, Checkbox, ConfirmDialog, Dialog, Notice, TextField, toast } from "../ui";
import type { Overview } from "./overview";
import { readSnapshot } from "./snapshot";

const COMPACTION_MILLIS = 120_000;
/** The alarm behind each kind of problem. */
const ALARMS: Record<string, string> = { no_space: "NOSPACE", corrupt: "CORRUPT" };

interface Props {
  overview: Overview;
  onClose: () => void;
}

const problemOf = ({ problems }: Overview, kind: string) => problems?.find((one) => one.kind === kind);

function SnapshotDialog({ overview, onClose }: Props) {
  const task = useTask();
  const save = () =>
    task.run("Receiving", async (progress, signal) => {
      const file = await readSnapshot(progress, signal);
      download(`snapshot-${new Date().toISOString().replace(/[-:]|\.\d+/g, "")}.db`, [file]);
      toast(`Received a snapshot of ${formatBytes(file.size)}.`);
      onClose();
    });
  return (
    <Dialog title="Save a snapshot" onClose={onClose}>
      <p>
        The file has this member's keys, history, leases and users, and is not encrypted.{" "}
        <code>kontiki utl snapshot restore</code> makes a cluster of it. The browser holds it until it is
        complete.
        {overview.leader_id && (
          <>
            {" "}
            For gigabytes, prefer <code>kontiki ctl snapshot save</code>.
          </>
        )}
      </p>
      {!overview.leader_id && (
        <Notice tone="warning">This member has no leader, and may lack the last writes.</Notice>
      )}
      {problemOf(overview, "corrupt") && (
        <Notice tone="warning">This member's data may be damaged. Keep your earlier backups.</Notice>
      )}
      <TaskStatus {...task} format={formatBytes} />
      <div class="dialog-buttons">
        <Button onClick={onClose}>Cancel</Button>
        <Button kind="primary" disabled={Boolean(task.running)} onClick={save}>
          Save
        </Button>
      </div>
    </Dialog>
  );
}

function CompactDialog({ overview, onClose }: Props) {
  const current = overview.header?.revision ?? "";
  const [typed, setTyped] = useState(current);
  const compact = async () => {
    const revision = typed.trim().replaceAll(",", "");
    if (!/^[1-9]\d*$/.test(revision) || BigInt(revision) >= 2n ** 63n)
      throw new Error(`Give a revision from 1 to ${current}.`);
    await call("kv/compaction", { revision, physical: true }, { timeoutMillis: COMPACTION_MILLIS }).catch(
      (error: unknown) => {
        throw hasReason(error, COMPACTED)
          ? new Error("The history is compacted that far already. To free more space, delete keys first.")
          : error;
      },
    );
    toast(`Compacted the history up to revision ${revision}.`);
  };
  return (
    <ConfirmDialog title="Compact the history?" action="Compact" danger onConfirm={compact} onClose={onClose}>
      <p>
        This frees the space of all values that were replaced or deleted up to the revision, on all members.
        Only a backup can bring them back. Current values stay. Clients that read or watch from an older
        revision have to start again.
      </p>
      <TextField
        label="Revision"
        hint={`The current one is ${current}.`}
        mono
        value={typed}
        onChange={setTyped}
      />
    </ConfirmDialog>
  );
}

function DisarmDialog({ overview, kind, onClose }: Props & { kind: string }) {
  const name = ALARMS[kind] ?? "";
  const [sure, setSure] = useState(kind !== "corrupt");
  const disarm = async () => {
    const { alarms = [] } = await call<{ alarms?: { memberID?: Int64; alarm: string }[] }>(
      "maintenance/alarm",
    );
    for (const one of alarms.filter(({ alarm }) => alarm === name))
      await call("maintenance/alarm", { ...one, action: "DEACTIVATE" });
    toast(`Disarmed ${name}.`);
  };
  return (
    <ConfirmDialog
      title={`Disarm ${name}?`}
      action="Disarm"
      danger
      disabled={!sure}
      onConfirm={disarm}
      onClose={onClose}
    >
      <p>{escapeText(problemOf(overview, kind)?.summary ?? "The alarm is no longer raised.")}</p>
      {kind === "corrupt" ? (
        <>
          <p>Disarming repairs nothing: clients would write on top of damaged data.</p>
          <Checkbox label="No member has the damaged data any more" value={sure} onChange={setSure} />
        </>
      ) : (
        <p>Disarming frees no space. The next write that does not fit raises the alarm again.</p>
      )}
    </ConfirmDialog>
  );
}

export function Maintenance({ overview, onDone }: { overview: Overview; onDone: () => void }) {
  const [open, setOpen] = useState("");
  const shared = { overview, onClose: () => (setOpen(""), onDone()) };
  return (
    <>
      <Button onClick={() => setOpen("snapshot")}>Save a snapshot</Button>
      <Button onClick={() => setOpen("compact")}>Compact</Button>
      {Object.entries(ALARMS).map(
        ([kind, name]) =>
          problemOf(overview, kind) && (
            <Button key={kind} onClick={() => setOpen(kind)}>
              Disarm {name}
            </Button>
          ),
      )}
      {open === "snapshot" && <SnapshotDialog {...shared} />}
      {open === "compact" && <CompactDialog {...shared} />}
      {open in ALARMS && <DisarmDialog {...shared} kind={open} />}
    </>
  );
}
