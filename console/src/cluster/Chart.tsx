// A chart of lines over time, with a legend that has the values under the pointer, or else the newest.
import "uplot/dist/uPlot.min.css";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { formatTime } from "../lib/format";
import { cssColor, useTheme } from "../lib/theme";
import { Name } from "../ui";
import type { Line } from "./series";

interface Props {
  title: string;
  note: string;
  /** Shown over a chart without values. */
  empty: string;
  times: number[];
  lines: Line[];
  format: (value: number) => string;
  /** The axis reaches at least this far, so that noise stays flat. */
  least: number;
}

const HEIGHT = 170;

/** A value between two gaps would be invisible without a point. */
function lonePoints(plot: uPlot, series: number): number[] {
  const values = plot.data[series] ?? [];
  const has = (index: number) => typeof values[index] === "number";
  return [...values.keys()].filter((index) => has(index) && !has(index - 1) && !has(index + 1));
}

function options(
  box: HTMLElement,
  { lines, format, least }: Props,
  point: (index?: number) => void,
): uPlot.Options {
  const axis: uPlot.Axis = {
    stroke: cssColor("--muted"),
    font: `11px ${getComputedStyle(box).fontFamily}`,
    grid: { stroke: cssColor("--border"), width: 1 },
    ticks: { show: false },
  };
  const clock = (seconds: number) => new Date(seconds * 1000).toTimeString().slice(0, 5);
  const series = ({ color }: Line): uPlot.Series => ({
    stroke: cssColor(color),
    width: 1.5,
    points: { show: false, filter: lonePoints, size: 4, fill: cssColor(color) },
  });
  return {
    width: box.clientWidth,
    height: HEIGHT,
    padding: [8, 18, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, points: { size: 6 } },
    scales: { y: { range: (_plot, _min, max) => uPlot.rangeNum(0, Math.max(max, least), 0.1, true) } },
    axes: [
      {
        ...axis,
        size: 24,
        space: 52,
        incrs: [60, 120, 300, 600, 900],
        values: (_, ticks) => ticks.map(clock),
      },
      {
        ...axis,
        size: 54,
        space: 30,
        values: (_, ticks) => ticks.map((tick) => (tick > 0 ? format(tick) : "0")),
      },
    ],
    series: [{}, ...lines.map(series)],
    hooks: { setCursor: [(plot) => point(plot.cursor.idx ?? undefined)] },
  };
}

export function Chart(props: Props) {
  const { title, note, empty, times, lines, format } = props;
  const [box, plot] = [useRef<HTMLDivElement>(null), useRef<uPlot>(undefined)];
  const [pointed, setPointed] = useState<number>();
  const data: uPlot.AlignedData = [times, ...lines.map((line) => line.values)];

  useLayoutEffect(() => {
    const element = box.current;
    if (!element) return undefined;
    const made = (plot.current = new uPlot(options(element, props, setPointed), data, element));
    const observer = new ResizeObserver(() => made.setSize({ width: element.clientWidth, height: HEIGHT }));
    observer.observe(element);
    return () => {
      observer.disconnect();
      made.destroy();
    };
  }, [useTheme(), lines.map((line) => line.color).join()]);
  useLayoutEffect(() => plot.current?.setData(data), [times, lines]);

  const index = pointed ?? times.length - 1;
  const isEmpty = lines.every((line) => line.values.every((value) => value === null));
  return (
    <figure class="chart" aria-label={title}>
      <figcaption>
        <h3>{title}</h3>
        <span class="muted">{pointed === undefined ? note : formatTime((times[index] ?? 0) * 1000)}</span>
      </figcaption>
      <div class="chart-area">
        <div ref={box} class={isEmpty ? "chart-plot blank" : "chart-plot"} aria-hidden="true" />
        {isEmpty && <p class="muted">{empty}</p>}
      </div>
      <ul class="chart-legend">
        {lines.map(({ label, color, absent = "–", values: { [index]: value } }) => (
          <li key={color + label}>
            <span class="swatch" style={{ background: `var(${color})` }} />
            <Name value={label} /> <strong>{typeof value === "number" ? format(value) : absent}</strong>
          </li>
        ))}
      </ul>
    </figure>
  );
}
