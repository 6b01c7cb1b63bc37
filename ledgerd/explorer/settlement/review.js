// The page on which a statement is reviewed and signed: its lines beside ours, disputes, gaps, and the amount to pay.

import { queryString, serviceUrl, viewUrl } from "../lib/api.js";
import { downloadButton, emptyCell, field, fullId, pageHeading } from "../lib/components.js";
import { h, link, setContent, table } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { allows } from "../lib/navigation.js";
import { displayName, withDisplayNames } from "../lib/service_menu.js";
import { owingText, readPeriodBalances } from "../money/positions.js";
import {
  headlineAmount,
  isZero,
  money,
  periodName,
  refreshRegularly,
  requestFile,
  requestSettlement,
  signedMoney,
  sumAmounts,
} from "./settlement_api.js";
import { namesFor, readContacts, storeAddress, storedAddress } from "./addresses.js";
import { disputesTable } from "./disputes.js";
import { readOnlyNote, runForm, signingForm, submitStep } from "./forms.js";
import { settlementPage } from "./frame.js";
import {
  amountText,
  amountsToPay,
  capitalised,
  doubtBanners,
  invoiceTexts,
  isDoubt,
  minutes,
  paymentsText,
  periodTag,
  section,
  signatureList,
  statementPath,
} from "./parts.js";
import { lacksTrunk, operatorCommand, readProposals, remedyLink, unknownTrunks } from "./reconciliation.js";
import { gapList } from "./statements.js";

export const showReview = settlementPage("Statements", async (page, { partner, period, query, session }, signal) => {
  let isDraft = query.draft === "true";
  let shown;
  const request = () =>
    requestSettlement(
      `/statements/${partner}/${period}${queryString(isDraft ? { draft: "true" } : { in_order: "true" })}`,
      { signal },
    );
  const draw = async (review) => {
    const { disputes } = await requestSettlement("/disputes", { signal });
    const proposals = serviceUrl() && review.obstacles.some(lacksTrunk) ? await readProposals(signal) : [];
    const isBooked = serviceUrl() && review.state === "agreed";
    const balances = isBooked ? (await readPeriodBalances(partner, signal)).filter((row) => row.period === period) : [];
    const number = balances[0]?.statement;
    shown = review;
    const isReplaced = query.digest && !review.digest.startsWith(query.digest);
    setContent(
      page,
      isReplaced
        ? h(
            "p",
            { class: "banner warn", role: "alert" },
            "Statement " +
              `${query.digest.slice(0, 12)} is not in force. The current statement for the same period is shown instead.`,
          )
        : null,
      reviewView({ ...review, proposals, number, balances }, disputes, session, async () => {
        isDraft = false;
        history.replaceState(history.state, "", `#/${statementPath(partner, period)}`);
        await draw(await request());
        page.querySelector("h1").focus();
      }),
    );
  };
  await draw(await request());
  // Figures never change under a user who can sign them: the page only updates itself while it is waiting.
  refreshRegularly(signal, async () => {
    if (shown.state === "agreed" || (shown.state !== "sent" && !isBlocked(shown))) return;
    const review = await request().catch(() => shown);
    if (JSON.stringify(review) !== JSON.stringify(shown)) await draw(review).catch(() => {});
  });
  return `Statement with ${displayName(partner)}, ${periodName(period)}`;
});

const isBlocked = (review) => review.obstacles.some((obstacle) => !obstacle.accept);
const explanation = ({ text, hint }) =>
  [capitalised(text), hint]
    .filter(Boolean)
    .map((sentence) => sentence.replace(/\.?$/, "."))
    .join(" ");
const negated = (amount) => (amount.startsWith("-") ? amount.slice(1) : `-${amount}`);

function reviewView(review, disputes, session, onSigned) {
  const { partner, period, state } = review;
  const own = session.member_id;
  const references = new Set(review.lines.map((line) => line.reference));
  const related = disputes.filter(
    (dispute) =>
      dispute.partner === partner &&
      (references.has(dispute.id) || (dispute.first_day <= review.last_day && review.first_day <= dispute.last_day)),
  );
  const isSignable = state === "draft" || state === "received";
  const origin = review.is_own_records
    ? "Billed from your own call records"
    : state === "draft"
      ? "Not sent yet"
      : review.made_by === own
        ? "Sent by you"
        : `Sent by ${displayName(partner)}`;
  const heading = pageHeading(`Statement with ${displayName(partner)}, ${periodName(period)}`);
  // A draft of a period that is partly closed has no meaningful figures.
  const overlap = state === "draft" && review.obstacles.find((obstacle) => obstacle.code === "overlap");
  if (overlap) return [heading, h("p", { class: "banner warn" }, explanation(overlap))];
  return [
    heading,
    h(
      "p",
      { class: "lead" },
      periodTag(state),
      review.number ? [" ", h("strong", null, `Statement ${review.number}.`)] : null,
      ` ${origin}. Calls from ${f.dayName(review.first_day)} to ${f.dayName(review.last_day)}, ${review.time_zone}.`,
    ),
    isSignable ? null : review.obstacles.map((obstacle) => h("p", { class: "banner warn" }, explanation(obstacle))),
    doubtBanners(review.gaps),
    invoiceTexts(review).map((text) => h("p", { class: "banner" }, text)),
    amountsPanel(review, own),
    state === "agreed" && serviceUrl()
      ? h(
          "p",
          { class: "lead" },
          outstandingText(review.balances),
          h("a", { href: serviceUrl() + viewUrl("payments", { partner }) }, "Due date and payments"),
        )
      : null,
    linesPanel(withEntries(review), own),
    review.bill.map((bill) => accountPanel(bill, review)),
    doubtsPanel(review),
    related.length ? section("Disputes", null, disputesTable(related)) : null,
    review.notices.map((text) => h("p", { class: "banner" }, h("strong", null, "Notice:"), " ", text)),
    isSignable ? (session.maySign ? approvalForm(review, own, onSigned) : readOnlyNote()) : null,
    review.signatures.length
      ? section(
          "Signatures",
          null,
          signatureList(
            review.signatures,
            (review.payments.map(neutralText).join(" and ") || "nothing to pay") +
              (review.total.length || review.bill.some((bill) => bill.amount_to_pay !== bill.total)
                ? " for calls, before fees and credit"
                : ""),
          ),
          h("p", { class: "note" }, "Digest ", fullId(review.digest)),
          state === "sent" && session.maySign
            ? h(
                "p",
                { class: "note" },
                withDisplayNames(`Waiting for ${partner}. `),
                h("a", { href: viewUrl(statementPath(partner, period), { draft: "true" }) }, "Prepare a new statement"),
              )
            : null,
        )
      : null,
    filesPanel(review, session),
  ];
}

/** Return what is left to pay today. The statement itself never changes. */
function outstandingText(balances) {
  const unpaid = balances.filter((row) => row.state !== "paid");
  if (!unpaid.length) return balances.length ? "Nothing is outstanding for this period now. " : null;
  return unpaid.map(({ direction, partner, outstanding, currency, state, due_date: due }) => [
    h("strong", null, `Outstanding now: ${owingText(direction, partner, outstanding, currency)}`),
    `, ${state === "overdue" ? "which was due on" : "due on"} ${f.dayName(due)}. `,
  ]);
}

const neutralText = ({ pays, to, amount, currency }) =>
  isZero(amount)
    ? `nothing to pay in ${currency}`
    : `${displayName(pays)} pays ${displayName(to)} ${money(amount, currency)}`;

/** Return what is owed to a member in a currency; negative if it pays. */
function owedTo(member, payments, currency) {
  const payment = payments.find((candidate) => candidate.currency === currency);
  return !payment ? "0.00" : payment.pays === member ? negated(payment.amount) : payment.amount;
}

/** Return how an amount to pay differs from its total, if it does. */
function creditText({ bill }, currency) {
  const found = bill.find((each) => each.currency === currency);
  if (!found || found.total === found.amount_to_pay) return null;
  return ` The total is ${money(found.total.replace("-", ""), currency)}, before the credit on the account.`;
}

/** Return the account of a bill, from the previous statement's balance to the new one. */
function accountPanel(bill, { partner }) {
  const row = (date, text, amount) => [date || emptyCell(), text, amountText(amount, bill.currency)];
  const parts = [
    ["Of which unpaid from earlier", bill.earlier_unpaid],
    ["Of which on account", bill.on_account],
  ].filter(([, amount]) => amount && !isZero(amount));
  if (!bill.rows.length && isZero(bill.brought_forward) && !parts.length) return null;
  const rows = [
    row("", "Balance brought forward", bill.brought_forward),
    ...bill.rows.map(({ date, text, amount }) => row(date, text, amount)),
    row("", "This statement", bill.total),
    row("", "Balance", bill.balance).map((cell) => h("strong", null, cell)),
    ...parts.map(([text, amount]) => row("", text, amount)),
  ];
  return section(
    `Account in ${bill.currency}`,
    h("span", { class: "soft" }, `A negative amount is in favour of ${displayName(partner)}`),
    table(`Account in ${bill.currency}`, [["Date"], ["Entry", "long"], ["Amount", "n"]], rows, { hidden: true }),
  );
}

function amountsPanel(review, own) {
  const { partner, state, total, payments: ofCalls, our_payments: ours } = review;
  const payments = amountsToPay(review);
  const currencies = [...new Set([...payments, ...ours].map((payment) => payment.currency))];
  const figure = (title, amount, currency, note, kind) =>
    h(
      "div",
      { class: kind },
      h("h2", null, title),
      h(
        "p",
        { class: "value" },
        headlineAmount(amount.replace("-", ""), currency),
        h("span", { class: "unit" }, ` ${currency}`),
      ),
      h("p", { class: "note" }, note),
    );
  const payer = (amount) =>
    isZero(amount)
      ? "Nothing to pay"
      : amount.startsWith("-")
        ? `You pay ${displayName(partner)}`
        : `${displayName(partner)} pays you`;
  const isCompared = ours.length > 0;
  // A credit that the statement deducted may have been undone since.
  const isOwedAgain = (currency) => review.balances.some((row) => row.currency === currency && row.state !== "paid");
  return currencies.map((currency) => {
    const [stated, expected] = [payments, ours].map((side) => owedTo(own, side, currency));
    const gain = sumAmounts([stated, negated(expected)]);
    return h(
      "section",
      { class: `panel bill ${isCompared ? "" : "single"}`, "aria-label": `Amount to pay in ${currency}` },
      figure(state === "received" ? `${displayName(partner)}'s statement` : "Amount to pay", stated, currency, [
        isZero(stated) && isOwedAgain(currency)
          ? "The statement asked for no payment when it was issued"
          : payer(stated),
        total.length || creditText(review, currency) ? "." : null,
        creditText(review, currency),
        total.length
          ? [
              " This includes ",
              h("a", { href: serviceUrl() + viewUrl("account", { partner }) }, "fees and notes"),
              `. For the calls alone, ${paymentsText(ofCalls, own)}.`,
            ]
          : null,
      ]),
      isCompared
        ? [
            figure("According to your records", expected, currency, payer(expected)),
            figure(
              "Difference",
              gain,
              currency,
              isZero(gain)
                ? "The amounts agree"
                : gain.startsWith("-")
                  ? `In ${displayName(partner)}'s favour`
                  : "In your favour",
              isZero(gain) ? "alike" : "apart",
            ),
          ]
        : null,
    );
  });
}

function lineText({ text, causes, reference, period }, review) {
  if (causes.includes("dispute") && reference) return link(`settlement/dispute/${reference}`, text);
  if (causes.includes("note") && reference) return link(`settlement/note/${reference}`, text);
  return period === review.period ? text : link(statementPath(review.partner, period), text);
}

/** Return the statement's lines and ours in pairs; a line that only one side has is paired with undefined. */
function pairLines({ lines, our_lines: ourLines }) {
  const keyOf = (line) =>
    [line.period, line.reference, line.causes.includes("calls"), line.charged_by, line.currency].join();
  const unpaired = [...ourLines];
  const pairs = lines.map((line) => {
    const place = unpaired.findIndex((candidate) => keyOf(candidate) === keyOf(line));
    return [line, place < 0 ? undefined : unpaired.splice(place, 1)[0]];
  });
  return [...pairs, ...unpaired.map((line) => [undefined, line])];
}

/** Return a statement whose lines and amounts include its fees and notes. */
const withEntries = (review) =>
  review.total.length ? { ...review, lines: [...review.lines, ...review.entry_lines], payments: review.total } : review;

/** Return the lines with the signs of the PDF and the workbook: they add up to the total. */
function linesPanel(review, own) {
  const isCompared = review.our_lines.length > 0;
  const payments = new Map([...review.our_payments, ...review.payments].map((payment) => [payment.currency, payment]));
  const signed = (line) =>
    !line ? "0.00" : line.charged_by === payments.get(line.currency).to ? line.amount : negated(line.amount);
  const both = (stated, ours, show) => {
    const [theirText, ourText] = [stated, ours].map((line) =>
      line && (line.calls || line.seconds) ? show(line) : "–",
    );
    return !isCompared || theirText === ourText
      ? theirText
      : [theirText, h("span", { class: "second warn" }, `yours: ${ourText}`)];
  };
  const amounts = (stated, ours, currency) => {
    const excess = sumAmounts([stated, negated(ours)]);
    return [
      amountText(stated, currency),
      ...(isCompared
        ? [
            amountText(ours, currency),
            isZero(excess) ? emptyCell() : h("span", { class: "warn" }, signedMoney(excess, currency)),
          ]
        : []),
    ];
  };
  const lineRow = ([stated, ours]) => {
    const line = stated ?? ours;
    return [
      [lineText(line, review), stated ? null : h("span", { class: "second warn" }, "not on the statement")],
      line.charged_by === own ? "you" : displayName(line.charged_by),
      both(stated, ours, (side) => f.count(side.calls)),
      both(stated, ours, (side) => minutes(side.seconds)),
      ...amounts(signed(stated), signed(ours), line.currency),
    ];
  };
  const isEmpty = (line) => !line || (line.causes.includes("calls") && !line.calls && isZero(line.amount));
  const pairs = pairLines(review).filter((pair) => !pair.every(isEmpty));
  const rows = [...payments.values()].flatMap(({ currency, to }) => [
    ...pairs.filter(([stated, ours]) => (stated ?? ours).currency === currency).map(lineRow),
    [
      `Total, payable to ${to === own ? "you" : displayName(to)}`,
      "",
      "",
      "",
      ...amounts(owedTo(to, review.payments, currency), owedTo(to, review.our_payments, currency), currency),
    ].map((cell) => h("strong", null, cell)),
  ]);
  const columns = [
    ["Line", "long"],
    ["Charged by"],
    ["Calls", "n"],
    ["Minutes", "n"],
    ...(isCompared
      ? [
          [review.state === "received" ? "Their statement" : "Statement", "n"],
          ["Your records", "n"],
          ["Difference", "n"],
        ]
      : [["Amount", "n"]]),
  ];
  return section(
    "Lines",
    h("a", { href: viewUrl("settlement", { period: review.period, partner: review.partner }) }, "Calls by destination"),
    table("Statement lines", columns, rows, { hidden: true }),
  );
}

function doubtsPanel({
  partner,
  period,
  differences,
  tolerated,
  gaps,
  state,
  lines,
  our_lines: ours,
  is_own_records: isAlone,
}) {
  // Late and corrected calls are listed and disputed in their own period.
  const closed = new Set(
    [...lines, ...ours].filter((line) => !line.reference && line.period !== period).map((line) => line.period),
  );
  const differing = differences.filter((difference) => difference.calls);
  const hasOffset = gaps.some((gap) => gap.kind === "clock");
  const showCalls = (text, reason) =>
    h("a", { href: viewUrl("settlement", { period, partner, reason, order: "largest" }) }, text);
  const items = differing.map(({ calls, amount, currency, threshold }) =>
    h(
      "li",
      null,
      `${f.plural(calls, "call")} recorded differently, worth ${money(amount, currency)}`,
      isZero(threshold) ? ". " : ` (the agreed threshold is ${amountText(threshold, currency)}). `,
      showCalls(
        "Show these calls",
        tolerated.some((each) => each.is_counted && each.calls === calls) ? "tolerated" : "",
      ),
      hasOffset ? [" · ", showCalls("Show calls with a clock offset", "clock")] : null,
      state === "agreed"
        ? null
        : [
            " · ",
            h(
              "a",
              { href: viewUrl("settlement/open", { partner, period, reason: hasOffset ? "time-zone" : "" }) },
              "Open a dispute",
            ),
          ],
      [...closed].map((other) => [
        ` · Calls in ${periodName(other)}: `,
        h("a", { href: viewUrl("settlement", { period: other, partner, order: "largest" }) }, "show"),
        ", ",
        h("a", { href: viewUrl("settlement/open", { partner, period: other }) }, "dispute"),
      ]),
    ),
  );
  items.push(
    ...tolerated.map(({ text }) =>
      h(
        "li",
        null,
        `${text}. `,
        showCalls("Show tolerated calls", "tolerated"),
        " · ",
        h("a", { href: viewUrl("settlement/open", { partner, period, outcome: "tolerated" }) }, "Dispute them"),
      ),
    ),
  );
  return section(
    "Differences and gaps",
    null,
    items.length ? h("ul", { class: "gaps" }, items) : null,
    gaps.some((gap) => !isDoubt(gap)) ? gapList(gaps, partner) : null,
    gaps.some(isDoubt) ? h("p", { class: "note" }, "The amount is in doubt: see the warning above.") : null,
    items.length + gaps.length
      ? null
      : h(
          "p",
          { class: "empty-note" },
          state === "agreed"
            ? "No calls were left out of this statement."
            : isAlone
              ? "None. Every call has a price."
              : "None. Both carriers' records agree, and every call has a price.",
        ),
  );
}

const ACCEPTANCES = {
  difference: (value, currency) => `Accept differences of up to ${money(value, currency)}`,
  unpriced: (value) => `Continue without ${f.plural(Number(value), "unpriced call")}`,
  missing: (value) => `Continue without ${f.plural(Number(value), "call")} that may be missing`,
  unexplained: (value, currency) => `Accept an unexplained difference of up to ${money(value, currency)}`,
};

function fixOf({ code, fix }, { partner, period }) {
  if (code === "order")
    return [viewUrl(statementPath(partner, period), { draft: "true" }), "Bill them with this period instead"];
  return code === "unpriced"
    ? [viewUrl("settlement/unpriced", { partner }), "Show the calls"]
    : remedyLink(fix, "", "../../");
}

function obstacleItem(obstacle, review) {
  const trunks = unknownTrunks(obstacle, review.proposals);
  const [href, label] = trunks ? [trunks.href, "Assign"] : fixOf(obstacle, review);
  const hint = obstacle.code === "unpriced" ? "They are billed once they have a rate" : (trunks?.text ?? obstacle.hint);
  return h(
    "li",
    null,
    h("p", null, explanation({ text: obstacle.text, hint }), href ? null : operatorCommand(obstacle.command)),
    href ? h("a", { class: obstacle.accept ? "button primary" : "button", href }, label) : null,
  );
}

/** Return the obstacle if a closing was refused for numbers that the vault has lost. Only the closing itself looks for these. */
function lostNumbers({ document: problem }) {
  const value = problem?.hint_parts?.find((part) => part.field === "missing")?.value;
  const hint = "Ask your operator to restore the vault or resend the CDRs, or accept the stored prices";
  return (
    value && {
      accept: "missing",
      value,
      kind: "lost_numbers",
      override_label: "Bill these calls at the stored price",
      text: `The period was not closed: ${problem.summary}`,
      hint,
    }
  );
}

/** Return the form that signs exactly the figures shown. Each obstacle has its fix, and below them are the overrides. */
function approvalForm(review, own, onSigned) {
  const { partner, period, digest, obstacles } = review;
  const isOurs = review.state === "draft";
  const [title, verb, effect] = !allows("approve")
    ? ["Close this period", "Close", "Closing cannot be undone."]
    : isOurs
      ? ["Send this statement", "Send", `Once ${displayName(partner)} approves this statement, the period is closed.`]
      : ["Approve this statement", "Approve", "Approval closes the period and cannot be undone."];
  const currency = review.payments.length === 1 ? review.payments[0].currency : "";
  const sign = (_, form) => {
    const accepted = {};
    for (const { accept, value } of obstacles.toSorted((a, b) => Number(a.value) - Number(b.value)))
      accepted[accept] = ["unpriced", "missing"].includes(accept) ? Number(value) : value;
    const askAgain = (error) => {
      const lost = lostNumbers(error);
      if (!lost) throw error;
      const next = approvalForm(
        { ...review, obstacles: [lost, ...obstacles.filter(({ kind }) => kind !== lost.kind)] },
        own,
        onSigned,
      );
      form.replaceWith(next);
      next.querySelector("input").focus();
    };
    runForm(form, () =>
      submitStep("/balances", { partner, period, step: isOurs ? "send" : "agree", digest, ...accepted }).then(
        onSigned,
        askAgain,
      ),
    );
  };
  const acceptances = new Set(
    obstacles
      .filter(({ accept }) => accept)
      .map(({ accept, value, override_label: label }) => label || ACCEPTANCES[accept](value, currency)),
  );
  return signingForm(
    title,
    sign,
    obstacles.length
      ? h(
          "ul",
          { class: "tasks causes" },
          obstacles.map((obstacle) => obstacleItem(obstacle, review)),
        )
      : null,
    [...acceptances].map((text) =>
      h("label", { class: "accept override" }, h("input", { type: "checkbox", required: true }), h("span", null, text)),
    ),
    h("p", null, effect, " Later changes will appear as adjustments on the next statement."),
    h(
      "p",
      { class: "filter-end" },
      h(
        "button",
        { class: obstacles.length ? null : "primary", disabled: isBlocked(review) },
        `${verb}: ${paymentsText(amountsToPay(review), own)}`,
      ),
      isOurs
        ? null
        : h(
            "a",
            { href: viewUrl(statementPath(partner, period), { draft: "true" }) },
            "Send your own statement instead",
          ),
    ),
  );
}

function filesPanel(review, { roles }) {
  const { partner, period, state, is_own_records: isAlone } = review;
  const nameField = (label, member) =>
    field(
      label,
      h(
        "textarea",
        { rows: 3, maxlength: 1000, oninput: ({ target }) => storeAddress(member, target.value.trim()) },
        storedAddress(member),
      ),
    );
  const version = { draft: state === "draft" ? "true" : "", in_order: review.earlier_drafts.length ? "true" : "" };
  const button = (label, ending, path) =>
    downloadButton(label, `statement-${partner}-${period}.${ending}`, async () => requestFile(await path()));
  const proofPath = async () =>
    `/statements/${partner}/${period}/proof${queryString(namesFor(await readContacts(), partner))}`;
  const cdrButton = (label, direction) =>
    downloadButton(label, `cdrs-${partner}-${period}-${direction}.csv`, () =>
      requestFile(`/statements/${partner}/${period}/cdrs${queryString({ ...version, direction })}`),
    );
  return section(
    "Documents",
    null,
    isAlone && state === "agreed"
      ? [
          h(
            "p",
            { class: "downloads" },
            button(`Statement for ${displayName(partner)}, with proof (ZIP)`, "zip", proofPath),
            " · ",
            downloadButton("Offline verification page", "verify-statement.html", () =>
              requestFile("/statement-verifier"),
            ),
          ),
          h(
            "p",
            { class: "note" },
            `The ZIP file lists every call. With the page, ${displayName(partner)} can check your signature and each price, without installing anything. ` +
              "This does not prove that the calls took place.",
          ),
        ]
      : null,
    h(
      "p",
      { class: "downloads" },
      button(
        "PDF",
        "pdf",
        async () =>
          `/statements/${partner}/${period}/pdf${queryString({ ...version, ...namesFor(await readContacts(), partner) })}`,
      ),
      " · ",
      button("Excel workbook", "xlsx", () => `/workbook${queryString({ period, partner, ...version })}`),
      " · ",
      button("All calls (CSV)", "csv", () => `/statements/${partner}/${period}/calls${queryString(version)}`),
    ),
    h(
      "p",
      { class: "note" },
      "The PDF, the workbook and the CSV file contain the lines above. The amount column in the CSV file adds " +
        (isAlone ? "up to the total without fees and notes." : "up to the total."),
    ),
    roles.includes("private")
      ? [
          h(
            "p",
            { class: "downloads" },
            cdrButton(`CDRs from ${displayName(partner)}, with numbers`, "incoming"),
            " · ",
            cdrButton(`CDRs to ${displayName(partner)}, with numbers`, "outgoing"),
          ),
          h("p", { class: "note" }, "These CSV files contain personal data. Each download is logged with your name."),
        ]
      : null,
    serviceUrl()
      ? h(
          "p",
          null,
          h(
            "a",
            { href: serviceUrl() + viewUrl("details", { partner }) },
            "Names, addresses and bank details for the PDF",
          ),
        )
      : h(
          "details",
          { class: "own" },
          h("summary", null, "Names, addresses and bank details for the PDF"),
          h("div", { class: "fields-grid" }, nameField("Yours", ""), nameField(partner, partner)),
        ),
  );
}
