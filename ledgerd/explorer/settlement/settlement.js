// The calls with partners: what they cost by each side's records, where the records differ, and why.

import { queryString, viewUrl } from "../lib/api.js";
import { shareBar } from "../lib/charts.js";
import { choiceLinks, downloadButton, downloadButtons, muted, pageHeading, tile } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h, setContent, table, update } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import {
  errorText, headlineMoney, isZero, knownMoney, monthName, money, periodName, reasonText, refreshRegularly, requestFile, requestSettlement, signedMoney, sumAmounts,
} from "./settlement_api.js";
import { adjustmentsPanel, closedPeriodsPanel, withClosedAmounts } from "./closed_periods.js";
import { settlementPage } from "./frame.js";
import { doubtBanners, statementPath } from "./parts.js";
import { differencesPanel, downloadRows } from "./settlement_calls.js";
import { qualityPanel } from "./settlement_quality.js";

const DAY_MS = 86_400_000;
/** Parameters of the address that filter and sort the listed calls. */
const FILTERS = ["order", "trunk", "destination", "reason", "direction"];

const today = () => f.utcDay(Date.now());

/** Show settlement with all partners or one, for a day or a month; the latest month with calls if the address has no date. */
export const showSettlement = settlementPage("Calls", async (main, { query, session, onlyPartner }, signal) => {
  const { after = "" } = query;
  const partner = query.partner || session.own_records || onlyPartner;
  const filters = Object.fromEntries(FILTERS.map((name) => [name, query[name] ?? ""]));
  const request = (period) => requestSettlement(queryString({ period, partner, ...filters, after, closed: "true" }), { signal });
  let found = await request(query.period || "latest");
  const { period } = found;
  const chosen = { period, partner, ...filters };
  const [doubts, sums, details] = [h("div"), h("div"), h("div")];
  const trouble = h("div", { role: "status" });
  const workbook = downloadButton("Excel", `settlement-${period}.xlsx`, () => requestFile(`/workbook${queryString({ period, partner, in_order: "true" })}`));
  const parts = session.own_records ? OWN_RECORDS : COMPARISON;
  const title = `Calls with ${displayName(partner) || "partners"}`;
  setContent(main, pageHeading(title), periodChoice(found, chosen, parts.tools(chosen, workbook, signal, onlyPartner)), trouble, doubts, sums, details);
  const draw = () => {
    update(sums, parts.totals(found, chosen));
    update(details, parts.details(found, chosen));
  };
  draw();
  // Disputes take longer to read, so the calls are shown first. Once it has read them, the service marks disputed calls.
  requestSettlement("/disputes", { signal }).then(async ({ disputes }) => {
    if (!disputes.length) return;
    found = await request(period);
    draw();
  }).catch(() => {});
  requestSettlement(`/accounts${queryString({ partner })}`, { signal })
    .then(({ accounts }) => setContent(doubts, accounts.map((account) => doubtBanners(account.gaps, `Account with ${account.partner}. `)))).catch(() => {});
  // Only a current day or month is updated: past ones hardly change.
  if (today().startsWith(period)) {
    refreshRegularly(signal, async () => {
      try {
        found = await request(period);
        setContent(trouble);
        draw();
      } catch (error) {
        if (!signal.aborted) setContent(trouble, h("p", { class: "banner warn" }, `${errorText(error)} Showing data as of ${f.utcTime(found.time_ms)} UTC.`));
      }
    });
  }
  return title;
});

function periodChoice({ owed }, { period, partner }, tools) {
  const day = today();
  const months = [...new Set([day.slice(0, 7), ...owed.map((row) => row.month)])].sort().reverse().slice(0, 3);
  const named = [[day, "Today"], [f.utcDay(Date.now() - DAY_MS), "Yesterday"], ...months.map((month) => [month, monthName(month)])];
  const all = named.some(([known]) => known === period) ? named : [...named, [period, periodName(period)]];
  const field = dateInput(null, { value: /^[\d-]{10}$/.test(period) ? period : "", max: day, onchange: ({ target }) => {
    if (target.value) location.hash = viewUrl("settlement", { period: target.value, partner });
  } });
  return h("div", { class: "tools" },
    choiceLinks("Period", all.map(([value, text]) => [text, viewUrl("settlement", { period: value, partner }), value === period])),
    h("label", { class: "day" }, h("span", null, "Other day"), field),
    partner ? h("a", { href: `#/${statementPath(partner, period)}` }, "Statement") : null, tools);
}

/** The two values of `ifCompared`, which takes the columns and words about the partner's records. */
const include = (...parts) => parts;
const omit = () => [];

/** Return the charges of the period: as they were billed if it is closed, and otherwise by the current records. */
function chargesPanel(found, { partner, period }, ifCompared) {
  const closed = found.closed.find((each) => each.partner === partner && each.period === period);
  if (closed) return [billedPanel(closed), adjustmentsPanel(closed)];
  return [closedPeriodsPanel(found.closed.filter((each) => each.is_in_period)), found.lines.length ? statementPanel(found, period, ifCompared) : null];
}

const duePanel = (found, query, ifCompared) => (found.owed.length ? amountsDue(found, query.partner, ifCompared) : null);

/** The parts of the page if both carriers have records. */
const COMPARISON = {
  tools: (query, workbook, signal, onlyPartner) => [
    query.partner && !onlyPartner ? h("a", { href: viewUrl("settlement", { period: query.period }) }, "All partners") : null,
    downloadButtons(`differences-${query.period}`, () => downloadRows(query, signal), workbook),
  ],
  totals: (found, query) => [tiles(found, query.period), leftOutNote(found), reasonsView(found, query), duePanel(found, query, include)],
  details: (found, query) => [
    chargesPanel(found, query, include),
    differencesPanel("Calls that differ", found, query),
    qualityPanel(found.quality, query),
    found.trunks.length + found.destinations.length ? h("div", { class: "grid two" },
      largestDifferences("Trunks", "Your trunk", found.trunks, query, "Your CDRs contain no trunk information."),
      largestDifferences("Destinations", "Destination", found.destinations, query, "No destination information is available.")) : null,
  ],
};

/** The same for our records alone, whose only differences are duplicates. */
const OWN_RECORDS = {
  tools: (_query, workbook) => h("p", { class: "downloads" }, "Download ", workbook),
  totals: (found, query) => [leftOutNote(found), duePanel(found, query, omit)],
  details: (found, query) => [
    chargesPanel(found, query, omit),
    Object.keys(found.outcomes).length ? null : h("p", { class: "empty-note" }, "No calls in this period."),
    found.differences.length ? differencesPanel("Duplicates", found, query) : null,
    qualityPanel(found.quality, query),
  ],
};

const LEFT_OUT = {
  streaming: (count) => `${count} for streaming sessions, which have no partner`,
  "no-partner": (count) => `${count} for calls with carriers you have no agreement with`,
};

/** Return a note on how many of our own records of the period are about no partner. */
function leftOutNote({ left_out: counts = {} }) {
  const notes = Object.entries(counts).map(([why, count]) => LEFT_OUT[why](f.count(count)));
  return notes.length ? h("p", { class: "note left-out" }, `Records not included: ${notes.join(", and ")}.`) : null;
}

/** Return rows grouped by currency, as a list of [currency, rows]. */
const byCurrency = (rows) => [...Map.groupBy(rows.filter((row) => row.currency), (row) => row.currency)];

const advantageText = (amount) => (isZero(amount) ? "both sides' records result in the same amount" : `in ${amount.startsWith("-") ? "the partner's" : "your"} favour if your records are correct`);

const countUnpriced = (balances) => balances.flatMap((row) => row.reasons).reduce((sum, reason) => sum + reason.unpriced, 0);

function tiles({ outcomes, balances }, period) {
  const calls = Object.values(outcomes).reduce((sum, count) => sum + count, 0);
  const differing = calls - (outcomes.matched ?? 0) - (outcomes.waiting ?? 0);
  const sums = byCurrency(balances).map(([currency, rows]) => [currency, sumAmounts(rows.map((row) => row.difference)), countUnpriced(rows)]);
  const unpriced = countUnpriced(balances);
  return h("section", { class: "tiles three", "aria-label": periodName(period) },
    tile("Calls that differ", f.count(differing), calls ? `of ${f.count(calls)} with partners` : "no calls with partners"),
    tile("Difference in charges", sums.length ? sums.map(([currency, amount, unknown]) => h("span", { class: "sum" }, unknown && isZero(amount) ? "unknown" : headlineMoney(amount.replace("-", ""), currency))) : "–",
      unpriced ? `the price is unknown for ${f.plural(unpriced, "call")}` : sums.length === 1 ? advantageText(sums[0][1]) : "between your records and the partners'"),
    tile("Waiting", f.count(outcomes.waiting ?? 0), "for the partner's record"));
}

/** Return which kinds of differences the difference in money is made of. */
function reasonsView({ balances }, query) {
  const groups = byCurrency(balances).filter(([, rows]) => rows.some((row) => row.reasons.length));
  return groups.map(([currency, rows]) => {
    const reasons = [...Map.groupBy(rows.flatMap((row) => row.reasons), (one) => one.reason)];
    const count = (ones, name) => ones.reduce((sum, one) => sum + one[name], 0);
    const unpriced = countUnpriced(rows);
    const difference = (amounts, unknown) => (unknown && isZero(sumAmounts(amounts)) ? "unknown" : signedMoney(sumAmounts(amounts)));
    const listed = (reason) => reason !== "waiting";
    const name = (reason) => reasonText(reason).replace(/^./, (first) => first.toUpperCase());
    return h("section", { class: "panel owed reasons", "aria-label": "Why the balances differ" },
      h("div", { class: "panel-head" }, h("h2", null, "Why the balances differ"), muted(periodName(query.period))),
      table("Difference in charges, by reason", [["Reason", "long"], ["Calls", "n"], [`Difference, ${currency}`, "n"]], [
        ...reasons.map(([reason, ones]) => [
          listed(reason) ? h("a", { href: viewUrl("settlement", { ...query, reason }) }, name(reason)) : name(reason),
          f.count(count(ones, "calls")), difference(ones.map((one) => one.amount), count(ones, "unpriced"))]),
        [h("strong", null, "Total"), "", h("strong", null, difference(rows.map((row) => row.difference), unpriced))],
      ], { hidden: true }),
      h("p", { class: "note" }, "A positive difference is in your favour if your records are correct.",
        unpriced ? ` The amounts exclude ${f.plural(unpriced, "call")} without a price.` : ""));
  });
}

/** Return who owes whom. */
function whoPaysText(partner, { owed_to_us: amount, currency }) {
  if (isZero(amount)) return "balanced";
  return amount.startsWith("-") ? ["you pay ", h("strong", null, money(amount.slice(1), currency))] : [`${partner} pays `, h("strong", null, money(amount, currency))];
}

function amountsDue({ owed, closed }, partner, ifCompared) {
  const rows = owed.map((row) => withClosedAmounts(row, closed));
  return h("section", { class: "panel owed", "aria-label": "Charges by month" }, h("h2", null, "Charges by month"),
    table("Charges by month and partner",
      [["Month"], ["Partner"], ["Per your records", "long"], ...ifCompared(["Per the partner's records", "long"]), ["You charge", "n"], ["They charge", "n"], ["Calls", "n"], ...ifCompared(["Differ", "n"])],
      rows.map((row) => [
        h("a", { href: viewUrl("settlement", { period: row.month, partner: row.partner }) }, monthName(row.month)),
        row.partner === partner ? row.partner : h("a", { href: viewUrl("settlement", { partner: row.partner, period: row.month }) }, row.partner),
        [row.currency ? whoPaysText(row.partner, row.ours) : muted("no prices"), row.note ? h("span", { class: "second" }, row.note) : null].flat(),
        ...ifCompared(!row.currency ? "–" : row.isClosed ? muted("agreed") : row.unpriced ? `unknown: ${f.plural(row.unpriced, "unpriced call")}` : row.ours.owed_to_us === row.theirs.owed_to_us ? muted("same") : whoPaysText(row.partner, row.theirs)),
        money(row.ours.we_charge, ""), money(row.ours.they_charge, ""), f.count(row.calls), ...ifCompared(f.count(row.differing)),
      ]), { hidden: true }),
    h("p", { class: "note" }, "Covers answered calls that started in each month, in the account's time zone", ifCompared(", before disputes"),
      ". A month with a statement of its own is shown as it was closed, and a positive adjustment is in your favour. In other months, late calls and rate changes are included even if a later statement bills them. For the amounts payable, see ", h("a", { href: viewUrl("settlement/statements", { partner }) }, "Statements"), "."));
}

const TOTALS = [["You charge", "we_charge"], ["They charge", "they_charge"], ["Owed to you", "owed_to_us"]];

const destinationsPanel = (subtitle, rows, note) => h("section", { class: "panel owed", "aria-label": "Charges by destination" },
  h("div", { class: "panel-head" }, h("h2", null, "Charges by destination"), muted(subtitle)),
  table("By direction and destination", [["Direction"], ["Destination", "long"], ["Calls", "n"], ["Seconds", "n"], ["Amount", "n"]], rows, { hidden: true }), note);

/** Return the calls of a closed period as its statement has them. */
function billedPanel({ partner, period, lines, balances }) {
  const rows = (lines ?? []).map((line) => [line.direction, line.destination || "–", f.count(line.calls), f.count(line.seconds), money(line.amount, line.currency)]);
  const totals = balances.flatMap((balance) => TOTALS.map(([name, key]) => [h("strong", null, name), "", "", "", h("strong", null, money(balance[key], balance.currency))]));
  return destinationsPanel(`${periodName(period)}, closed`, [...rows, ...totals],
    h("p", { class: "note" }, "These are the calls as billed on the ", h("a", { href: `#/${statementPath(partner, period)}` }, "statement"), ", without adjustments, fees and notes.",
      lines ? "" : " Its destinations are not available.", " Call lists and quality figures are based on the current records."));
}

/** Return what a partner and we charge each other for the period, by destination, with the sums. */
function statementPanel({ lines, balances }, period, ifCompared) {
  const both = (line, show) => {
    const [ours, theirs] = [show(line.ours), show(line.theirs)];
    return ours === theirs ? ours : [ours, h("span", { class: "theirs" }, ` / ${theirs}`)];
  };
  const amounts = (line) => [both(line, (side) => (side.unpriced && isZero(side.amount) ? "unknown" : money(side.amount, ""))), line.ours.unpriced && isZero(line.ours.amount) && isZero(line.theirs.amount) ? "" : ` ${line.currency}`];
  const row = (line) => [line.direction || "only recorded by the partner", line.destination || "–", both(line, (side) => f.count(side.calls)),
    both(line, (side) => f.count(side.seconds)), amounts(line)];
  const theirUnpriced = lines.reduce((count, line) => count + (line.direction === "incoming" ? 0 : line.theirs.unpriced), 0);
  const sum = (balance, name, key) => [h("strong", null, name), "", "", "", h("strong", null, amounts({
    currency: balance.currency, ours: { amount: balance.ours[key] }, theirs: { amount: balance.theirs[key], unpriced: key === "we_charge" ? 0 : theirUnpriced } }))];
  return destinationsPanel(periodName(period),
    [...lines.map(row), ...balances.filter((one) => one.currency).flatMap((one) => TOTALS.map(([name, key]) => sum(one, name, key)))],
    h("p", { class: "note" }, "Figures are based on your current records.", ifCompared(" Where the partner's records differ, their figure is shown after the slash."),
      lines.some((line) => line.ours.unpriced + line.theirs.unpriced) ? " Calls whose price is unknown are not included in the amounts." : ""));
}

function largestDifferences(heading, column, rows, { period, partner }, none) {
  const calls = (row) => viewUrl("settlement", { period, partner: row.partner, order: "largest", [heading === "Trunks" ? "trunk" : "destination"]: row.name });
  const most = Math.max(...rows.map((row) => Number(row.apart)), 0);
  const part = (row) => (most ? Number(row.apart) / most : row.differing / Math.max(...rows.map((one) => one.differing)));
  return h("section", { class: "panel worst", "aria-label": `${heading} with the largest differences` }, h("h2", null, `${heading} with the largest differences`),
    !rows.length ? h("p", { class: "empty-note" }, none) : table(`${heading} with the most differing calls`,
      [[column, "long"], ["Differ", "n"], ["Difference", "n"], ["", "wide"]],
      rows.map((row) => [[h("a", { href: calls(row) }, row.name), partner ? null : muted(` ${row.partner}`)], `${f.count(row.differing)} of ${f.count(row.calls)}`, knownMoney(row.apart, row.unpriced, money(row.apart, row.currency)), shareBar(part(row))]), { hidden: true }),
    rows.length ? h("p", { class: "note" }, "Overcharges and undercharges are both counted as positive amounts, so " +
      "they do not cancel out.") : null);
}
