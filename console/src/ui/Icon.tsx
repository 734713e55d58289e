// Line icons on a grid of 24.

const CIRCLE = "M3 12a9 9 0 1 0 18 0a9 9 0 1 0-18 0";

const PATHS = {
  pulse: "M3 12h4l3-7l4 14l3-7h4",
  key: "M4 16a4 4 0 1 0 8 0a4 4 0 1 0-8 0M11 13l9-9M16 8l3 3",
  treemap: "M4 4h16v16H4zM12 4v16M12 13h8",
  clock: `${CIRCLE}M12 7v5l3 2`,
  eye: "M2 12q4-7 10-7t10 7q-4 7-10 7t-10-7M9 12a3 3 0 1 0 6 0a3 3 0 1 0-6 0",
  lock: "M5 11h14v9H5zM8 11V8a4 4 0 0 1 8 0v3",
  servers: "M4 4h16v6H4zM4 14h16v6H4zM8 7h.01M8 17h.01",
  user: "M8 8a4 4 0 1 0 8 0a4 4 0 1 0-8 0M4 21a8 6 0 0 1 16 0",
  sun: "M8 12a4 4 0 1 0 8 0a4 4 0 1 0-8 0M12 2v2M12 20v2M2 12h2M20 12h2M5 5l1.5 1.5M19 5l-1.5 1.5M5 19l1.5-1.5M19 19l-1.5-1.5",
  moon: "M20 14A8.5 8.5 0 1 1 10 4a7 7 0 0 0 10 10",
  menu: "M4 6h16M4 12h16M4 18h16",
  close: "M6 6l12 12M18 6L6 18",
  plus: "M12 5v14M5 12h14",
  search: "M4 11a7 7 0 1 0 14 0a7 7 0 1 0-14 0M16 16l5 5",
  right: "M9 6l6 6l-6 6",
  down: "M6 9l6 6l6-6",
  folder: "M3 6h6l2 2h10v11H3z",
  empty: "M3 14l3-9h12l3 9v5H3zM3 14h5l1 2h6l1-2h5",
  info: `${CIRCLE}M12 11v5M12 8h.01`,
  ok: `${CIRCLE}M8 12l3 3l5-6`,
  warning: "M12 4l10 16H2zM12 10v4M12 17h.01",
  danger: `${CIRCLE}M12 8v5M12 16h.01`,
};

export type IconName = keyof typeof PATHS;

export function Icon({ name }: { name: IconName }) {
  return (
    <svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
      <path d={PATHS[name]} />
    </svg>
  );
}
