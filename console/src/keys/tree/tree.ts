// The keys under a prefix as a tree by "/". It holds only the open folders, each as far as the user has scrolled.
//
// A folder is listed with keys_only ranges; one that ends inside a subfolder goes on after that subfolder. A changed
// key only marks its entries. They are counted again, and the count says whether they exist. So the order of changes
// and responses does not matter. There is one request at a time.
import { ApiError, asError, isKind } from "../../api/errors";
import { Store } from "../../lib/store";
import { folderOf, type Key } from "../key";
import { type RangeOptions, type RangeResponse, revisionOf, totalCount } from "../reads";
import { intersect, keySpan, NO_END, prefixSpan, type Span } from "../spans";

export type ReadRanges = (spans: Span[], options: RangeOptions) => Promise<RangeResponse[]>;

interface Entry {
  /** A key, or a folder's prefix. */
  key: Key;
  isFolder: boolean;
  /** The keys in a folder, at all depths. */
  count?: number;
}

interface Folder {
  prefix: Key;
  entries: Entry[];
  /** The listing is complete before this key. */
  next: Key;
  /** How many entries to list. */
  wanted: number;
  /** The limit of the next range. */
  limit: number;
  /** It may yet turn out to have only one entry. */
  fresh: boolean;
  /** The entries to count. They need not exist. */
  marked: Map<Key, Entry>;
}

export interface Row {
  id: string;
  /** "more" stands for the entries of the folder `key` that are not listed yet. */
  kind: "key" | "folder" | "more";
  key: Key;
  /** The part of the key that the rows above don't show. */
  name: Key;
  depth: number;
  open: boolean;
  count?: number;
}

export interface TreeView {
  rows: Row[];
  /** The keys under the prefix. */
  total?: number;
  error?: Error;
}

export const PAGE_ENTRIES = 100;
const LIMIT_MIN = 8;
const LIMIT_MAX = 512;
const COUNTS_MAX = 128;
/** A folder with more changed entries is listed again. */
const MARKED_MAX = 1000;
/** Folders open by themselves down to this depth. */
const AUTO_DEPTH_MAX = 16;
const RETRY_MILLIS = 2000;

function entryOf(prefix: Key, key: Key): Entry {
  const slash = key.indexOf("/", prefix.length);
  return slash < 0 ? { key, isFolder: false } : { key: key.slice(0, slash + 1), isFolder: true };
}

const spanOf = ({ key, isFolder }: Entry) => (isFolder ? prefixSpan(key) : keySpan(key));

const listed = (folder: Folder) => folder.entries.findLastIndex((entry) => entry.key < folder.next) + 1;

export class Tree {
  readonly view = new Store<TreeView>({ rows: [] });
  private readonly folders = new Map<Key, Folder>();
  private readonly root: Folder;
  private total: number | undefined;
  private totalMarked = true;
  /** The revision of the oldest listing, and the one after which all changes are reported. */
  private listedAt: bigint | number = Infinity;
  private followedFrom = 0n;
  private relist = false;
  private working = false;
  private stopped = false;
  private retry: ReturnType<typeof setTimeout> | undefined;

  constructor(
    private readonly prefix: Key,
    private readonly readable: readonly Span[],
    private readonly read: ReadRanges,
  ) {
    this.root = this.add(prefix);
    // Most stores have all their keys there.
    if (prefix === "") this.add("/");
    this.publish();
  }

  stop(): void {
    this.stopped = true;
    clearTimeout(this.retry);
  }

  toggle(prefix: Key): void {
    if (!this.folders.has(prefix)) this.add(prefix);
    else for (const open of this.folders.keys()) if (open.startsWith(prefix)) this.folders.delete(open);
    this.publish();
    void this.work();
  }

  /** Opens the folders above a key. */
  reveal(key: Key): void {
    let entry = entryOf(this.prefix, key);
    for (let depth = 0; key.startsWith(this.prefix) && entry.isFolder && depth < AUTO_DEPTH_MAX; depth++) {
      this.add(entry.key);
      entry = entryOf(entry.key, key);
    }
    this.publish();
    void this.work();
  }

  /** Lists another page of a folder, unless one is under way. */
  more(prefix: Key): void {
    const folder = this.folders.get(prefix);
    if (!folder || listed(folder) < folder.wanted) return;
    folder.wanted = listed(folder) + PAGE_ENTRIES;
    void this.work();
  }

  /** Notes that keys were created or deleted. */
  touch(keys: readonly Key[]): void {
    for (const key of keys.filter((key) => key.startsWith(this.prefix))) {
      this.totalMarked = true;
      for (let folder: Folder | undefined = this.root; folder;) {
        const entry = entryOf(folder.prefix, key);
        // A range under way may be about to pass it.
        if (entry.key < folder.next || this.working) folder.marked.set(entry.key, entry);
        folder = entry.isFolder ? this.folders.get(entry.key) : undefined;
      }
    }
    void this.work();
  }

  /** Notes that `touch` gets all changes after a revision, and none before. */
  followFrom(revision: bigint): void {
    this.followedFrom = revision;
    void this.work();
  }

  /** Lists the open folders again. Their rows stay meanwhile. */
  refresh(): void {
    this.relist = true;
    void this.work();
  }

  /** Loads what is missing, unless that is under way. */
  async work(): Promise<void> {
    if (this.working) return;
    this.working = true;
    clearTimeout(this.retry);
    try {
      for (let step; !this.stopped && (step = this.nextStep()); this.publish()) await step;
    } catch (error) {
      this.publish(asError(error));
      const passes = (error instanceof ApiError && error.transient) || isKind(error, "unauthenticated");
      if (passes && !this.stopped) this.retry = setTimeout(() => void this.work(), RETRY_MILLIS);
    }
    this.working = false;
  }

  private add(prefix: Key): Folder {
    const unlisted = {
      prefix,
      entries: [],
      next: "",
      wanted: PAGE_ENTRIES,
      limit: PAGE_ENTRIES,
      fresh: true,
      marked: new Map(),
    };
    const folder = this.folders.get(prefix) ?? unlisted;
    this.folders.set(prefix, folder);
    return folder;
  }

  /** The open folders that have a row, the inner ones first. */
  private shown(folder: Folder): Folder[] {
    const inner = folder.entries.flatMap((entry) => (entry.isFolder && this.folders.get(entry.key)) || []);
    return [...inner.flatMap((open) => this.shown(open)), folder];
  }

  private nextStep(): Promise<void> | undefined {
    const relist = this.relist || this.listedAt < this.followedFrom;
    if (relist)
      [this.relist, this.listedAt, this.followedFrom, this.totalMarked] = [false, Infinity, 0n, true];
    for (const folder of this.folders.values()) {
      if (!relist && folder.marked.size <= MARKED_MAX) continue;
      folder.next = "";
      folder.marked.clear();
    }
    const shown = this.shown(this.root);
    const unlisted = shown.find((folder) => folder.next !== NO_END && listed(folder) < folder.wanted);
    // Counts wait for the listing, except for a screenful of them.
    const marked = shown.find((folder) => folder.marked.size > (unlisted ? 30 : 0));
    if (this.totalMarked && (this.total === undefined || !unlisted)) return this.countAll();
    return marked ? this.count(marked) : unlisted && this.list(unlisted);
  }

  private async list(folder: Folder): Promise<void> {
    const from = folder.next;
    const spans = intersect(intersect(this.readable, prefixSpan(folder.prefix)), {
      start: from,
      end: NO_END,
    });
    const span = spans[0];
    const [response = {}] = span ? await this.read([span], { keys_only: true, limit: folder.limit }) : [];
    if (span && revisionOf(response) < this.listedAt) this.listedAt = revisionOf(response);

    const counts = new Map(folder.entries.map(({ key, count }) => [key, count]));
    const found: Entry[] = [];
    for (const kv of response.kvs ?? []) {
      const entry = entryOf(folder.prefix, atob(kv.key ?? ""));
      if (entry.key === found.at(-1)?.key) continue;
      found.push({ ...entry, count: counts.get(entry.key) });
      if (entry.isFolder) folder.marked.set(entry.key, entry);
    }
    const last = found.at(-1);
    const afterLast = last ? spanOf(last).end : from;
    const goesOn = span && response.more && afterLast < span.end;
    const later = intersect(spans.slice(1), { start: afterLast, end: NO_END });
    folder.next = goesOn ? afterLast : (later[0]?.start ?? NO_END);
    // Keys inside subfolders are of no use, so large subfolders get small ranges.
    folder.limit =
      found.length > 1 ? Math.min(folder.limit * 2, LIMIT_MAX) : Math.max(folder.limit >> 1, LIMIT_MIN);

    const before = folder.entries.filter(({ key }) => key < from && key !== found[0]?.key);
    folder.entries = [...before, ...found, ...folder.entries.filter(({ key }) => key >= folder.next)];
    if (listed(folder) >= folder.wanted) folder.entries.length = listed(folder);
    if (folder.fresh) this.openObvious(folder);
  }

  /** Opens a folder that is the only entry. */
  private openObvious(folder: Folder): void {
    const { entries, next } = folder;
    folder.fresh = entries.length <= 1 && next !== NO_END;
    const only = entries.length === 1 ? entries[0] : undefined;
    if (!only?.isFolder || only.key.slice(this.prefix.length).split("/").length > AUTO_DEPTH_MAX) return;
    if (next === NO_END) this.add(only.key);
  }

  private async count(folder: Folder): Promise<void> {
    // A listing that has not come so far will find the others.
    for (const key of folder.marked.keys()) if (key >= folder.next) folder.marked.delete(key);
    const entries = [...folder.marked.values()].slice(0, COUNTS_MAX);
    const spans = entries.map((entry) => intersect(this.readable, spanOf(entry)));
    const responses = await this.read(spans.flat(), { count_only: true });
    const byKey = new Map(folder.entries.map((entry) => [entry.key, entry]));
    entries.forEach((entry, index) => {
      // A change during the request has marked it anew.
      if (folder.marked.get(entry.key) === entry) folder.marked.delete(entry.key);
      const count = totalCount(responses.splice(0, spans[index]?.length));
      if (count > 0) byKey.set(entry.key, { ...entry, count });
      else byKey.delete(entry.key);
    });
    folder.entries = [...byKey.values()].sort((a, b) => (a.key < b.key ? -1 : 1));
    const [cut] = folder.entries.splice(folder.wanted + LIMIT_MAX);
    if (cut && cut.key < folder.next) folder.next = cut.key;
  }

  private async countAll(): Promise<void> {
    this.totalMarked = false;
    try {
      this.total = totalCount(
        await this.read(intersect(this.readable, prefixSpan(this.prefix)), { count_only: true }),
      );
    } catch (error) {
      this.totalMarked = true;
      throw error;
    }
  }

  private publish(error?: Error): void {
    const rows: Row[] = [];
    const add = (folder: Folder, depth: number) => {
      const hidden = folderOf(folder.prefix).length;
      for (const { key, isFolder, count } of folder.entries) {
        const open = isFolder ? this.folders.get(key) : undefined;
        const kind = isFolder ? "folder" : "key";
        rows.push({
          id: `${kind} ${key}`,
          kind,
          key,
          name: key.slice(hidden),
          depth,
          open: Boolean(open),
          count,
        });
        if (open) add(open, depth + 1);
      }
      const key = folder.prefix;
      if (folder.next !== NO_END)
        rows.push({ id: `more ${key}`, kind: "more", key, name: "", depth, open: false });
    };
    add(this.root, 0);
    this.view.set({ rows, total: this.total, error });
  }
}
