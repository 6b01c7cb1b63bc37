// Adds partners with their terms and trunks from a spreadsheet, after a preview.

import { fetchJson } from "../lib/api.js";
import { downloadButton, emptyCell, field, muted, pageHeading } from "../lib/components.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { readOnlyNote, readUpload, runForm, signingForm } from "./forms.js";
import { TERM_STARTS } from "../money/payment_terms.js";
import { CYCLES, capitalised, listing, longListing, section, tag } from "./parts.js";

const TEMPLATE = [
  "Partner,Short name,Currency,Billing cycle,Time zone,Payment days,E-mail,Postal address,Trunk,Direction,Product,Addresses,Port,Tech prefix,Number format",
  "Example Customer Ltd,,EUR,month,Europe/Vienna,14,billing@example.net,,,incoming,,203.0.113.7 203.0.113.8,,,international",
  "Example Supplier Inc,supplier,USD,week,UTC,7,,,,outgoing,,198.51.100.0/28,,9901,international",
  "Example Supplier Inc,supplier,,,,,,,,outgoing,premium,198.51.100.0/28,,9902,international",
]
  .map((line) => `${line}\r\n`)
  .join("");
const DIRECTIONS = { incoming: "from the partner", outgoing: "to the partner" };

const send = (body) => fetchJson("v1/partner-sheets", { body });
const countNew = (items) => items.filter((item) => item.is_new).length;
const describeNew = ({ partners, trunks }) =>
  `${f.plural(countNew(partners), "partner")} and ${f.plural(countNew(trunks), "trunk")}`;

/** @param {HTMLElement} page @param {boolean} mayEdit */
export function mountPartnerSheet(page, mayEdit) {
  const area = h("div");
  const showResult = (plan) => {
    setContent(
      page,
      pageHeading(`${describeNew(plan)} were added`),
      h(
        "section",
        { class: "panel own" },
        h("p", null, "A partner's calls have no price until it has a rate deck."),
        h(
          "p",
          null,
          h("a", { href: "#/selling-deck" }, "One deck for many customers"),
          " · ",
          h("a", { href: "#/rates" }, "Suppliers' rates"),
          " · ",
          h("a", { href: "#/" }, "All partners"),
        ),
      ),
    );
    page.querySelector("h1")?.focus();
  };
  const preview = (values) =>
    runForm(form, async () => {
      const file = await readUpload(values.file);
      const plan = await send({ file, is_preview: true });
      setContent(
        area,
        problemList(plan),
        partnerList(plan),
        trunkList(plan),
        plan.problems.length ? null : confirmation(plan, file, showResult),
      );
    });
  const form = signingForm(
    "Partners that do not run ledgerd",
    preview,
    h(
      "p",
      { class: "soft" },
      "Use one row for each trunk. The columns Partner and Currency are required. Existing partners and trunks are not changed.",
    ),
    h(
      "div",
      { class: "fields-grid wide" },
      field("Spreadsheet (CSV or Excel)", h("input", { type: "file", name: "file", required: true })),
    ),
    h(
      "p",
      { class: "filter-end" },
      h("button", null, "Preview"),
      downloadButton("Download an example", "partners.csv", async () => new Blob([TEMPLATE], { type: "text/csv" })),
    ),
  );
  form.addEventListener("input", () => setContent(area));
  setContent(page, pageHeading("Add partners from a spreadsheet"), mayEdit ? [form, area] : readOnlyNote());
}

const stateOf = (item) => (item.is_new ? tag("new", "good") : tag("exists"));

const problemList = ({ problems }) =>
  problems.length
    ? section(
        "Correct these rows",
        muted("Nothing is added until then"),
        listing(
          "Problems",
          [["Row", "n"], ["Column"], ["Problem", "long"]],
          problems.map(({ row, column, text }) => [String(row), column || emptyCell(), capitalised(text)]),
        ),
      )
    : null;

const partnerList = ({ partners }) =>
  section(
    "Partners",
    null,
    longListing(
      "Partners",
      [
        ["Partner", "long"],
        ["You charge in"],
        ["It charges in"],
        ["Billing cycle"],
        ["Time zone"],
        ["Payment days", "n"],
        ["First day"],
        ["Rounding"],
        ["Statements to", "long"],
        ["State"],
      ],
      partners.map((each) => [
        [each.title || each.partner, each.title ? h("span", { class: "second" }, each.partner) : null],
        each.currency,
        each.their_currency,
        CYCLES[each.cycle],
        each.billing_timezone,
        [String(each.payment_days), h("span", { class: "second" }, each.is_new ? TERM_STARTS[each.counts_from] : "")],
        each.first_day,
        each.call_rounding,
        [each.email || emptyCell(), h("span", { class: "second" }, each.postal_address)],
        each.has_new_details ? tag("new details", "good") : stateOf(each),
      ]),
      "No valid partners.",
    ),
  );

const trunkList = ({ trunks }) =>
  section(
    "Trunks",
    null,
    longListing(
      "Trunks",
      [
        ["Row", "n"],
        ["Trunk"],
        ["Partner"],
        ["Calls"],
        ["Product"],
        ["Addresses", "long"],
        ["Port"],
        ["Tech prefix"],
        ["Number format"],
        ["State"],
      ],
      trunks.map(({ row, name, trunk, ...each }) => [
        String(row),
        name,
        trunk.partner,
        DIRECTIONS[trunk.direction] ?? "both ways",
        trunk.product ?? muted("default"),
        trunk.address?.join(", ") ?? muted("any"),
        trunk.port ? String(trunk.port) : muted("any"),
        trunk.tech_prefix ?? emptyCell(),
        trunk.number_format ?? muted("inferred"),
        stateOf(each),
      ]),
      "No trunks. You can add them later.",
    ),
  );

function confirmation(plan, file, done) {
  const warning = plan.unused.length
    ? h("p", { class: "banner warn", role: "alert" }, `Not read: ${plan.unused.join(", ")}.`)
    : null;
  const details = plan.partners.filter((each) => each.has_new_details).length;
  if (!countNew(plan.partners) && !countNew(plan.trunks) && !details)
    return [warning, h("p", { class: "panel empty-note" }, "All these partners and trunks already exist.")];
  return signingForm(
    "Confirm",
    (_, form) => runForm(form, async () => done(await send({ file, ignores_unused: true, is_confirmed: true }))),
    plan.warnings.map(({ row, text }) => h("p", { class: "banner warn", role: "alert" }, `Row ${row}: ${text}.`)),
    plan.warnings.length
      ? h(
          "label",
          { class: "accept" },
          h("input", { type: "checkbox", required: true }),
          h("span", null, "These products are correct"),
        )
      : null,
    warning,
    warning &&
      h(
        "label",
        { class: "accept" },
        h("input", { type: "checkbox", required: true }),
        h("span", null, "These are not needed"),
      ),
    h(
      "p",
      { class: "filter-end" },
      h(
        "button",
        { class: "primary" },
        `Add ${describeNew(plan)}${details ? `, and the details of ${f.plural(details, "partner")}` : ""}`,
      ),
    ),
  );
}
