// Receives a snapshot, as the file of `ctl snapshot save`.
import { stream } from "../api/client";
import type { Int64 } from "../api/types";
import { type Base64, fromBase64 } from "../lib/bytes";

/** Pieces are gathered into blobs, which a browser can move to its disk. */
const BLOB_PIECES = 256;
const CHECKSUM_BYTES = 32;

export async function readSnapshot(
  progress: (done: number, total: number) => void,
  signal: AbortSignal,
): Promise<Blob> {
  const [blobs, pieces] = [[] as Blob[], [] as BlobPart[]];
  let [done, total] = [0, 0];
  for await (const message of stream<{ blob?: Base64; remaining_bytes?: Int64 }>(
    "maintenance/snapshot",
    {},
    signal,
  )) {
    const piece = fromBase64(message.blob);
    done += piece.length;
    total ||= done + Number(message.remaining_bytes ?? 0) + CHECKSUM_BYTES;
    if (pieces.push(piece as BlobPart) < BLOB_PIECES) continue;
    blobs.push(new Blob(pieces.splice(0)));
    progress(done, total);
  }
  if (done === 0 || done !== total) throw new Error("The snapshot broke off. Nothing was saved; try again.");
  const file = new Blob([...blobs, ...pieces]);
  // A browser that is out of space says so only when the blob is read.
  await file
    .slice(-1)
    .arrayBuffer()
    .catch(() => {
      throw new Error('The browser has no space for the snapshot. Use "kontiki ctl snapshot save".');
    });
  return file;
}
