// Numbers, sizes, durations and ids for people. The gateway writes 64-bit integers as strings, and omits zeros.

type Numeric = number | string | undefined;

const threeDigits = (value: number) =>
  String(value >= 100 ? Math.round(value) : Number(value.toPrecision(3)));

/** "1,234,567". */
export function formatCount(count: Numeric): string {
  return (typeof count === "string" ? BigInt(count) : (count ?? 0)).toLocaleString("en-US", {
    maximumFractionDigits: 0,
  });
}

/** "1 key", "1,200 keys". */
export function plural(count: Numeric, one: string, many = `${one}s`): string {
  return `${formatCount(count)} ${Number(count) === 1 ? one : many}`;
}

/** "0.25", "12.3", "1,234": for rates. */
export function formatNumber(value: number | undefined = 0): string {
  if (value > 0 && value < 0.01) return "<0.01";
  return value >= 100 ? formatCount(value) : String(Number(value.toFixed(value < 1 ? 2 : 1)));
}

/** "512 B", "1.5 KiB", "120 MiB". */
export function formatBytes(bytes: Numeric): string {
  const units = ["KiB", "MiB", "GiB", "TiB", "PiB"];
  let value = Math.round(Number(bytes ?? 0));
  let unit = "B";
  for (const next of units) {
    if (value < 1023.5) break;
    [value, unit] = [value / 1024, next];
  }
  return `${threeDigits(value)} ${unit}`;
}

/** "250 µs", "12.5 ms", "3.2 s", "5 min 3 s", "2 h 5 min", "3 d 4 h". */
export function formatDuration(duration: Numeric): string {
  const seconds = Math.max(0, Number(duration ?? 0));
  if (seconds === 0) return "0 s";
  if (seconds < 0.0009995) return `${threeDigits(seconds * 1e6)} µs`;
  if (seconds < 0.9995) return `${threeDigits(seconds * 1e3)} ms`;
  if (seconds < 59.5) return `${Number(seconds.toFixed(seconds < 10 ? 1 : 0))} s`;
  const whole = Math.round(seconds);
  const pair = (large: number, largeUnit: string, small: number, smallUnit: string) => {
    const rest = Math.floor((whole % large) / small);
    return `${formatCount(Math.floor(whole / large))} ${largeUnit}${rest > 0 ? ` ${rest} ${smallUnit}` : ""}`;
  };
  if (whole < 3600) return pair(60, "min", 1, "s");
  return whole < 86400 ? pair(3600, "h", 60, "min") : pair(86400, "d", 3600, "h");
}

/** "42%" for 0.42. */
export function formatPercent(share: number): string {
  return share > 0 && share < 0.005 ? "<1%" : `${Math.round(share * 100)}%`;
}

/** "2030-01-31 14:05:09" in the browser's time zone; without the date if it is today's. */
export function formatTime(unixMillis: Numeric, now = new Date()): string {
  const time = new Date(Number(unixMillis ?? 0));
  const two = (value: number) => String(value).padStart(2, "0");
  const clock = [time.getHours(), time.getMinutes(), time.getSeconds()].map(two).join(":");
  if (time.toDateString() === now.toDateString()) return clock;
  return `${time.getFullYear()}-${two(time.getMonth() + 1)}-${two(time.getDate())} ${clock}`;
}

/** The id of a member, cluster or lease in hex, as `ctl` prints it. */
export function formatId(decimal: string | undefined): string {
  return BigInt.asUintN(64, BigInt(decimal ?? 0)).toString(16);
}

/** The unsigned decimal form of an id in hex; undefined if it is none. */
export function parseId(hex: string): string | undefined {
  return /^[\da-f]{1,16}$/i.test(hex) ? BigInt(`0x${hex}`).toString() : undefined;
}
