// The text area for a value, with its notation and tools.
import { useRef } from "preact/hooks";
import { asError } from "../../api/errors";
import { escapeText } from "../../lib/bytes";
import { formatBytes } from "../../lib/format";
import { Button, Notice, SelectField, TextField } from "../../ui";
import { compactJson, indentJson, jsonProblem } from "../value/json";
import { convert, type Editable, editableOf, type Notation, NOTATIONS } from "./editable";

/** Well above what a member should be set to accept. */
const FILE_BYTES_MAX = 32 << 20;

const HINTS: Partial<Record<Notation, string>> = {
  crlf: "Lines are saved with CRLF at their ends.",
  escaped: String.raw`\xff is a byte, \r a carriage return, \u{202e} a character, and \\ a backslash.`,
};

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
    <div class="value-field">
      <TextField
        label="Value"
        mono
        rows={16}
        value={text}
        hint={HINTS[notation]}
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
