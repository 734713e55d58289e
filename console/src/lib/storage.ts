// Web storage throws where a browser blocks it. The console then works, but forgets on a reload.

type Area = "localStorage" | "sessionStorage";

export function recall(area: Area, name: string): string | undefined {
  try {
    return window[area].getItem(`kontiki.${name}`) ?? undefined;
  } catch {
    return undefined;
  }
}

export function remember(area: Area, name: string, value: string | undefined): void {
  try {
    if (value === undefined) window[area].removeItem(`kontiki.${name}`);
    else window[area].setItem(`kontiki.${name}`, value);
  } catch {
    // See above.
  }
}
