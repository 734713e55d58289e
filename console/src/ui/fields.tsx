// Form fields with a label, a hint and an error.
import type { ComponentChildren } from "preact";
import { useId } from "preact/hooks";

interface FieldProps<T> {
  label: string;
  value: T;
  onChange: (value: T) => void;
  hint?: ComponentChildren;
  /** Replaces the hint. */
  error?: string;
  /** Only screen readers get the label. */
  hideLabel?: boolean;
  disabled?: boolean;
}

interface Control {
  id: string;
  disabled: boolean | undefined;
  "aria-describedby": string | undefined;
  "aria-invalid": boolean;
}

function Field<T>(props: FieldProps<T> & { control: (attributes: Control) => ComponentChildren }) {
  const id = useId();
  const note = props.error || props.hint;
  return (
    <div class="field">
      <label for={id} class={props.hideLabel ? "visually-hidden" : undefined}>
        {props.label}
      </label>
      {props.control({
        id,
        disabled: props.disabled,
        "aria-describedby": note ? `${id}-note` : undefined,
        "aria-invalid": Boolean(props.error),
      })}
      {note && (
        <p id={`${id}-note`} class={props.error ? "field-error" : "muted"}>
          {note}
        </p>
      )}
    </div>
  );
}

interface TextProps extends FieldProps<string> {
  type?: "text" | "password" | "search";
  placeholder?: string;
  autocomplete?: string;
  /** For keys, values and URLs. */
  mono?: boolean;
  /** Makes it a text area. */
  rows?: number;
}

export function TextField(props: TextProps) {
  const shared = {
    class: props.mono ? "input mono" : "input",
    value: props.value,
    placeholder: props.placeholder,
    autocomplete: props.autocomplete ?? "off",
    autocapitalize: "off" as const,
    // A spell checker may send the text to its maker.
    spellcheck: false,
    onInput: (event: { currentTarget: { value: string } }) => props.onChange(event.currentTarget.value),
  };
  // Preact declares each type of input apart, and takes no union of them.
  const type = (props.type ?? "text") as "text";
  const control = (attributes: Control) =>
    props.rows ? (
      <textarea {...attributes} {...shared} rows={props.rows} />
    ) : (
      <input {...attributes} {...shared} type={type} />
    );
  return <Field {...props} control={control} />;
}

interface SelectProps<T> extends FieldProps<T> {
  options: readonly { value: T; label: string }[];
}

export function SelectField<T extends string>(props: SelectProps<T>) {
  const control = (attributes: Control) => (
    <select
      {...attributes}
      class="input"
      value={props.value}
      onChange={(event) => props.onChange(event.currentTarget.value as T)}
    >
      {props.options.map(({ value, label }) => (
        <option key={value} value={value}>
          {label}
        </option>
      ))}
    </select>
  );
  return <Field {...props} control={control} />;
}

export function Checkbox({
  label,
  value,
  onChange,
  disabled,
}: Omit<FieldProps<boolean>, "hint" | "error" | "hideLabel">) {
  return (
    <label class="checkbox">
      <input
        type="checkbox"
        checked={value}
        disabled={disabled}
        onChange={(event) => onChange(event.currentTarget.checked)}
      />
      {label}
    </label>
  );
}
