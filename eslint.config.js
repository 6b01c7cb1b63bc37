// Lints our JavaScript. That of release 1.0.0, which tsconfig.json lists, is only checked for undefined names.

import { readFileSync } from "node:fs";
import js from "@eslint/js";
import globals from "globals";

const { exclude } = JSON.parse(readFileSync(new URL("tsconfig.json", import.meta.url), "utf8"));

export default [
  { ignores: ["ledgerd/explorer/vendor/"] },
  { languageOptions: { globals: globals.browser }, rules: { "no-undef": "error" } },
  {
    ignores: exclude,
    rules: { ...js.configs.recommended.rules, eqeqeq: "error", "no-alert": "error", "no-var": "error", "prefer-const": "error" },
  },
];
