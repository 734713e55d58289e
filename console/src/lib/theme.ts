// Light or dark: as the system has it, unless the user chose.
import { recall, remember } from "./storage";
import { Store, useStore } from "./store";

export type Theme = "light" | "dark";

const theme = new Store<Theme>("light");
const systemQuery = () => matchMedia("(prefers-color-scheme: dark)");
const system = (): Theme => (systemQuery().matches ? "dark" : "light");

function apply(next: Theme): void {
  document.documentElement.dataset.theme = next;
  theme.set(next);
}

export function followTheme(): void {
  const update = () => {
    const chosen = recall("localStorage", "theme");
    apply(chosen === "light" || chosen === "dark" ? chosen : system());
  };
  update();
  systemQuery().addEventListener("change", update);
}

/** A switch back to the system's theme follows the system again. */
export function switchTheme(): void {
  const next = theme.value === "dark" ? "light" : "dark";
  remember("localStorage", "theme", next === system() ? undefined : next);
  apply(next);
}

export function useTheme(): Theme {
  return useStore(theme);
}

/** The present colour of a variable such as "--chart-1", for a canvas. Draw again when `useTheme` changes. */
export function cssColor(variable: string): string {
  const probe = document.body.appendChild(document.createElement("span"));
  probe.style.color = `var(${variable})`;
  const { color } = getComputedStyle(probe);
  probe.remove();
  return color;
}
