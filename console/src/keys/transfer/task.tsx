// Long work of a dialog, with its progress. It stops when the dialog closes.
import { useEffect, useRef, useState } from "preact/hooks";
import { asError } from "../../api/errors";
import { formatCount, plural } from "../../lib/format";
import { Meter, Notice } from "../../ui";
import type { Progress } from "./export";

interface State {
  running?: { label: string; done: number; total: number };
  error?: Error;
}

export function useTask() {
  const [state, setState] = useState<State>({});
  const abort = useRef<AbortController>(null);
  const stop = () => abort.current?.abort();
  useEffect(() => stop, []);
  const run = (label: string, work: (progress: Progress, signal: AbortSignal) => Promise<void>) => {
    const { signal } = (abort.current = new AbortController());
    const progress: Progress = (done, total) => setState({ running: { label, done, total } });
    progress(0, 0);
    work(progress, signal).then(
      () => setState({}),
      (error: unknown) => setState(signal.aborted ? {} : { error: asError(error) }),
    );
  };
  return { ...state, run, stop };
}

export function TaskStatus({ running, error, format }: State & { format?: (amount: number) => string }) {
  if (error) return <Notice tone="danger">{error.message}</Notice>;
  if (!running) return null;
  const { label, done, total } = running;
  return (
    <div class="field">
      <p>
        {label}
        {total > 0 ? `: ${(format ?? formatCount)(done)} of ${format?.(total) ?? plural(total, "key")}` : "…"}
      </p>
      <Meter label={label} share={done / total} />
    </div>
  );
}
