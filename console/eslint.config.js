import js from "@eslint/js";
import { defineConfig } from "eslint/config";
import ts from "typescript-eslint";

const MARKUP = "/^(innerHTML|outerHTML|insertAdjacentHTML|setHTMLUnsafe|dangerouslySetInnerHTML|srcdoc)$/";

export default defineConfig(
  { ignores: ["test-results"] },
  js.configs.recommended,
  {
    files: ["**/*.{ts,tsx}"],
    extends: [ts.configs.recommendedTypeChecked],
    languageOptions: { parserOptions: { projectService: true } },
    rules: {
      "@typescript-eslint/no-non-null-assertion": "error",
      "@typescript-eslint/switch-exhaustiveness-check": [
        "error",
        { considerDefaultExhaustiveForUnions: true },
      ],
    },
  },
  { rules: { eqeqeq: "error", "no-eval": "error", "max-lines": ["error", 600] } },
  {
    files: ["src/**"],
    rules: {
      "max-lines-per-function": ["error", 75],
      "no-console": "error",
      "no-restricted-syntax": [
        "error",
        {
          selector: `:matches(Identifier, JSXIdentifier)[name=${MARKUP}], Literal[value=${MARKUP}]`,
          message: "Keys, values and names are shown as text, never as markup.",
        },
      ],
    },
  },
  // Playwright reads a fixture's dependencies from the pattern of its first parameter.
  { files: ["tests/**"], rules: { "no-empty-pattern": "off" } },
);
