const js = require("@eslint/js");

// Clients choose some of the names on the page, so no string may ever be parsed as HTML.
const HTML_SINKS = ["innerHTML", "outerHTML", "insertAdjacentHTML", "createContextualFragment", "parseFromString", "write"];

module.exports = [
  js.configs.recommended,
  {
    rules: {
      eqeqeq: ["error", "always", { null: "ignore" }],
      "max-len": ["error", 120],
      "no-eval": "error",
      "no-implied-eval": "error",
      "no-new-func": "error",
      "no-restricted-properties": ["error", ...HTML_SINKS.map((property) => ({ property }))],
      "no-shadow": "error",
      "no-undef": "off", // TypeScript checks that, and knows the browser's names.
      "prefer-const": "error",
    },
  },
];
