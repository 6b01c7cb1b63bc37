// Lists, enters and imports the exchange rates by which the Traffic page converts amounts.

import { fetchJson, queryString, viewUrl } from "../lib/api.js";
import { field, pageHeading } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h, link, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { readOnlyNote, readUpload, runForm, signingForm, textInput } from "../settlement/forms.js";
import { listing, section } from "../settlement/parts.js";

export async function mountExchangeRates(page, { currency, mayEdit }, notice = "") {
  const { rates } = await fetchJson(`v1/exchange-rates${queryString({ currency })}`);
  const reload = (text) => mountExchangeRates(page, { currency, mayEdit }, text);
  const enter = (body) =>
    runForm(entryForm, async () => {
      await fetchJson("v1/exchange-rates", { body });
      await reload(body.rate ? "The rate was saved." : "The rate was removed.");
    });
  const upload = ({ file }, form) =>
    runForm(form, async () => {
      const saved = await fetchJson("v1/exchange-rates/import", { body: await readUpload(file) });
      await reload(`Imported ${f.plural(saved.count, "rate")} from ${saved.first_day} to ${saved.last_day}.`);
    });
  const input = (label, name, attributes) => field(label, textInput(name, { required: true, ...attributes }));
  const entryForm = signingForm(
    "Enter a rate",
    enter,
    h(
      "div",
      { class: "filter-row" },
      field("Valid from (UTC)", dateInput("day", { required: true, value: `${f.utcDay(Date.now()).slice(0, 7)}-01` })),
      input("One unit of", "base", { value: "EUR", maxlength: 3 }),
      input("Is worth", "rate", { inputmode: "decimal", placeholder: "e.g. 1.0842" }),
      input("In currency", "currency", { maxlength: 3, placeholder: "e.g. USD" }),
      h("button", { class: "primary" }, "Save the rate"),
    ),
  );
  const importForm = signingForm(
    "Import the European Central Bank's rates",
    upload,
    h(
      "div",
      { class: "filter-row wide" },
      input("eurofxref or eurofxref-hist, as CSV or ZIP", "file", { type: "file" }),
      h("button", null, "Import"),
    ),
  );
  const rows = rates.map((rate) => [
    rate.day,
    `1 ${rate.base} = ${rate.rate} ${rate.currency}`,
    [
      currency ? null : h("a", { href: viewUrl("exchange-rates", { currency: rate.currency }) }, "History"),
      " ",
      mayEdit
        ? h("button", { type: "button", class: "plain", onclick: () => enter({ ...rate, rate: "" }) }, "Remove")
        : null,
    ],
  ]);
  page.classList.add("traffic");
  setContent(
    page,
    pageHeading("Exchange rates"),
    h(
      "p",
      null,
      "The ",
      link("traffic", "Traffic page"),
      " converts each call at the rate of its day. A rate applies until the next one, but for at most 31 days. Accounts stay in their own currency.",
    ),
    notice ? h("p", { class: "banner", role: "status" }, notice) : null,
    section(
      currency ? `Rates of ${currency}` : "Latest rates",
      currency ? link("exchange-rates", "All currencies") : null,
      listing("Exchange rates", [["Valid from"], ["Rate", "long"], ["Actions"]], rows, "No exchange rates yet."),
    ),
    mayEdit ? [importForm, entryForm] : readOnlyNote(),
  );
}
