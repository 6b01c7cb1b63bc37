// The choice of a partner and a product in each row of an unknown trunk, and the button that assigns all chosen rows.

import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { fetchProducts } from "../rates/products.js";
import { options, select } from "../settlement/forms.js";
import { errorText } from "../settlement/settlement_api.js";
import { guessPartner } from "./partner_names.js";
import { shortPreview, unusedName } from "./trunk_form.js";
import { labelOf } from "./trunk_list.js";

/**
 * @typedef {import("./trunk_list.js").Entry} Entry
 * @typedef {{partner: string, product: string}} Choice
 * @typedef {{entry: Entry} & Choice} Assignment
 * @typedef {{entry: Entry, form: HTMLFormElement, preview: HTMLElement, loaded: Promise<void>}} Row
 */

/**
 * @param {{owners: string[][], own: string, unshared: string[], isTaken: (name: string) => boolean,
 *   assign: (assignments: Assignment[]) => Promise<void>}} page `assign` reports its own errors.
 */
export function trunkChoices({ owners, own, unshared, isTaken, assign }) {
  const partners = owners.filter(([name]) => name && name !== own);
  /** They outlast the assignment of another row. @type {Map<string, Choice>} */
  const choices = new Map();
  /** They outlast a change of the filter. @type {Map<string, Row>} */
  const rows = new Map();
  const assignAllButton = h("button", { type: "button", class: "primary", onclick: () => submit(chosenRows()) });
  let previews = Promise.resolve();
  let isAssigning = false;

  /** @param {Entry} entry @returns {Choice} */
  function choiceOf({ trunk }) {
    const key = JSON.stringify(trunk);
    const choice = choices.get(key) ?? {
      partner: guessPartner(Object.values(trunk.fields ?? {}), partners),
      product: "",
    };
    choices.set(key, choice);
    return choice;
  }

  /** Rows that the filter hides are not in the list, and so are never assigned unseen. */
  const chosenRows = () =>
    [...rows.values()].filter(({ entry, form }) => form.closest(".trunk-rows") && choiceOf(entry).partner);

  function updateButton() {
    const count = chosenRows().length;
    assignAllButton.hidden = count < 2;
    setContent(assignAllButton, `Assign ${f.plural(count, "chosen trunk")}`);
  }

  /** @param {Row[]} chosen */
  async function submit(chosen) {
    if (isAssigning) return;
    isAssigning = true;
    assignAllButton.disabled = true;
    try {
      // Whether a product is required is known only once the partner's decks are.
      await Promise.all(chosen.map((row) => row.loaded));
      if (chosen.every(({ form }) => form.reportValidity()))
        await assign(chosen.map(({ entry }) => ({ entry, ...choiceOf(entry) })));
    } finally {
      isAssigning = false;
      assignAllButton.disabled = false;
    }
  }

  /** Show how one of a row's calls would be priced. One is asked for at a time, so that an assignment need not wait. @param {Row} row */
  function showPreview({ entry, form, preview }) {
    const { partner, product } = choiceOf(entry);
    const isCurrent = () => partner === choiceOf(entry).partner && product === choiceOf(entry).product;
    setContent(preview);
    if (!entry.waiting || partner === own || !form.checkValidity()) return;
    previews = previews.then(async () => {
      if (!isCurrent() || ![...rows.values()].some((row) => row.form === form)) return;
      const trunk = { ...entry.trunk, partner, product };
      const content = await shortPreview(unusedName(partner, isTaken), trunk).catch(warningLine);
      if (isCurrent()) setContent(preview, content);
    });
  }

  /** Offer the products of the chosen partner's decks, if they have any. @param {Row} row */
  async function loadProducts(row) {
    const choice = choiceOf(row.entry);
    const { partner } = choice;
    const list = row.form.querySelector("select[name=product]");
    showProducts(list, [], "");
    setContent(row.preview);
    try {
      const products = unshared.includes(partner) ? await fetchProducts(partner, row.entry.trunk.direction) : [];
      if (partner !== choice.partner) return;
      showProducts(list, products, choice.product);
      showPreview(row);
    } catch (error) {
      setContent(row.preview, warningLine(error));
    }
  }

  /** @param {Entry} entry @returns {Row} */
  function createRow(entry) {
    const choice = choiceOf(entry);
    const subject = [labelOf(entry), entry.trunk.direction].filter(Boolean).join(", ");
    const partner = select("partner", owners, choice.partner);
    Object.assign(partner, { required: true, ariaLabel: `Partner for ${subject}` });
    const product = h("select", { name: "product", "aria-label": `Product for ${subject}` });
    const onchange = ({ target }) => {
      choice.partner = partner.value;
      choice.product = target === product ? product.value : "";
      if (target === product) showPreview(row);
      else row.loaded = loadProducts(row);
      updateButton();
    };
    const onsubmit = (event) => {
      event.preventDefault();
      submit([row]);
    };
    const form = h("form", { class: "assign", onchange, onsubmit }, partner, product, h("button", null, "Assign"));
    const row = { entry, form, preview: h("div", { role: "status" }), loaded: Promise.resolve() };
    row.loaded = loadProducts(row);
    return row;
  }

  /** Return the form that assigns an unknown trunk, and its sample call. @param {Entry} entry */
  function cellOf(entry) {
    const key = JSON.stringify(entry.trunk);
    const row = rows.get(key) ?? createRow(entry);
    rows.set(key, row);
    return [row.form, row.preview];
  }

  return {
    assignAllButton,
    cellOf,
    choiceOf,
    updateButton,
    discardRows: () => rows.clear(),
    /** @param {Entry} entry */
    forget: ({ trunk }) => choices.delete(JSON.stringify(trunk)),
  };
}

const warningLine = (error) => h("span", { class: "second warn" }, errorText(error));

/** Fill the list of a row. A choice is required if there is no default deck. @param {any} list @param {string[]} products @param {string} chosen */
function showProducts(list, products, chosen) {
  const named = products.filter(Boolean);
  list.hidden = !named.length;
  list.required = named.length > 0 && !products.includes("");
  const blank = ["", list.required ? "Choose the product…" : "Default product"];
  setContent(list, options([blank, ...named.map((name) => [name, name])], chosen));
}
