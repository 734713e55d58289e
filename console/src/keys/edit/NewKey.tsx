import { hrefWith, navigate } from "../../lib/route";
import { Card } from "../../ui";
import { type Key, keyText } from "../key";
import type { Rights } from "../spans";
import { type Draft, NEW_KEY, useDraft } from "./drafts";
import { Editor } from "./Editor";

interface Props {
  /** What the key's field begins with. */
  start: Key;
  rights: Rights;
  onWritten: (key: Key) => void;
}

export function NewKey({ start, rights, onWritten }: Props) {
  const [draft, setDraft] = useDraft(NEW_KEY);
  const blank: Draft = {
    base: null,
    value: { notation: "text", text: "" },
    name: keyText(start),
    ttl: "",
    touched: false,
  };
  const leave = (params = {}) => {
    navigate(hrefWith({ view: undefined, ...params }), { replace: true });
    setDraft(undefined);
  };
  const done = (key: Key) => {
    onWritten(key);
    leave({ key: keyText(key), format: undefined });
  };
  return (
    <Card title="New key">
      <Editor
        draft={draft ?? blank}
        rights={rights}
        onChange={setDraft}
        onDone={done}
        onCancel={() => leave()}
      />
    </Card>
  );
}
