// Compares a file's keys with the store's, and writes those that differ in compare-and-swap batches.
import { call } from "../../api/client";
import { asError } from "../../api/errors";
import { plural } from "../../lib/format";
import { putOp, unchanged } from "../edit/write";
import { type Key, keyText } from "../key";
import { hasReason, readRanges, TOO_MANY_OPS, TXN_OPS_MAX, type TxnResponse } from "../reads";
import { covers, keySpan, type Span } from "../spans";
import type { Progress } from "./export";
import { type Item, mayBePlain } from "./file";

/** In base64; half of the default of --max-request-bytes. */
const BATCH_BYTES = 1 << 20;

export interface Step extends Item {
  kind: "new" | "changed" | "same";
  /** When the key was last changed, as of the plan; 0 for a new one. */
  revision: bigint;
  /** A field that would be written, and may not be meant as base64. */
  doubtful: string | undefined;
}

export interface Result {
  written: number;
  /** Keys that were left alone, because they changed after the plan. */
  conflicts: Key[];
  tooLarge: Key[];
  /** What ended the import early. */
  error?: Error;
}

function* batches<T extends Item>(items: readonly T[]): Generator<T[]> {
  let [batch, bytes] = [[] as T[], 0];
  for (const item of items) {
    const size = 4 * item.key.length + item.value.length;
    if (batch.length === TXN_OPS_MAX || (batch.length > 0 && bytes + size > BATCH_BYTES)) {
      yield batch;
      [batch, bytes] = [[], 0];
    }
    batch.push(item);
    bytes += size;
  }
  if (batch.length > 0) yield batch;
}

/** Throws a sentence if some keys may not be imported. */
export function checkScope(items: readonly Item[], prefix: Key, writable: readonly Span[]): void {
  const refuse = (bad: Item[], problem: string) => {
    if (bad[0])
      throw new Error(
        `The file has ${plural(bad.length, "key")}, such as ${keyText(bad[0].key)}, ${problem}`,
      );
  };
  refuse(
    items.filter(({ key }) => !key.startsWith(prefix)),
    `outside the prefix ${keyText(prefix)}. Close this, and shorten or clear the prefix.`,
  );
  refuse(
    items.filter(({ key }) => !covers(writable, keySpan(key))),
    "that your roles do not permit you to read and write.",
  );
}

export async function planImport(
  items: readonly Item[],
  progress: Progress,
  signal: AbortSignal,
): Promise<Step[]> {
  const steps: Step[] = [];
  for (const batch of batches(items)) {
    const responses = await readRanges(
      batch.map(({ key }) => keySpan(key)),
      // A key that seems the same is neither written nor compared, so a stale member must not say so.
      { serializable: false },
      signal,
    );
    batch.forEach((item, index) => {
      const kv = responses[index]?.kvs?.[0];
      const kind = !kv ? "new" : (kv.value ?? "") === item.value ? "same" : "changed";
      const written = { new: [btoa(item.key), item.value], changed: [item.value], same: [] }[kind];
      steps.push({
        ...item,
        kind,
        doubtful: written.find(mayBePlain),
        revision: BigInt(kv?.mod_revision ?? 0),
      });
    });
    progress(steps.length, items.length);
  }
  return steps;
}

const isTooLarge = (error: unknown) => /too large|larger than/.test(asError(error).message);

async function writeBatch(steps: Step[], result: Result): Promise<void> {
  if (steps.length === 0) return;
  let response;
  try {
    response = await call<TxnResponse>("kv/txn", {
      compare: steps.map(({ key, revision }) => unchanged(key, revision)),
      success: steps.map(({ key, value, revision }) => putOp(key, value, revision > 0)),
      failure: steps.map(({ key }) => ({ request_range: { key: btoa(key), keys_only: true } })),
    });
  } catch (error) {
    if (steps.length === 1 && isTooLarge(error))
      return void result.tooLarge.push(...steps.map(({ key }) => key));
    if (steps.length === 1 || !(isTooLarge(error) || hasReason(error, TOO_MANY_OPS))) throw error;
    // The member has lower limits than the defaults.
    await writeBatch(steps.slice(0, steps.length >> 1), result);
    return writeBatch(steps.slice(steps.length >> 1), result);
  }
  if (response.succeeded) return void (result.written += steps.length);
  const rest: Step[] = [];
  for (const [index, step] of steps.entries()) {
    const found = response.responses?.[index]?.response_range?.kvs?.[0];
    if (BigInt(found?.mod_revision ?? 0) === step.revision) rest.push(step);
    else result.conflicts.push(step.key);
  }
  if (rest.length === steps.length)
    throw new Error("The member refused a batch in which no key has changed. Compare again.");
  return writeBatch(rest, result);
}

/** The signal stops it between batches, so that the result is exact. */
export async function runImport(
  steps: readonly Step[],
  progress: Progress,
  signal: AbortSignal,
): Promise<Result> {
  const result: Result = { written: 0, conflicts: [], tooLarge: [] };
  try {
    for (const batch of batches(steps)) {
      if (signal.aborted) break;
      await writeBatch(batch, result);
      progress(result.written + result.conflicts.length + result.tooLarge.length, steps.length);
    }
  } catch (error) {
    result.error = asError(error);
  }
  return result;
}
