// Text in colours, with what can't be seen made visible. Long text is shown piece by piece.
import type { ComponentChildren } from "preact";
import { useMemo, useState } from "preact/hooks";
import { escapeText } from "../../lib/bytes";
import { formatPercent } from "../../lib/format";
import { Button } from "../../ui";
import type { Rendered } from "./formats";
import { HIDDEN } from "./hidden";

const PIECE_CHARACTERS = 30_000;

/** The name of the group that matches is the class. */
const TOKENS: Record<Rendered["syntax"], RegExp | undefined> = {
  text: undefined,
  escaped: /(?<escape>(?:\\(?:[\\r]|x..|u\{\w+\}))+)/g,
  json: /(?<name>"[^"\\]*(?:\\.[^"\\]*)*"(?=:))|(?<string>"[^"\\]*(?:\\.[^"\\]*)*"?)|(?<literal>[-\w][-+.\w]*)/g,
  yaml: /(?<comment>^ *#.*)|(?<=^ {0,200}(?:- ){0,4})(?<name>(?!- )[^\s#].{0,200}?(?=:(?: |$)))|(?<=: )(?<literal>(?:-?[\d.]+|true|false|null)$)/gm,
  hex: /(?<comment>^\w+)|(?<=^.{57})(?<string>.+)/gm,
};

/** Marks the characters that can't be seen. A backslash stays single, since the mark tells it from an escape. */
export function Visible({ text }: { text: string }) {
  const parts = text.split(new RegExp(`((?:${HIDDEN.source})+)`, "u"));
  return (
    <>
      {parts.map((part, index) =>
        index % 2 ? (
          <span key={index} class="code-escape">
            {escapeText(part)}
          </span>
        ) : (
          part
        ),
      )}
    </>
  );
}

function coloured(text: string, tokens: RegExp | undefined): ComponentChildren[] {
  const parts: ComponentChildren[] = [];
  let at = 0;
  for (const { 0: token, index, groups = {} } of tokens ? text.matchAll(tokens) : []) {
    const kind = Object.keys(groups).find((name) => groups[name] !== undefined);
    parts.push(
      <Visible text={text.slice(at, index)} />,
      <span class={`code-${kind}`}>
        <Visible text={token} />
      </span>,
    );
    at = index + token.length;
  }
  return [...parts, <Visible text={text.slice(at)} />];
}

/** Splits off the first pieces, at the ends of lines where there are some. */
function piecesOf(text: string, count: number): string[] {
  const pieces: string[] = [];
  for (let at = 0; at < text.length && pieces.length < count;) {
    let piece = text.slice(at, at + PIECE_CHARACTERS);
    if (at + piece.length < text.length)
      piece = piece.slice(0, piece.lastIndexOf("\n") + 1) || piece.replace(/[\ud800-\udbff]$/, "");
    pieces.push(piece);
    at += piece.length;
  }
  return pieces;
}

function Piece({ text, syntax }: Rendered) {
  return useMemo(() => <div>{coloured(text, TOKENS[syntax])}</div>, [text, syntax]);
}

export function Code({ text, syntax }: Rendered) {
  const [count, setCount] = useState(1);
  const pieces = piecesOf(text, count);
  const shown = pieces.reduce((sum, piece) => sum + piece.length, 0);
  return (
    <>
      <pre class={`code code-${syntax}`} tabIndex={0} role="group" aria-label="Value">
        {pieces.map((piece, index) => (
          <Piece key={index} text={piece} syntax={syntax} />
        ))}
      </pre>
      {shown < text.length && (
        <div class="row">
          <Button small onClick={() => setCount(count + 2)}>
            Show more
          </Button>
          <span class="muted">
            {formatPercent(Math.min(0.99, shown / text.length))} of the value is shown.
          </span>
        </div>
      )}
    </>
  );
}
