// Reads keys page by page, all at one revision, into the parts of a file.
import { formatBytes, plural } from "../../lib/format";
import { COMPACTED, hasReason, readRange, readRanges, revisionOf, totalCount } from "../reads";
import { keySpan, type Span } from "../spans";
import { FILE_BYTES_MAX, FILE_KEYS_MAX, FILE_LIMITS, fileHead, fileLine, fileTail } from "./file";

const PAGE_BYTES = 4 << 20;
const PAGE_KEYS_MAX = 500;

export const tooMuch = (what: string) =>
  `${what}, and an export holds at most ${FILE_LIMITS}. Choose a longer prefix, or use "kontiki ctl get --prefix -w json" or a snapshot.`;

export type Progress = (done: number, total: number) => void;

export async function exportKeys(
  spans: readonly Span[],
  serializable: boolean,
  progress: Progress,
  signal: AbortSignal,
) {
  const counts = await readRanges(spans, { count_only: true, serializable }, signal);
  const [total, revision] = [totalCount(counts), revisionOf(counts[0] ?? {})];
  if (total > FILE_KEYS_MAX) throw new Error(tooMuch(`There are ${plural(total, "key")}`));
  const parts = [fileHead(counts[0]?.header ?? {})];
  let [count, bytes, limit] = [0, 0, 8];
  for (const span of spans) {
    for (let start: string | undefined = span.start; start !== undefined;) {
      const page = readRange({ start, end: span.end }, { revision, limit }, signal);
      const { kvs = [], more } = await page.catch((error: unknown) => {
        if (!hasReason(error, COMPACTED)) throw error;
        throw new Error(
          `Revision ${revision} was compacted during the export. Nothing was saved; try again.`,
        );
      });
      const lines = kvs.map((kv) => fileLine(kv, count++)).join("");
      parts.push(lines);
      bytes += lines.length;
      // The head and the tail have to fit, too.
      if (bytes + 1024 > FILE_BYTES_MAX)
        throw new Error(tooMuch(`The first ${plural(count, "key")} take ${formatBytes(bytes)}`));
      progress(count, total);
      limit = Math.min(limit * 4, PAGE_KEYS_MAX, Math.ceil((limit * PAGE_BYTES) / (lines.length + 1)));
      start = more ? keySpan(atob(kvs.at(-1)?.key ?? "")).end : undefined;
    }
  }
  return { parts: [...parts, fileTail(count)], count, revision };
}
