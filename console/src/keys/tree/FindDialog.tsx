// The search by a part of a key's name.
import { useState } from "preact/hooks";
import { plural } from "../../lib/format";
import { href } from "../../lib/route";
import { Button, Bytes, Dialog, TextField } from "../../ui";
import { bytesOf, type Key, keyText, parseKey } from "../key";
import { KeyList } from "../KeyList";
import { intersect, prefixSpan, type Span } from "../spans";
import { TaskStatus, useTask } from "../transfer/task";
import { findKeys, type Matches } from "./find";

interface Props {
  prefix: Key;
  /** If no key has the prefix, it is taken for the part to find, among all keys. */
  hasKeys: boolean;
  readable: readonly Span[];
  onClose: () => void;
}

export function FindDialog({ prefix, hasKeys, readable, onClose }: Props) {
  const [under] = useState(hasKeys ? prefix : "");
  const [typed, setTyped] = useState(hasKeys ? "" : keyText(prefix));
  const [found, setFound] = useState<Matches>();
  const task = useTask();
  const search = (spans: readonly Span[]) =>
    task.run("Searching", async (_, signal) => {
      setFound(undefined);
      setFound(await findKeys(parseKey(typed), spans, signal));
    });
  const submit = (event: Event) => {
    event.preventDefault();
    search(intersect(readable, prefixSpan(under)));
  };
  const type = (text: string) => {
    task.stop();
    setFound(undefined);
    setTyped(text);
  };
  const link = (key: Key) => (
    <a href={href("keys", { prefix: keyText(under), key: keyText(key) })} onClick={onClose}>
      <Bytes value={bytesOf(key)} />
    </a>
  );
  return (
    <Dialog
      wide
      title={
        <>
          Find keys{" "}
          {under && (
            <>
              under <Bytes value={bytesOf(under)} />
            </>
          )}
        </>
      }
      onClose={onClose}
    >
      <form class="stack" onSubmit={submit}>
        <TextField label="Part of the name" mono value={typed} onChange={type} />
        <TaskStatus {...task} />
        {found && (
          <p role="status">
            {plural(found.keys.length, "match", "matches")} in {plural(found.read, "key")}.
            {found.rest.length > 0 && " Later keys have not been searched yet."}
          </p>
        )}
        {found && found.keys.length > 0 && <KeyList keys={found.keys} item={link} />}
        <div class="dialog-buttons">
          <Button onClick={onClose}>Close</Button>
          {found && found.rest.length > 0 && <Button onClick={() => search(found.rest)}>Search on</Button>}
          <Button submit kind="primary" disabled={!typed || Boolean(task.running)}>
            Find
          </Button>
        </div>
      </form>
    </Dialog>
  );
}
