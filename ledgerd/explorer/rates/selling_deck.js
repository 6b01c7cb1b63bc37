// Applies one selling deck to many customers that do not run ledgerd, after one preview.

import { fetchJson } from "../lib/api.js";
import { field, muted, pageHeading } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { readOnlyNote, readUpload, runForm, select, signingForm } from "../settlement/forms.js";
import { capitalised, listing, section } from "../settlement/parts.js";
import { reviewDecks } from "./deck_review.js";
import { productWarning, usualStart } from "./partner_rates.js";
import { productInput } from "./products.js";

const MODES = [
  ["replace", "Full deck: close other codes"],
  ["amend", "Amendment: keep other codes"],
];

const partnerPath = (partner) => `v1/partners/${encodeURIComponent(partner)}`;

/** @param {HTMLElement} page @param {any} status The response to v1/chains. @param {boolean} mayEdit */
export async function mountSellingDeck(page, { chains }, mayEdit) {
  const trunks = Object.values((await fetchJson("v1/trunks")).declared);
  const boxes = chains
    .filter((chain) => chain.view_of && !chain.is_archived)
    .map((chain) => ({
      title: chain.title || chain.partners[0],
      box: h("input", { type: "checkbox", value: chain.partners[0] }),
    }));
  const area = h("div");
  const { input: product, suggestions, suggest } = productInput();
  suggest(trunks.map((trunk) => trunk.product));
  const selectCustomers = () => {
    const carries = (trunk) => trunk.direction !== "outgoing" && (trunk.product ?? "") === product.value.trim();
    for (const { box } of boxes) box.checked = trunks.some((trunk) => trunk.partner === box.value && carries(trunk));
    setContent(area);
  };
  const preview = (values) =>
    runForm(form, async () => {
      const partners = boxes.filter(({ box }) => box.checked).map(({ box }) => box.value);
      await checkOneCurrency(partners);
      const shared = { product: values.product.trim(), mode: values.mode };
      const startOf = async (partner) => {
        if (values.first_day) return values.first_day;
        const { uploads, first_day: firstDay } = await fetchJson(`${partnerPath(partner)}/rates`);
        return usualStart({ uploads, firstDay }, "incoming", shared.product);
      };
      // Empty settings keep one customer's remembered answers from reaching the others.
      const request = {
        ...shared,
        first_day: await startOf(partners[0]),
        direction: "incoming",
        settings: {},
        file: await readUpload(values.file),
      };
      const save = (fields) => applyToAll(page, partners, { ...fields, ...shared }, startOf);
      await reviewDecks(area, {
        partner: partners[0],
        requests: [request],
        label: `Apply to ${f.plural(partners.length, "customer")}`,
        save,
        cautions: partners.map((partner) => productWarning(trunks, partner, shared.product)),
      });
    });
  const form = signingForm(
    "What you charge",
    preview,
    h(
      "div",
      { class: "fields-grid wide" },
      field("Rate deck (CSV or Excel)", h("input", { type: "file", name: "file", required: true })),
      field("Product", product),
      suggestions,
      field("Type of deck", select("mode", MODES)),
      field("Effective day (rows may have later dates)", dateInput("first_day")),
    ),
    h(
      "p",
      { class: "note" },
      "Without an effective day, a customer's first deck prices all its calls, and a later deck takes effect today.",
    ),
    h(
      "p",
      { class: "filter-end" },
      h("button", { type: "button", onclick: selectCustomers }, "Select all customers"),
      muted("Those with a trunk for incoming calls of this product."),
    ),
    h(
      "div",
      { class: "fields-grid customers", role: "group", "aria-label": "Customers" },
      boxes.map(({ title, box }) => h("label", { class: "accept" }, box, h("span", null, title))),
    ),
    h(
      "p",
      { class: "filter-end" },
      h("button", null, "Preview"),
      muted("The preview shows the changes for the first selected customer."),
    ),
  );
  form.addEventListener("input", () => setContent(area));
  setContent(page, pageHeading("One deck for many customers"), mayEdit ? [form, area] : readOnlyNote());
}

/** A deck that names no currency is read in that of each account. */
async function checkOneCurrency(partners) {
  if (!partners.length) throw new Error("Select at least one customer.");
  const settings = await Promise.all(partners.map((partner) => fetchJson(`${partnerPath(partner)}/settings`)));
  const other = settings.find(({ currency }) => currency !== settings[0].currency);
  if (other)
    throw new Error(
      `You charge ${settings[0].partner} in ${settings[0].currency}, but ${other.partner} in ${other.currency}. Select customers with one currency.`,
    );
}

/** Store a deck for each partner. Only the first one's warnings were shown, so the others' are refusals. */
async function applyToAll(page, partners, body, startOf) {
  const progress = h("p", { class: "note", role: "status" });
  /** @type {any[][]} */
  const refused = [];
  setContent(page, pageHeading("One deck for many customers"), progress);
  for (const [done, partner] of partners.entries()) {
    progress.textContent = `Applying the deck to customer ${done + 1} of ${partners.length}. Keep this page open.`;
    await startOf(partner)
      .then((day) =>
        fetchJson(`${partnerPath(partner)}/rates`, {
          body: { ...body, first_day: day, is_confirmed: body.is_confirmed && done === 0 },
        }),
      )
      .catch((error) =>
        refused.push([
          h("a", { href: `#/rates?partner=${partner}` }, partner),
          capitalised(error.document?.summary ?? error.message),
        ]),
      );
  }
  setContent(
    page,
    pageHeading(
      `The deck was applied to ${f.count(partners.length - refused.length)} of ${f.plural(partners.length, "customer")}`,
    ),
    refused.length
      ? section(
          "Not applied",
          muted("Upload it on each customer's page to see its preview"),
          listing("Customers without the deck", [["Customer"], ["Reason", "long"]], refused),
        )
      : null,
    h("p", null, h("a", { href: "#/" }, "All partners"), " · ", h("a", { href: "#/rates" }, "Rates")),
  );
  page.querySelector("h1")?.focus();
}
