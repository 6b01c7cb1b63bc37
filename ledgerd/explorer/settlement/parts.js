// Elements and wording that several settlement pages use.

import { muted } from "../lib/components.js";
import { h, link, table } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { allows } from "../lib/navigation.js";
import { displayName, withDisplayNames } from "../lib/service_menu.js";
import { headlineMoney, isZero, money, periodName } from "./settlement_api.js";

/** Return a panel with a heading, and optionally a link or note beside it. */
export const section = (title, beside, ...content) =>
  h(
    "section",
    { class: "panel", "aria-label": title },
    h("div", { class: "panel-head" }, h("h2", null, title), beside),
    ...content,
  );

/** Return a table whose caption is only for screen readers, or a sentence if there are no rows. */
export const listing = (caption, columns, rows, empty) =>
  rows.length ? table(caption, columns, rows, { hidden: true }) : h("p", { class: "empty-note" }, empty);

/** A longer list shows only this many rows at first, so that what follows it stays within reach. */
export const FIRST_ROWS = 25;

export const showAllButton = (count, onclick) =>
  h("p", { class: "filter-end" }, h("button", { type: "button", onclick }, `Show all ${f.count(count)}`));

/** Return a listing that is shortened and can be filtered if it has many rows. */
export function longListing(caption, columns, rows, empty) {
  if (rows.length <= FIRST_ROWS) return listing(caption, columns, rows, empty);
  const texts = rows.map((row) =>
    row
      .flat(2)
      .map((cell) => cell?.textContent ?? (cell || ""))
      .join(" ")
      .toLowerCase(),
  );
  const list = h("div");
  const filter = h("input", {
    type: "search",
    "aria-label": `Filter ${caption.toLowerCase()}`,
    placeholder: "Filter",
    oninput: () => draw(FIRST_ROWS),
  });
  const draw = (limit) => {
    const matches = rows.filter((_, place) => texts[place].includes(filter.value.trim().toLowerCase()));
    list.replaceChildren(
      listing(caption, columns, matches.slice(0, limit), "Nothing matches this filter."),
      matches.length > limit ? showAllButton(matches.length, () => draw(Infinity)) : "",
    );
  };
  draw(FIRST_ROWS);
  return [h("p", null, filter), list];
}

export const tag = (text, kind = "") => h("span", { class: `tag ${kind}` }, text);
export const capitalised = (text) => text.replace(/^./, (first) => first.toUpperCase());
export const minutes = (seconds) =>
  new Intl.NumberFormat("en", { minimumFractionDigits: 1, maximumFractionDigits: 1 }).format(seconds / 60);
export const CYCLES = { day: "Daily", week: "Weekly", "half-month": "Twice a month", month: "Monthly" };

export const utcMinute = (ms) => `${f.utcHour(ms)} UTC`;

/** Return an amount with a proper minus sign. */
export const amountText = (amount, currency = "") =>
  money(isZero(amount) ? "0" : amount, currency).replace("-", "\u2212");

/** Return who pays whom, as seen by the member `own`. */
export function paymentText({ pays, to, amount, currency }, own) {
  if (isZero(amount)) return `nothing to pay in ${currency}`;
  return `${pays === own ? `you pay ${displayName(to)}` : `${displayName(pays)} pays you`} ${headlineMoney(amount, currency)}`;
}

/** Return a text about payments as a sentence. Members' names keep their case. */
export const asSentence = (text) => text.replace(/^(?:you pay|nothing to) /, capitalised);

export const paymentsText = (payments, own) =>
  payments.map((payment) => paymentText(payment, own)).join(" and ") || "nothing to pay";

/** Return the total of a period or statement, with its adjustments, fees and notes. */
export const totalOf = ({ total, payments }) => (total?.length ? total : payments);

/** Return what the PDF of a period or statement asks for: its total, less any credit on the account. */
export const amountsToPay = (row) =>
  totalOf(row).map((total) => row.bill?.find(({ currency }) => currency === total.currency)?.payment ?? total);

/** Return a remark for each total of which credit on the account covers a part. */
export const creditNotes = ({ bill = [] }) =>
  bill
    .filter(({ total, amount_to_pay: due }) => total !== due)
    .map(({ total, currency }) =>
      h("span", { class: "second" }, `Total before credit: ${headlineMoney(total.replace("-", ""), currency)}`),
    );

/** Return a sentence for each accepted invoice that is owed instead of the partner's charges on a statement. */
export const invoiceTexts = ({ period: own, invoices = [] }) =>
  invoices.map(({ period, reference, currency, total, accepted, is_additional: isAdditional }) => {
    const invoice = `invoice ${reference} of ${headlineMoney(total, currency)}${period === own ? "" : ` for ${periodName(period)}`}`;
    const owed =
      accepted === total
        ? `The accepted ${invoice} is`
        : `The ${headlineMoney(accepted, currency)} that you accepted of ${invoice} is`;
    if (isAdditional) return `${owed} owed in addition.`;
    return `${owed} what you owe, instead of the partner's calls and fees on this statement.`;
  });

export const invoiceNotes = (period) => invoiceTexts(period).map((text) => h("span", { class: "second" }, text));

export const statementPath = (partner, period) => `settlement/statement/${partner}/${period}`;

export const offerPath = ({ partner, id }) => `settlement/offer/${partner}/${id}`;

const OFFER_STATES = {
  agreed: ["accepted", "good"],
  declined: ["declined", "bad"],
  expired: ["expired", ""],
  void: ["superseded", ""],
  earlier: ["superseded", ""],
};

export const offerTag = ({ state, sender, partner }) =>
  tag(...(OFFER_STATES[state] ?? (sender === partner ? ["to review", "warn-tag"] : ["awaiting response", ""])));

const PERIOD_STATES = {
  running: ["in progress", ""],
  due: ["ready to send", "warn-tag"],
  draft: ["draft", ""],
  sent: ["awaiting approval", ""],
  received: ["to review", "warn-tag"],
  agreed: ["agreed", "good"],
  superseded: ["superseded", ""],
};

/** The same if one signature closes a period. */
const CLOSING_STATES = { ...PERIOD_STATES, due: ["to be closed", "warn-tag"], agreed: ["closed", "good"] };

export const periodTag = (state) => tag(...(allows("approve") ? PERIOD_STATES : CLOSING_STATES)[state]);

/** Return the name of the person who signed, and of the carrier. */
export const signer = (member, actor) =>
  actor ? [h("strong", null, actor), ` for ${displayName(member)}`] : h("strong", null, displayName(member));

const STEPS = {
  close: "closed the period",
  send: "sent the statement",
  agree: "approved the statement",
  propose: "proposed the note",
  accept: "accepted",
  reject: "rejected",
  withdraw: "withdrew",
};

/** Return signed steps as a timeline. `amount`: what was signed. */
export const signatureList = (signatures, amount) =>
  h(
    "ol",
    { class: "course" },
    signatures.map((signature) =>
      h(
        "li",
        null,
        h(
          "p",
          null,
          signer(signature.member, signature.actor),
          ` ${STEPS[signature.step] ?? signature.step}: ${amount}`,
          muted(signature.time_ms ? ` · ${f.utcSecond(signature.time_ms)} UTC` : " · time not recorded"),
        ),
        signature.overrides.map((override) => h("p", { class: "warn" }, capitalised(override))),
      ),
    ),
  );

/** Return a warning for each partner whose account could not be read, so that a short list never looks complete. */
export const problemBanners = (problems) =>
  problems.map(({ partner, text }) =>
    h(
      "p",
      { class: "banner warn", role: "alert" },
      `The account with ${displayName(partner)} could not be loaded: ${text}`,
    ),
  );

/** Return whether a gap puts an amount in doubt. The calls of all other gaps are missing from it. */
export const isDoubt = (gap) => ["direction", "reversed", "one-sided", "clock", "lrn"].includes(gap.kind);

/** Return a banner for each reason why the amounts of an account or a statement are in doubt. */
export const doubtBanners = (gaps, prefix = "") =>
  gaps
    .filter(isDoubt)
    .map((gap) =>
      h(
        "p",
        { class: "banner warn", role: "alert" },
        withDisplayNames(`${prefix}${gap.text}.`),
        gap.kind === "clock" ? [" ", link("settlement/corrections", "Shift your times")] : null,
      ),
    );

/** Return a tag for an amount that has not been agreed, if its account is in doubt. */
export const doubtTag = ({ gaps }, { state }) =>
  state !== "agreed" && gaps.some(isDoubt) ? [" ", tag("in doubt", "warn-tag")] : null;
