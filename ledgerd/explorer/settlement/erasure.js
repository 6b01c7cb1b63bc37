// Erases a person from all chains of a carrier's service, after showing what that deletes.

import { fetchJson } from "../lib/api.js";
import { field, pageHeading } from "../lib/components.js";
import { ask, h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { runForm, signingForm, textInput } from "./forms.js";
import { capitalised, listing, section } from "./parts.js";

const COUNTS = [
  ["records", "Records"],
  ["held_calls", "Held calls"],
  ["waiting_calls", "Unbilled calls"],
  ["dead_letters", "Dead letters"],
  ["trunks", "Trunks"],
  ["invoice_checks", "Invoice checks"],
  ["files", "Files"],
  ["on_hold", "Kept by a hold"],
];

async function requestErasure(form, body, signal) {
  const show = (what) =>
    setContent(
      form.querySelector("[data-status]"),
      h("p", { class: "soft" }, `${what}… This takes several seconds per million calls.`),
    );
  show("Searching");
  let progress = await fetchJson("v1/erasure-requests", { body, signal });
  while (!progress.report) {
    show(`Searching ${progress.place}`);
    progress = await fetchJson(`v1/erasure-requests/${progress.request_id}`, { signal });
  }
  return progress.report;
}

const total = (report, name) => report.erased.reduce((sum, place) => sum + place[name], 0);

/** Return the sentences about the charges that an erasure loses; empty if there are none. */
function lostCharges(report) {
  const unbilled = total(report, "waiting_calls");
  const held = total(report, "held_calls");
  return [
    unbilled ? `${f.plural(unbilled, "call")} will never be billed.` : "",
    held
      ? `${f.plural(held, "held call")} will never be billed for any trunk that is still unassigned. To keep the charges, assign the trunks first.`
      : "",
  ]
    .join(" ")
    .trim();
}

function verdict(report) {
  const vaults = f.plural(report.searched, "vault");
  if (report.left.length) {
    return h(
      "div",
      { class: "banner warn", role: "alert" },
      h("p", null, report.dry_run ? "Some data cannot be erased now." : "The erasure is not complete."),
      h(
        "ul",
        null,
        report.left.map((line) => h("li", null, capitalised(line))),
      ),
    );
  }
  if (!report.erased.length)
    return h(
      "p",
      { class: "banner warn", role: "alert" },
      `No data found in ${vaults}. Check the number. It may have been erased already.`,
    );
  return report.dry_run
    ? null
    : h(
        "p",
        { role: "status" },
        `Verified in ${vaults}${report.uncertain.length ? ", except for the following" : ": nothing is left to erase"}.`,
      );
}

function reportPanel(report, ...more) {
  const used = COUNTS.filter(([name]) => total(report, name));
  const columns = [["Place"], ...used.map(([, title]) => [title, "n"])];
  const rows = report.erased.map((place) => [capitalised(place.place), ...used.map(([name]) => f.count(place[name]))]);
  const notes = [...report.uncertain, ...report.notes];
  return section(
    `${report.dry_run ? "Data of" : "Erased:"} ${report.subject}`,
    null,
    verdict(report),
    report.dry_run && lostCharges(report) ? h("p", { class: "banner warn" }, lostCharges(report)) : null,
    rows.length ? listing("Data by place", columns, rows, "") : null,
    notes.length
      ? h(
          "ul",
          { class: "note" },
          notes.map((line) => h("li", null, `${capitalised(line)}.`)),
        )
      : null,
    ...more,
  );
}

/** Show the form in `page`. */
export function mountErasure(page, signal) {
  const result = h("div");

  async function erase(form, request, found) {
    if (!(await ask(`Erase ${found.subject}? This cannot be undone. ${lostCharges(found)}`.trim(), "Erase"))) return;
    await runForm(form, async () => {
      setContent(result);
      setContent(result, reportPanel(await requestErasure(form, request, signal)));
      form.reset();
    });
  }

  const search = (request, form) =>
    runForm(form, async () => {
      setContent(result);
      const found = await requestErasure(form, { ...request, dry_run: true }, signal);
      const button = h(
        "button",
        { type: "button", class: "primary", onclick: () => erase(form, request, found) },
        "Erase",
      );
      setContent(result, reportPanel(found, found.erased.length ? h("p", null, button) : null));
    });

  setContent(
    page,
    pageHeading("Erasure"),
    signingForm(
      "Erase a person",
      search,
      h(
        "p",
        null,
        "Removes a number from all your chains and held calls. Recorded calls keep their times and charges, and your partners keep their own CDRs.",
      ),
      h(
        "div",
        { class: "fields-grid wide" },
        field(
          "Telephone number or SIP address",
          textInput("subject", { required: true, maxlength: 256, placeholder: "e.g. +44 20 7183 8750" }),
        ),
        field("Reason (stored, so leave out the number)", textInput("reason", { required: true, maxlength: 200 })),
      ),
      h("p", { class: "filter-end" }, h("button", { class: "primary" }, "Find data")),
    ),
    result,
  );
}
