// The form for a new key, or for a key's value.
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { asError } from "../../api/errors";
import { decodeUtf8, equalBytes, escapeText } from "../../lib/bytes";
import { Button, Notice, TextField } from "../../ui";
import { type Key, parseKey } from "../key";
import { covers, keySpan, type Rights } from "../spans";
import { contentOf } from "../value/formats";
import { jsonProblem } from "../value/json";
import { yamlProblem } from "../value/yaml";
import type { Draft } from "./drafts";
import { lineEndings, valueOf } from "./editable";
import { SwapDialog } from "./SwapDialog";
import { ValueField } from "./ValueField";

const TTL_MAX = 9_000_000_000;

interface Props {
  /** Undefined for a new key. */
  of?: Key;
  draft: Draft;
  rights: Rights;
  /** The key has changed since the edit began. */
  outdated?: boolean;
  onChange: (draft: Draft) => void;
  onDone: (key: Key) => void;
  onCancel: () => void;
}

type Errors = Partial<Record<"name" | "ttl" | "value", string>>;

/** What may go wrong for the program that reads the value. */
function warningFor(before: Uint8Array | undefined, after: Uint8Array): string | undefined {
  const was = before && contentOf(before);
  if (was === "kubernetes" || was === "encrypted") {
    return "This is Kubernetes' own encoding. If the bytes no longer fit it, the API server can't list these objects. Prefer kubectl.";
  }
  if (lineEndings(after) === "mixed" && decodeUtf8(after) !== undefined)
    return "Some lines of the value end with CRLF, and others with LF.";
  if (was !== "json" && was !== "yaml") return undefined;
  const text = decodeUtf8(after);
  const problem = text === undefined ? "it is not UTF-8" : (was === "json" ? jsonProblem : yamlProblem)(text);
  return problem && `The value was ${was.toUpperCase()}, and no longer is: ${escapeText(problem)}.`;
}

function check(draft: Draft, key: Key, rights: Rights): { errors: Errors; value?: Uint8Array } {
  if (key === "") return { errors: { name: "A key can't be empty." } };
  if (!covers(rights.write, keySpan(key))) {
    return {
      errors: { [draft.base ? "value" : "name"]: "Your roles do not permit you to read and write this key." },
    };
  }
  const ttl = draft.ttl.trim();
  if (ttl && !(/^[1-9]\d*$/.test(ttl) && Number(ttl) <= TTL_MAX)) {
    return { errors: { ttl: "Give a whole number of seconds from 1 to 9,000,000,000, or nothing." } };
  }
  try {
    const value = valueOf(draft.value);
    const same = draft.base && equalBytes(value, draft.base.value);
    return same ? { errors: { value: "You have not changed the value." } } : { errors: {}, value };
  } catch (error) {
    return { errors: { value: asError(error).message } };
  }
}

export function Editor({ of, draft, rights, outdated, onChange, onDone, onCancel }: Props) {
  const form = useRef<HTMLFormElement>(null);
  const [{ errors, value }, setChecked] = useState<ReturnType<typeof check>>({ errors: {} });
  useLayoutEffect(() => form.current?.querySelector<HTMLElement>("input, textarea")?.focus(), []);
  const key = of ?? parseKey(draft.name);
  const change = (fields: Partial<Draft>) => {
    setChecked({ errors: {} });
    onChange({ ...draft, ...fields, touched: true });
  };
  const review = (event: Event) => {
    event.preventDefault();
    setChecked(check(draft, key, rights));
  };
  const warning = value && warningFor(draft.base?.value, value);
  return (
    <>
      <form
        ref={form}
        class="stack"
        onSubmit={review}
        onKeyDown={(event) => event.key === "Enter" && (event.ctrlKey || event.metaKey) && review(event)}
      >
        {outdated && (
          <Notice tone="warning" title="The key has changed since you began.">
            Your text stays. Before it replaces that change, you will see the difference.
          </Notice>
        )}
        {of === undefined && (
          <TextField
            label="Key"
            mono
            value={draft.name}
            error={errors.name}
            onChange={(name) => change({ name })}
          />
        )}
        <ValueField
          value={draft.value}
          error={errors.value}
          onChange={(edited) => change({ value: edited })}
          onError={(message) => setChecked({ errors: { value: message } })}
        />
        {of === undefined && (
          <TextField
            label="Time to live in seconds"
            placeholder="Does not expire"
            value={draft.ttl}
            error={errors.ttl}
            onChange={(ttl) => change({ ttl })}
          />
        )}
        <div class="row">
          <Button submit kind="primary" title="Ctrl+Enter">
            Review
          </Button>
          <Button onClick={onCancel}>{draft.touched ? "Discard" : "Cancel"}</Button>
        </div>
      </form>
      {value && (
        <SwapDialog
          verb={draft.base ? "Save" : "Create"}
          done={draft.base ? "Saved" : "Created"}
          of={key}
          base={draft.base}
          value={value}
          ttl={Number(draft.ttl) || undefined}
          onDone={() => onDone(key)}
          onClose={() => setChecked({ errors: {} })}
        >
          {warning && <Notice tone="warning">{warning}</Notice>}
        </SwapDialog>
      )}
    </>
  );
}
