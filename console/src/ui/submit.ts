import { useState } from "preact/hooks";
import { asError } from "../api/errors";

/** Runs a form's action, one at a time, and keeps its error. */
export function useSubmit(action: () => Promise<void>) {
  const [state, setState] = useState<{ busy: boolean; error?: Error }>({ busy: false });
  const submit = (event: Event) => {
    event.preventDefault();
    if (state.busy) return;
    setState({ busy: true });
    action().then(
      () => setState({ busy: false }),
      (error: unknown) => setState({ busy: false, error: asError(error) }),
    );
  };
  return { ...state, submit };
}
