export const ROOT: string;
export function bundle(): Promise<Map<string, string>>;
