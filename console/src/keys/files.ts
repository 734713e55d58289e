// Files on the user's computer.
import type { Key } from "./key";

/** A name for a file with a key's or a prefix's contents. */
export function fileName(key: Key, extension: string): string {
  const name = key
    .replace(/[^\w.]+/g, "-")
    .slice(-80)
    .replace(/^[-.]+|[-.]+$/g, "");
  return `${name || "keys"}.${extension}`;
}

export function download(name: string, parts: readonly (string | Uint8Array | Blob)[]): void {
  const link = document.createElement("a");
  // With this type no browser shows the contents as a page.
  link.href = URL.createObjectURL(new Blob(parts as BlobPart[], { type: "application/octet-stream" }));
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}
