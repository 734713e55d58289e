// Modal dialogs. One is open for as long as it is rendered.
import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef } from "preact/hooks";
import { isKind } from "../api/errors";
import { Button } from "./Button";
import { Notice } from "./Notice";
import { useSubmit } from "./submit";

interface DialogProps {
  title: ComponentChildren;
  onClose: () => void;
  wide?: boolean;
  /** Escape does not close it. */
  busy?: boolean;
  children: ComponentChildren;
}

/** The focus goes to its first field or button, and back when it closes. */
export function Dialog({ title, onClose, wide, busy, children }: DialogProps) {
  const ref = useRef<HTMLDialogElement>(null);
  const id = useId();
  useLayoutEffect(() => {
    const [dialog, opener] = [ref.current, document.activeElement];
    dialog?.showModal();
    return () => {
      // The rest of the page takes no focus until the dialog is gone.
      queueMicrotask(() => opener instanceof HTMLElement && opener.focus());
    };
  }, []);
  // The browser's own `close` event comes a task later, and would close a dialog that was opened in between.
  const cancel = (event: Event) => {
    // A file picker's `cancel` bubbles up to here.
    if (event.target !== ref.current) return;
    event.preventDefault();
    if (!busy) onClose();
  };
  return (
    <dialog
      ref={ref}
      class={wide ? "dialog wide" : "dialog"}
      aria-labelledby={id}
      onCancel={cancel}
      onClose={onClose}
    >
      <h2 id={id}>{title}</h2>
      {children}
    </dialog>
  );
}

interface ConfirmProps extends Omit<DialogProps, "busy"> {
  /** The button's text: a verb, as "Delete user". */
  action: string;
  danger?: boolean;
  disabled?: boolean;
  /** The dialog closes after it, unless it returns false. If it throws, the dialog stays and shows the message. */
  onConfirm: () => Promise<boolean | void>;
}

/** Asks before a change. The children say its effect, and may be fields. */
export function ConfirmDialog({ action, danger, disabled, onConfirm, children, ...dialog }: ConfirmProps) {
  const { busy, error, submit } = useSubmit(async () => {
    if ((await onConfirm()) !== false) dialog.onClose();
  });
  const unknown = isKind(error, "timeout") || isKind(error, "unreachable");
  return (
    <Dialog {...dialog} busy={busy}>
      <form class="stack" onSubmit={submit} aria-busy={busy}>
        {children}
        {error && (
          <Notice tone="danger">
            {error.message}
            {unknown && " The change may have taken effect, or still may."}
          </Notice>
        )}
        <div class="dialog-buttons">
          <Button onClick={dialog.onClose} disabled={busy}>
            Cancel
          </Button>
          <Button submit kind={danger ? "danger" : "primary"} disabled={disabled}>
            {busy && <span class="spinner" />}
            {action}
          </Button>
        </div>
      </form>
    </Dialog>
  );
}
