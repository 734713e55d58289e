// Short reports that something was done. Errors belong where they happened.
import { Store, useStore } from "../lib/store";
import { Icon } from "./Icon";
import type { Tone } from "./Notice";

const SHOWN_MILLIS = 5000;
const SHOWN_MAX = 2;

const toasts = new Store<readonly { id: number; text: string; tone: Tone }[]>([]);
let lastId = 0;

/** Keys and names in the text have to be escaped. */
export function toast(text: string, tone: Tone = "ok"): void {
  const id = ++lastId;
  toasts.set([...toasts.value.filter((shown) => shown.text !== text), { id, text, tone }].slice(-SHOWN_MAX));
  setTimeout(() => toasts.set(toasts.value.filter((shown) => shown.id !== id)), SHOWN_MILLIS);
}

export function Toasts() {
  return (
    <div class="toasts" aria-live="polite">
      {useStore(toasts).map(({ id, text, tone }) => (
        <div key={id} class={`toast tone-${tone}`}>
          <Icon name={tone} />
          <span>{text}</span>
        </div>
      ))}
    </div>
  );
}
