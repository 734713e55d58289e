import type { ComponentChildren } from "preact";
import { Icon } from "./Icon";

export type Tone = "info" | "ok" | "warning" | "danger";

interface Props {
  tone?: Tone;
  /** What is the matter, in a sentence. The children say what to do. */
  title?: ComponentChildren;
  children?: ComponentChildren;
  actions?: ComponentChildren;
}

export function Notice({ tone = "info", title, children, actions }: Props) {
  return (
    <div class={`notice tone-${tone}`} role={tone === "danger" ? "alert" : "status"}>
      <Icon name={tone} />
      <div class="notice-text">
        {title && <strong>{title}</strong>}
        {children && <div>{children}</div>}
      </div>
      {actions && <div class="row">{actions}</div>}
    </div>
  );
}
