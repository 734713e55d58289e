// What the dialogs and tables of this page share.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { utf8 } from "../lib/bytes";
import { Button, TextField } from "../ui";

/** The props of each dialog. */
export interface Asking {
  onClose: () => void;
  /** Called after the change. */
  onDone: () => void;
}

/** Shows a dialog in the place of the present one. */
export type Open = (dialog: (asking: Asking) => ComponentChildren) => void;

/** bcrypt reads no more. */
const PASSWORD_BYTES_MAX = 72;

/** The fields for a new password. `password` is undefined until they are valid. */
export function useNewPassword(label = "Password") {
  const [first, setFirst] = useState("");
  const [second, setSecond] = useState("");
  const tooLong = utf8(first).length > PASSWORD_BYTES_MAX;
  const shared = { type: "password", autocomplete: "new-password" } as const;
  const fields = (
    <>
      <TextField
        {...shared}
        label={label}
        value={first}
        onChange={setFirst}
        error={tooLong ? `A password has at most ${PASSWORD_BYTES_MAX} bytes.` : undefined}
      />
      <TextField
        {...shared}
        label="Repeat it"
        value={second}
        onChange={setSecond}
        error={first.startsWith(second) ? undefined : "The two are not the same."}
      />
    </>
  );
  return { fields, password: first !== "" && first === second && !tooLong ? first : undefined };
}

/** A role of a user, or a permission of a role, with the button that revokes it. */
export function Granted({
  label,
  onRevoke,
  children,
}: {
  label: string;
  onRevoke?: () => void;
  children: ComponentChildren;
}) {
  return (
    <li class="granted">
      {children}
      {onRevoke && <Button small kind="quiet" icon="close" label={label} onClick={onRevoke} />}
    </li>
  );
}
