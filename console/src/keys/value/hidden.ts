/** A character in a value that can't be seen or told from a space, or that reorders others. */
export const HIDDEN = /(?![ \n\t])[\p{Cc}\p{Cf}\p{Z}]/u;
