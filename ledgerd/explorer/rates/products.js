// The products for which a partner has rate decks, and the field that suggests them.

import { fetchJson } from "../lib/api.js";
import { h, setContent } from "../lib/dom.js";
import { textInput } from "../settlement/forms.js";

let suggestionLists = 0;

/**
 * Return the products of the decks of a partner without ledgerd, sorted. The default product is an empty text.
 * @param {string} partner @param {string} direction Empty for both.
 * @returns {Promise<string[]>}
 */
export async function fetchProducts(partner, direction) {
  const { uploads } = await fetchJson(`v1/partners/${encodeURIComponent(partner)}/rates`);
  const inForce = uploads.filter((upload) => !upload.undone_ms && (!direction || upload.direction === direction));
  return [...new Set(inForce.map((upload) => upload.product))].sort();
}

/** Return an input for a product, the list of its suggestions, and a function that replaces them. @param {string} [value] */
export function productInput(value) {
  suggestionLists += 1;
  const suggestions = h("datalist", { id: `products-${suggestionLists}` });
  const input = textInput("product", { value, list: suggestions.id, maxlength: 32, placeholder: "default" });
  // A product's name is in lower case, but people type "Standard".
  input.addEventListener("input", () => {
    const { selectionStart, selectionEnd } = input;
    input.value = input.value.toLowerCase();
    input.setSelectionRange(selectionStart, selectionEnd);
  });
  /** @param {(string | undefined)[]} products */
  const suggest = (products) =>
    setContent(
      suggestions,
      [...new Set(products)].filter(Boolean).map((product) => h("option", { value: product })),
    );
  return { input, suggestions, suggest };
}
