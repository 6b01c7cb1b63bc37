// Looks up a number's rate at every supplier and for every customer, and links to each partner's rates.

import { fetchJson } from "../lib/api.js";
import { emptyCell, field, muted, pageHeading } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { runForm, signingForm, textInput } from "../settlement/forms.js";
import { listing, longListing, section } from "../settlement/parts.js";
import { rateCell } from "./deck_preview.js";

/** @param {HTMLElement} page @param {any} status the response to v1/chains */
export function mountNumberRates(page, { chains }) {
  const results = h("div");
  const lookUp = (body, form) =>
    runForm(form, async () => {
      setContent(results);
      setContent(results, resultView(await fetchJson("v1/rates/lookup", { body })));
    });
  const partners = chains
    .filter((chain) => chain.state === "running")
    .flatMap((chain) =>
      chain.partners.map((partner) =>
        chain.kind === "own"
          ? [h("a", { href: `#/rates?partner=${partner}` }, displayName(partner)), "Uploading a deck"]
          : [h("a", { href: `chains/${chain.name}/#/settlement/rates` }, partner), "Rate notice"],
      ),
    );
  setContent(
    page,
    pageHeading("Rates"),
    signingForm(
      "Look up a number",
      lookUp,
      h(
        "div",
        { class: "fields-grid" },
        field(
          "Number or prefix",
          textInput("number", { type: "tel", required: true, placeholder: "e.g. +44 20 7946 0123" }),
        ),
        field("Day (UTC)", dateInput("day", { value: f.utcDay(Date.now()) })),
      ),
      h("p", { class: "filter-end" }, h("button", { class: "primary" }, "Look up")),
    ),
    results,
    section(
      "Change a partner's rates",
      h("a", { href: "#/selling-deck" }, "One deck for many customers"),
      longListing("Partners", [["Partner", "long"], ["Rates change by"]], partners, "No partners yet."),
    ),
  );
}

function resultView({ rates, missing_chains: missing }) {
  const columns = [
    ["Partner"],
    ["Code"],
    ["Destination", "long"],
    ["Rate per minute", "n"],
    ["Valid, UTC"],
    ["Source", "long"],
  ];
  const side = (title, direction) =>
    section(
      title,
      null,
      listing(
        `Rates of ${title.toLowerCase()}`,
        columns,
        rates.filter((entry) => entry.direction === direction).map(rateRow),
        `No ${title.toLowerCase()} have rates.`,
      ),
    );
  return [
    missing.length
      ? h(
          "p",
          { class: "banner warn" },
          `These chains are not running, so their rates are missing: ${missing.join(", ")}.`,
        )
      : null,
    side("Suppliers", "outgoing"),
    side("Customers", "incoming"),
  ];
}

function rateRow(entry) {
  const second = (text) => h("span", { class: "second" }, text);
  const partner = [displayName(entry.partner), second(entry.product)];
  if (!entry.rate) return [partner, emptyCell(), emptyCell(), muted("no rate"), emptyCell(), emptyCell()];
  const { rate, terms } = entry.rate;
  return [
    partner,
    `+${entry.prefix}`,
    entry.destination || emptyCell(),
    rateCell({ rate: terms ? `${rate} ${entry.currency}` : rate, terms }),
    [
      entry.from_ms && `from ${f.utcHour(entry.from_ms)}`,
      entry.until_ms && second(`until ${f.utcHour(entry.until_ms)}`),
    ],
    entry.file ? [entry.file, second(`upload ${entry.upload}, row ${entry.row}`)] : "Account terms",
  ];
}
