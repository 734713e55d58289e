// YAML is checked and written by js-yaml. A value in YAML is shown as it was written, with its comments.

import { DUMP_SCHEMA, YAMLException, dump, parseEvents, realMapTag } from "js-yaml";

import { type Data, Digits } from "./json";

/** The tag for integers or for floats, changed to write the digits that it is given. */
function digitsTag(name: "int" | "float") {
  const tag = DUMP_SCHEMA.lookupScalarTag(`tag:yaml.org,2002:${name}`);
  const identify = (data: unknown) =>
    data instanceof Digits && /[.eE]/.test(data.text) === (name === "float");
  return tag ? [{ ...tag, identify, represent: (digits: Digits) => digits.text }] : [];
}

const SCHEMA = DUMP_SCHEMA.withTags(realMapTag, digitsTag("int"), digitsTag("float"));

/** Says why a text is not YAML, if it is not. */
export function yamlProblem(text: string): string | undefined {
  try {
    parseEvents(text, {});
    return undefined;
  } catch (error) {
    if (!(error instanceof YAMLException)) throw error;
    return error.mark ? `${error.reason} in line ${error.mark.line + 1}` : error.reason;
  }
}

export function printYaml(data: Data): string {
  return dump(data, { schema: SCHEMA, lineWidth: -1, noRefs: true, seqNoIndent: true });
}
