// Checks a supplier's invoice or call file against the account, and lists the earlier checks.

import { fetchFile, fetchJson, serviceUrl, viewUrl } from "../lib/api.js";
import { field, pageHeading, save } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h, resumeFocus, setContent, table } from "../lib/dom.js";
import { displayName, withDisplayNames } from "../lib/service_menu.js";
import { tokenWith } from "../lib/sign_in.js";
import { acceptFiles, progressBar, uploadedFile } from "../lib/uploads.js";
import { periodOf } from "./disputes.js";
import { controlField, controlValue, runForm, select, signingForm, statusArea, textInput } from "./forms.js";
import { settlementPage } from "./frame.js";
import { amountText, listing, section, tag, utcMinute } from "./parts.js";
import { headlineMoney, periodName, requestSettlement } from "./settlement_api.js";

const TITLE = "Supplier invoices";
const KINDS = { invoice: "Invoice", calls: "Call file" };
const STATES = {
  provisional: ["provisional", "warn-tag"],
  disputed: ["disputed", "bad"],
  clear: ["nothing to dispute", "good"],
  resolved: ["resolved", "good"],
  superseded: ["superseded", ""],
};
const stateTag = (check) => (check.is_booked ? tag("accepted", "good") : tag(...STATES[check.state]));
const chainName = () => location.pathname.split("/").at(-2);
const checksPath = () => `${serviceUrl()}v1/chains/${chainName()}/invoice-checks`;
const periodOfCheck = (check) => check.period || periodOf(check);
const daysOf = (check) =>
  periodName(check.first_day === check.last_day ? check.first_day : `${check.first_day}..${check.last_day}`);
const bookingUrl = (check) =>
  serviceUrl() +
  viewUrl("account", {
    partner: check.partner,
    currency: check.currency,
    invoice: periodOfCheck(check),
    amount: check.net_total,
    invoice_number: check.invoice_number,
    invoice_days: `${check.first_day}..${check.last_day}`,
  });
const note = (text) => h("p", { class: "panel empty-note" }, text);

export const showInvoices = settlementPage(TITLE, async (page, { query, session }, signal) => {
  if (!serviceUrl()) {
    setContent(page, pageHeading(TITLE), note("Invoices can be checked here only in a carrier's service."));
    return TITLE;
  }
  const [result, list] = [h("div"), h("div")];
  const showList = async () => setContent(list, checkList((await fetchJson(checksPath(), { signal })).checks));
  const show = async (answer, retry) => {
    const isRedrawn = result.hasChildNodes();
    setContent(result, resultPanels(answer, session, retry, show));
    if (isRedrawn) resumeFocus(result.querySelector("[role=alert], h2"));
    await showList();
  };
  const { accounts } = await requestSettlement("/accounts", { signal });
  const mayCheck = session.maySign && session.roles.includes("private");
  setContent(
    page,
    pageHeading(TITLE),
    !accounts.length
      ? note("You have no account with a partner yet.")
      : mayCheck
        ? uploadForm(accounts, show)
        : note(
            `Checking a file requires ${tokenWith("settle private")}, because the findings may contain telephone numbers.`,
          ),
    result,
    list,
  );
  await (query.check
    ? show(await fetchJson(`${checksPath()}/${encodeURIComponent(query.check)}`, { signal }))
    : showList());
  return TITLE;
});

function uploadForm(accounts, show) {
  const partner = select(
    "partner",
    accounts.map((account) => [account.partner, displayName(account.partner)]),
  );
  const check = (file, settings = {}) =>
    runForm(form, async () => {
      form.scrollIntoView({ block: "nearest" });
      const result = await file.run(
        `invoice-checks/${chainName()}`,
        { partner: partner.value, ...settings },
        progressBar(form),
      );
      const { kind, answers = [], invoice_number: number = "" } = settings;
      await show(result, {
        kind,
        answers,
        number,
        choices: result.outcome.choices,
        run: (changed) => check(file, { answers, invoice_number: number, ...changed }),
      });
    });
  const input = h("input", { type: "file", name: "file" });
  const form = signingForm(
    "Check an invoice or call file",
    () => {},
    h(
      "p",
      { class: "soft" },
      "Drop the supplier's file here: PDF, CSV, Excel or XML. It is checked against your stored calls and the rates in force.",
    ),
    h(
      "div",
      { class: "fields-grid wide" },
      accounts.length > 1 ? field("Partner", partner) : null,
      field("Invoice or call file", input),
    ),
  );
  acceptFiles(form, (files) => {
    if (files.length === 1) check(uploadedFile(files[0]));
    else runForm(form, () => Promise.reject(new Error("Drop one file at a time.")));
  });
  return form;
}

const checkList = (checks) =>
  section(
    "Checked files",
    null,
    listing(
      "Checked files",
      [
        ["Period"],
        ["Partner"],
        ["File"],
        ["State"],
        ["Supplier", "n"],
        ["Expected", "n"],
        ["Difference", "n"],
        ["Checked by"],
      ],
      checks.map((check) => [
        h("a", { href: viewUrl("settlement/invoices", { check: check.id }) }, daysOf(check)),
        displayName(check.partner),
        [KINDS[check.kind], check.invoice_number ? h("span", { class: "second" }, check.invoice_number) : null],
        stateTag(check),
        amountText(check.amount_theirs, check.currency),
        amountText(check.amount_ours, check.currency),
        [
          amountText(check.difference, check.currency),
          check.disputed_charges
            ? h(
                "span",
                { class: "second" },
                "and ",
                amountText(check.disputed_charges, check.currency),
                " in other charges",
              )
            : null,
        ],
        check.checked_by,
      ]),
      "No files have been checked yet.",
    ),
  );

const textTable = ({ title, names, rows, text_columns: textColumns }) =>
  table(
    title,
    names.map((name, column) => [name, column < textColumns ? null : "n"]),
    rows,
  );
const sentences = (texts) =>
  h(
    "ul",
    { class: "gaps" },
    texts.map((text) => h("li", null, text)),
  );

function otherInvoicesNote({ other_invoices: others, currency, is_booked: isBooked }) {
  if (!others.length) return null;
  const names = others.map(({ number, total }) => `${number} of ${headlineMoney(total, currency)}`);
  const booked = `The books ${isBooked ? "also" : "already"} have invoice ${names.join(" and invoice ")} for these days.`;
  return isBooked
    ? h("p", null, booked)
    : h(
        "p",
        { class: "banner warn" },
        `${booked} This one has not been accepted. It can replace an accepted invoice, or be owed in addition.`,
      );
}

/** `retry` is set while the page still has the file. */
function resultPanels({ check, outcome }, session, retry, show) {
  if (!check)
    return [h("p", { class: "banner warn", role: "alert" }, outcome.refusal), settingsForm(outcome, retry, true)];
  const findings = outcome?.findings;
  const verdict = findings?.verdict ?? `Difference: ${amountText(check.difference, check.currency)}`;
  const summary = section(
    `${KINDS[check.kind]}${check.invoice_number ? ` ${check.invoice_number}` : ""} from ${displayName(check.partner)}, ${daysOf(check)}`,
    stateTag(check),
    check.is_booked
      ? h("p", null, h("strong", null, "The invoice has been accepted."), ` Its check says: ${verdict}`)
      : h("p", null, h("strong", null, verdict)),
    otherInvoicesNote(check),
    h(
      "p",
      { class: "note" },
      `Checked by ${check.checked_by}, ${utcMinute(check.checked_ms)}. `,
      check.resolved_by ? `Resolved by ${check.resolved_by}, ${utcMinute(check.resolved_ms)}. ` : "",
      (findings && check.is_booked ? "" : findings?.package_note) ??
        (check.is_erased
          ? "The findings and the dispute package were deleted by an erasure. Check the file again to replace them."
          : `The findings and the dispute package require ${tokenWith("settle private")}.`),
    ),
    actions(check, session, () => fetchJson(`${checksPath()}/${check.id}`).then(show)),
  );
  if (!findings) return summary;
  const answer = ({ label, choices, id }) =>
    h(
      "button",
      {
        type: "button",
        onclick: () => retry.run({ kind: check.kind, choices, answers: id ? [...retry.answers, id] : retry.answers }),
      },
      label,
    );
  return [
    summary,
    findings.questions.length && !check.is_booked
      ? section(
          "Confirm before you rely on this result",
          null,
          findings.questions.map(({ text, answers }) => [
            h("p", null, withDisplayNames(text)),
            retry &&
              h(
                "p",
                null,
                answers.map((each) => [answer(each), " "]),
              ),
          ]),
          retry ? null : h("p", { class: "note" }, "Drop the file again to answer."),
        )
      : null,
    section(
      findings.lines_title,
      null,
      listing(
        findings.lines_title,
        findings.line_names.map((name, column) => [name, column ? "n" : "long"]),
        findings.lines.map((line) => [
          [line.name, line.reasons.map((reason) => h("p", { class: "note" }, reason))],
          ...line.cells,
        ]),
        "No lines.",
      ),
      sentences(findings.notes),
    ),
    h(
      "details",
      { class: "panel" },
      h("summary", null, "How the file was read"),
      sentences(findings.settled),
      [...findings.reconciliations, ...findings.details].map(textTable),
    ),
    retry && settingsForm(outcome, retry, false),
  ];
}

function actions(check, session, refresh) {
  const path = `${checksPath()}/${check.id}`;
  const button = (label, action) => [h("button", { type: "button", onclick: () => runForm(area, action) }, label), " "];
  const purpose = check.state === "clear" ? "review" : "dispute";
  const area = h(
    "div",
    null,
    h(
      "p",
      null,
      check.has_package && session.roles.includes("private")
        ? button(`Download the ${purpose} package`, async () =>
            save(`${purpose}-${check.partner}-${check.first_day}.zip`, await fetchFile(`${path}/package`)),
          )
        : null,
      check.state === "disputed" && !check.is_booked && session.maySign
        ? button("Mark as resolved", () => fetchJson(`${path}/resolution`, { body: {} }).then(refresh))
        : null,
      check.kind === "invoice" && !check.is_booked && session.maySign
        ? h("a", { href: bookingUrl(check) }, "Accept the invoice, or hold back a part")
        : null,
    ),
    statusArea(),
  );
  return area;
}

/** Return the form with which the user says what the file is, which days it covers, and how to read it. */
function settingsForm({ files, findings, controls = [] }, { kind, number, choices, run }, isOpen) {
  const [first, last] = choices.period?.includes("..") ? choices.period.split("..") : [];
  const lists = Object.entries(files).flatMap(([role, { names, columns }]) =>
    (names.length ? columns : []).map((column) => ({ ...column, key: `${role}_columns`, names })),
  );
  const submit = (values) => {
    const changed = { ...choices, period: values.first && values.last ? `${values.first}..${values.last}` : "" };
    for (const control of controls) changed[control.field] = controlValue(control, values[control.field]);
    for (const key of ["invoice_columns", "theirs_columns"]) if (key.split("_")[0] in files) changed[key] = {};
    for (const { key, field: name } of lists)
      if (values[`${key}.${name}`]) changed[key][name] = values[`${key}.${name}`];
    run({ kind: values.kind || null, choices: changed, invoice_number: values.invoice_number });
  };
  const columnField = ({ key, field: name, label, column, names }) =>
    field(
      `${key === "invoice_columns" ? "Invoice" : "Supplier's calls"}: ${label}`,
      select(
        `${key}.${name}`,
        [["", column ? `${column} (auto)` : "Automatic"], ...names.map((each) => [each, each])],
        choices[key]?.[name],
      ),
    );
  return h(
    "details",
    { class: "panel", open: isOpen },
    h("summary", null, "Read the file differently"),
    signingForm(
      "Settings",
      submit,
      h(
        "p",
        { class: "soft" },
        "These settings, apart from the kind of file, the days and the number, are saved for this partner's next file.",
      ),
      h(
        "div",
        { class: "fields-grid" },
        field("The file is", select("kind", [["", "Automatic"], ...Object.entries(KINDS)], kind)),
        field("First day", dateInput("first", { value: first })),
        field("Last day", dateInput("last", { value: last })),
        field(
          "Invoice number",
          textInput("invoice_number", { value: number, placeholder: findings?.invoice_number, maxlength: 100 }),
        ),
        controls.map((control) => controlField(control, choices[control.field])),
        lists.map(columnField),
      ),
      h("p", { class: "filter-end" }, h("button", null, "Check again")),
    ),
  );
}
