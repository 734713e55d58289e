import { plural } from "../../lib/format";
import { Button, Bytes, Dialog, Notice, toast } from "../../ui";
import { download, fileName } from "../files";
import { bytesOf, type Key } from "../key";
import { covers, prefixSpan, type Span } from "../spans";
import { exportKeys, tooMuch } from "./export";
import { FILE_KEYS_MAX, FILE_LIMITS } from "./file";
import { TaskStatus, useTask } from "./task";

interface Props {
  prefix: Key;
  /** The keys with the prefix that the user may read, and their number. */
  scope: readonly Span[];
  total: number;
  stale: boolean;
  onClose: () => void;
}

export function ExportDialog({ prefix, scope, total, stale, onClose }: Props) {
  const task = useTask();
  const start = () =>
    task.run("Reading", async (progress, signal) => {
      const { parts, count, revision } = await exportKeys(scope, stale, progress, signal);
      download(fileName(prefix, `${revision}.json`), parts);
      toast(`Exported ${plural(count, "key")} at revision ${revision}.`);
      onClose();
    });
  const tooMany = total > FILE_KEYS_MAX;
  return (
    <Dialog
      title={
        prefix ? (
          <>
            Export <Bytes value={bytesOf(prefix)} />
          </>
        ) : (
          "Export all keys"
        )
      }
      onClose={onClose}
    >
      {tooMany ? (
        <Notice tone="warning">{tooMuch(`There are ${plural(total, "key")}`)}</Notice>
      ) : (
        <>
          <p>
            This saves {plural(total, "key")}
            {!covers(scope, prefixSpan(prefix)) && " that you may read"} with their values, all at one
            revision. The values are not encrypted.
          </p>
          <p class="muted">
            The file is JSON, as from <code>etcdctl get -w json</code>. It holds at most {FILE_LIMITS}.
          </p>
          {stale && <Notice tone="warning">This member's keys may be out of date.</Notice>}
        </>
      )}
      <TaskStatus {...task} />
      <div class="dialog-buttons">
        <Button onClick={onClose}>Cancel</Button>
        <Button kind="primary" disabled={tooMany || Boolean(task.running)} onClick={start}>
          Export
        </Button>
      </div>
    </Dialog>
  );
}
