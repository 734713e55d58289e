// Two levels of a tree as rectangles whose areas are their values.
import { hierarchy, type HierarchyRectangularNode, treemap } from "d3-hierarchy";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { compareBytes, escapeBytes } from "../lib/bytes";
import { ancestors, listedShare, type Node, nodeKey, withRest } from "./tree";

export const REST = "All smaller ones";

const HEIGHT = 400;
const GAP = 3;
/** A rectangle's label, above its parts. */
const LABEL_HEIGHT = 26;
/** Smaller rectangles, in square pixels, count as the rest. */
const AREA_MIN = 700;
/** Smaller rectangles show no parts. */
const NESTED_MIN = { width: 140, height: 90 };
/** Smaller ones have no label. */
const LABELLED_MIN = { width: 52, height: 22 };
/** Smaller ones have no figure below it. */
const FIGURE_MIN = { width: 76, height: 42 };

interface Props<T> {
  label: string;
  root: Node<T>;
  format: (value: number) => string;
  link: (node: Node<T>) => string | undefined;
  /** The part of a rectangle that is hatched, from 0 to 1. */
  hatched?: (entry: T) => number;
}

type Box<T> = HierarchyRectangularNode<Node<T>>;

function layOut<T>(parent: Node<T>, width: number, height: number): Box<T>[] {
  const largest = parent.children.filter(
    ({ entry, value }) => entry && (value / parent.value) * width * height >= AREA_MIN,
  );
  const level = hierarchy(parent, (node) => (node === parent ? withRest(node, largest) : undefined));
  level.sum((node) => (node === parent ? 0 : node.value));
  const boxes = treemap<Node<T>>().size([width, height]).paddingInner(GAP).round(true)(level).children ?? [];
  return boxes.filter((box) => box.x1 - box.x0 >= 2 && box.y1 - box.y0 >= 2);
}

/** It follows the order of the keys, so that changing ranks keep it. */
export function colour<T>(node: Node<T>, parent: Node<T>): string {
  const earlier = parent.children.filter(
    (sibling) => sibling.entry && compareBytes(sibling.prefix, node.prefix) < 0,
  );
  return `var(--chart-${node.entry ? (earlier.length % 7) + 1 : 8})`;
}

function Tile<T>({
  box,
  parent,
  inner,
  ...props
}: Props<T> & { box: Box<T>; parent: Node<T>; inner?: boolean }) {
  const { data: node, x0, y0 } = box;
  const [width, height] = [box.x1 - x0, box.y1 - y0];
  const fits = (least: typeof NESTED_MIN) => width >= least.width && height >= least.height;
  const nested = !inner && listedShare(node) > 0.1 && fits(NESTED_MIN);
  const description = `${node.entry ? escapeBytes(node.prefix) : REST}: ${props.format(node.value)}`;
  const hatched = !nested && node.entry ? (props.hatched?.(node.entry) ?? 0) : 0;
  const place = { left: `${x0}px`, top: `${y0}px`, width: `${width}px`, height: `${height}px` };
  return (
    <div
      class={["tile", nested && "nested", !node.entry && "rest"].filter(Boolean).join(" ")}
      style={inner ? place : { ...place, "--colour": colour(node, parent) }}
    >
      {hatched > 0 && <span class="hatched" style={{ height: `${hatched * 100}%` }} />}
      <a
        href={props.link(node)}
        title={description}
        aria-label={node.entry && description}
        tabIndex={inner && node.entry ? -1 : undefined}
      >
        {fits(LABELLED_MIN) && (
          <>
            <bdi>
              {node.entry
                ? escapeBytes(node.prefix.subarray(ancestors(node.prefix).at(-2)?.length ?? 0))
                : "others"}
            </bdi>
            {fits(FIGURE_MIN) && <span>{props.format(node.value)}</span>}
          </>
        )}
      </a>
      {nested && (
        <div class="tile-parts" style={{ left: `${GAP}px`, top: `${LABEL_HEIGHT}px` }}>
          {layOut(node, width - 2 * GAP, height - LABEL_HEIGHT - GAP).map((part) => (
            <Tile key={nodeKey(part.data)} {...props} box={part} parent={node} inner />
          ))}
        </div>
      )}
    </div>
  );
}

export function Treemap<T>(props: Props<T>) {
  const ref = useRef<HTMLDivElement>(null);
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([entry]) => setWidth(entry?.contentRect.width ?? 0));
    if (ref.current) observer.observe(ref.current);
    return () => observer.disconnect();
  }, []);
  return (
    <div ref={ref} class="treemap" role="group" aria-label={props.label} style={{ height: `${HEIGHT}px` }}>
      {layOut(props.root, width, HEIGHT).map((box) => (
        <Tile key={nodeKey(box.data)} {...props} box={box} parent={props.root} />
      ))}
    </div>
  );
}
