import type { ComponentChildren } from "preact";

export interface Column<Row> {
  title: string;
  cell: (row: Row) => ComponentChildren;
  /** Numbers and buttons stand on the right. The title of "actions" is only for screen readers. */
  kind?: "number" | "actions";
  /** Left out on a narrow screen. */
  optional?: boolean;
}

interface Props<Row> {
  label: string;
  columns: readonly Column<Row>[];
  rows: readonly Row[];
  rowKey: (row: Row) => string;
  /** Shown in the place of a table without rows. */
  empty?: ComponentChildren;
  /** On a narrow screen each row becomes a block of labelled values, unless the table is to scroll. */
  narrow?: "stack" | "scroll";
}

export function Table<Row>({ label, columns, rows, rowKey, empty, narrow = "stack" }: Props<Row>) {
  if (rows.length === 0 && empty) return <>{empty}</>;
  const classes = (column: Column<Row>) =>
    [column.kind, column.optional && "optional"].filter(Boolean).join(" ");
  return (
    <div class={`table narrow-${narrow}`}>
      <table aria-label={label}>
        <thead>
          <tr>
            {columns.map((column) => (
              <th key={column.title} scope="col" class={classes(column)}>
                <span class={column.kind === "actions" ? "visually-hidden" : undefined}>{column.title}</span>
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row) => (
            <tr key={rowKey(row)}>
              {columns.map((column) => (
                <td key={column.title} class={classes(column)} data-title={column.title}>
                  {column.cell(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}
