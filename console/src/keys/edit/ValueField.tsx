// The text area for a value, with its notation and tools.
import { useRef } from "preact/hooks";
import { asError } from "../../api/errors";
import { escapeText } from "../../lib/bytes";
import { formatBytes } from "../../lib/format";
import { Button, Notice, SelectField, TextField } from "../../ui";
import { HIDDEN } from "../value/hidden";
import { compactJson, indentJson, jsonProblem } from "../value/json";
import { convert, type Editable, editableOf, hasEscapes, type Notation, NOTATIONS } from "./editable";

/** Well above what a member should be set to accept. */
const FILE_BYTES_MAX = 32 << 20;

const CRLF = "Lines are saved with CRLF at their ends.";
const ESCAPES = String.raw`\xff is a byte, \r a carriage return, \u{202e} a character, and \\ a backslash. Text that is pasted from elsewhere gets its backslashes doubled.`;
const HINTS = { text: "", crlf: CRLF, escaped: ESCAPES, escapedCrlf: `${ESCAPES} ${CRLF}`, hex: "" };

function hintFor(notation: Notation, text: string): string {
  const hidden = HIDDEN.exec(text)?.[0];
  if (!hidden) return HINTS[notation];
  return `${HINTS[notation]} The text has invisible characters, such as ${escapeText(hidden)}. They are kept, and the review shows them.`;
}

/** What was last copied from an editor with escapes, and so has them already. */
let copied = "";

function noteCopy({ target }: ClipboardEvent): void {
  if (target instanceof HTMLTextAreaElement)
    copied = target.value.slice(target.selectionStart, target.selectionEnd);
}

function pasteLiterally(event: ClipboardEvent): void {
  const text = event.clipboardData?.getData("text/plain").replaceAll("\r\n", "\n") ?? "";
  if (!(event.target instanceof HTMLTextAreaElement) || text === copied || !text.includes("\\")) return;
  event.preventDefault();
  // Nothing else inserts text so that it can be undone.
  document.execCommand("insertText", false, text.replaceAll("\\", "\\\\"));
}

const CLIPBOARD = { onCopy: noteCopy, onCut: noteCopy, onPaste: pasteLiterally };

const OPTIONS = (Object.keys(NOTATIONS) as Notation[]).map((name) => ({
  value: name,
  label: NOTATIONS[name],
}));

async function load(file: File): Promise<Editable> {
  if (file.size > FILE_BYTES_MAX)
    throw new Error(`The file has ${formatBytes(file.size)}, which is too much for a value.`);
  return editableOf(new Uint8Array(await file.arrayBuffer()));
}

interface Props {
  value: Editable;
  error: string | undefined;
  onChange: (value: Editable) => void;
  onError: (message: string) => void;
}

export function ValueField({ value, error, onChange, onError }: Props) {
  const picker = useRef<HTMLInputElement>(null);
  const attempt = async (change: () => Editable | Promise<Editable>) => {
    try {
      onChange(await change());
    } catch (thrown) {
      onError(asError(thrown).message);
    }
  };
  const pick = ({ currentTarget: input }: { currentTarget: HTMLInputElement }) => {
    const file = input.files?.[0];
    if (file) void attempt(() => load(file)).then(() => (input.value = ""));
  };
  const fromFile = (
    <>
      <Button small kind="quiet" onClick={() => picker.current?.click()}>
        Load a file
      </Button>
      <input ref={picker} type="file" hidden aria-label="File with the value" onChange={pick} />
    </>
  );
  if (value.notation === "none") {
    return (
      <Notice tone={error ? "danger" : "info"} actions={fromFile}>
        {error ??
          `This value of ${formatBytes(value.bytes.length)} is too large to edit here. A file can replace it.`}
      </Notice>
    );
  }
  const { notation, text } = value;
  const reformat = (format: (json: string) => string) =>
    void attempt(() => {
      const problem = jsonProblem(text);
      if (problem) throw new Error(`This is not JSON: ${escapeText(problem)}.`);
      return { notation, text: format(text) };
    });
  return (
    <div class="value-field" {...(hasEscapes(notation) && CLIPBOARD)}>
      <TextField
        label="Value"
        mono
        rows={16}
        value={text}
        hint={hintFor(notation, text)}
        error={error}
        onChange={(typed) => onChange({ notation, text: typed })}
      />
      <div class="row">
        <SelectField
          label="Notation"
          hideLabel
          value={notation}
          options={OPTIONS}
          onChange={(name) => void attempt(() => convert(value, name))}
        />
        {(notation === "text" || notation === "crlf") && /^\s*[{[]/.test(text) && (
          <>
            <Button small kind="quiet" onClick={() => reformat(indentJson)}>
              Indent JSON
            </Button>
            <Button small kind="quiet" onClick={() => reformat(compactJson)}>
              Compact JSON
            </Button>
          </>
        )}
        {fromFile}
      </div>
    </div>
  );
}
