import type { ComponentChildren } from "preact";
import { Icon, type IconName } from "./Icon";

interface Props {
  children?: ComponentChildren;
  onClick?: () => void;
  kind?: "primary" | "danger" | "quiet";
  small?: boolean;
  icon?: IconName;
  /** The name for screen readers, where the text is missing or repeats in each row. */
  label?: string;
  title?: string;
  disabled?: boolean;
  submit?: boolean;
}

export function Button({ children, onClick, kind, small, icon, label, title, disabled, submit }: Props) {
  return (
    <button
      type={submit ? "submit" : "button"}
      class={["button", kind, small && "small"].filter(Boolean).join(" ")}
      aria-label={label}
      title={title ?? (children ? undefined : label)}
      disabled={disabled}
      onClick={onClick}
    >
      {icon && <Icon name={icon} />}
      {children}
    </button>
  );
}
