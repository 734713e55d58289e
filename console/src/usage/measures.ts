// What prefixes can be compared by, and the columns that go with it.
import { formatBytes, formatCount, formatNumber, plural } from "../lib/format";
import { type PrefixLoad, type PrefixSize, requests, traffic } from "./api";

export interface Measure<T> {
  /** In the address. */
  name: string;
  label: string;
  value: (entry: T) => number;
  format: (value: number) => string;
  /** The figures beside the value. */
  details: readonly { title: string; text: (entry: T) => string }[];
  hatched?: (entry: T) => number;
  /** What it means that the value is 0. */
  nothing: string;
}

export const formatByteRate = (rate: number | undefined) => `${formatBytes(rate)}/s`;

const live = (size: PrefixSize) => Number(size.bytes ?? 0);
const history = (size: PrefixSize) => Number(size.history_bytes ?? 0);

const KEYS = { title: "Keys", text: (size: PrefixSize) => formatCount(size.keys) };
const LIVE = { title: "Live", text: (size: PrefixSize) => formatBytes(size.bytes) };

export const SIZE: Measure<PrefixSize> = {
  name: "",
  label: "Size",
  value: (size) => live(size) + history(size),
  format: formatBytes,
  details: [KEYS, { title: "History", text: (size) => formatBytes(size.history_bytes) }],
  hatched: (size) => history(size) / (live(size) + history(size)),
  nothing: "No keys",
};

export const SIZE_MEASURES: readonly Measure<PrefixSize>[] = [
  SIZE,
  {
    name: "history",
    label: "History",
    value: history,
    format: formatBytes,
    details: [{ title: "Revisions", text: (size) => formatCount(size.history_revisions) }, LIVE],
    nothing: "No history",
  },
  {
    name: "keys",
    label: "Keys",
    value: (size) => Number(size.keys ?? 0),
    format: (keys) => plural(keys, "key"),
    details: [LIVE],
    nothing: "No keys",
  },
];

export const LOAD_MEASURES: readonly Measure<PrefixLoad>[] = [
  {
    name: "requests",
    label: "Requests",
    value: ({ rates }) => requests(rates),
    format: (rate) => `${formatNumber(rate)}/s`,
    details: [
      { title: "Writes/s", text: ({ rates }) => formatNumber(rates?.writes) },
      { title: "Errors/s", text: ({ rates }) => formatNumber(rates?.errors) },
    ],
    nothing: "No requests for keys",
  },
  {
    name: "traffic",
    label: "Traffic",
    value: ({ rates }) => traffic(rates),
    format: formatByteRate,
    details: [
      { title: "Received", text: ({ rates }) => formatByteRate(rates?.received_bytes) },
      { title: "Sent", text: ({ rates }) => formatByteRate(rates?.sent_bytes) },
    ],
    nothing: "No traffic for keys",
  },
];
