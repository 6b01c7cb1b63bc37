// Lints the same files that tsc checks: all JavaScript except that of release 1.0.0, which tsconfig.json lists.

import { readFileSync } from "node:fs";
import js from "@eslint/js";
import globals from "globals";

const { exclude } = JSON.parse(readFileSync(new URL("tsconfig.json", import.meta.url), "utf8"));

export default [
  { ignores: exclude },
  js.configs.recommended,
  {
    languageOptions: { globals: globals.browser },
    rules: { eqeqeq: "error", "no-alert": "error", "no-var": "error", "prefer-const": "error" },
  },
];
