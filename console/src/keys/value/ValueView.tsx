// A value in the format that suits it, or in the one that the address names.
import { useMemo } from "preact/hooks";
import { escapeText } from "../../lib/bytes";
import { hrefWith, navigate, useRoute } from "../../lib/route";
import { Button, Empty, Name, Notice, toast } from "../../ui";
import { download, fileName } from "../files";
import type { Key } from "../key";
import { Code } from "./Code";
import { bestFormat, type Content, contentOf, type Format, FORMATS, render } from "./formats";
import { encryptionOf } from "./kubernetes";

const EXTENSIONS: Partial<Record<Content, string>> = { text: "txt", json: "json", yaml: "yaml" };

export function ValueView({ of, value }: { of: Key; value: Uint8Array }) {
  const content = useMemo(() => contentOf(value), [value]);
  const formats = Object.keys(FORMATS) as Format[];
  const chosen = useRoute().params.get("format");
  const format = formats.find((name) => name === chosen) ?? bestFormat(content);
  const rendered = useMemo(() => render(value, format), [value, format]);
  if (value.length === 0) return <Empty title="The value is empty" />;

  const choose = (name: Format) => navigate(hrefWith({ format: name }), { replace: true });
  const copy = () =>
    void navigator.clipboard.writeText(rendered.text).then(
      () => toast(`Copied as ${FORMATS[rendered.problem ? "text" : format]}.`),
      () => toast("The browser did not permit copying.", "warning"),
    );
  const encryption = encryptionOf(value);
  return (
    <>
      <div class="row value-tools">
        <div class="segments" role="group" aria-label="Format">
          {formats.map((name) => (
            <button key={name} type="button" aria-pressed={name === format} onClick={() => choose(name)}>
              {FORMATS[name]}
            </button>
          ))}
        </div>
        <span class="muted">{content === "kubernetes" && "Kubernetes protobuf"}</span>
        {isSecureContext && (
          <Button small kind="quiet" onClick={copy}>
            Copy
          </Button>
        )}
        <Button
          small
          kind="quiet"
          onClick={() => download(fileName(of, EXTENSIONS[content] ?? "bin"), [value])}
        >
          Download
        </Button>
      </div>
      {encryption && (
        <Notice title="Kubernetes has encrypted this value.">
          Only its API server can read it, with the provider {encryption.provider}
          {encryption.key && (
            <>
              {" "}
              and the key <Name value={encryption.key} />
            </>
          )}
          .
        </Notice>
      )}
      {rendered.problem && (
        <Notice tone="warning">
          This is shown as text, because it can't be shown as {FORMATS[format]}:{" "}
          {escapeText(rendered.problem)}.
        </Notice>
      )}
      <Code key={format} {...rendered} />
    </>
  );
}
