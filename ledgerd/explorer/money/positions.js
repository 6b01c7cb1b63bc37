// Who owes whom: the totals by currency, the amounts with each partner, and revenue and cost by day.

import { fetchJson, queryString, serviceUrl, viewUrl } from "../lib/api.js";
import { pairedBarChart, withLabels } from "../lib/charts.js";
import { emptyCell, muted } from "../lib/components.js";
import { h } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { listing, section, statementPath, utcMinute } from "../settlement/parts.js";
import { headlineAmount, headlineMoney, isZero, periodName, sumAmounts } from "../settlement/settlement_api.js";
import { convertedMargin, hasSeveralCurrencies } from "./converted_margin.js";

const DAY_MS = 86_400_000;
const CHART_DAYS = 35;
const URGENT_MS = 3 * DAY_MS;

/** Each column's title, and its fields in v1/money with a remark. */
export const COLUMNS = [
  { title: "Overdue", fields: [["overdue", ""]] },
  { title: "Agreed, unpaid", fields: [["unpaid", ""]] },
  {
    title: "Awaiting approval",
    fields: [
      ["awaiting_you", "your approval"],
      ["awaiting_partner", "their approval"],
    ],
  },
  { title: "Not yet billed", fields: [["running", ""]] },
  { title: "In doubt", fields: [["in_doubt", ""]] },
];

/** The table has booked fees and notes in each partner's balance. The totals have no balance, and list them separately. */
const TILES = [...COLUMNS, { title: "Fees, credit and debit notes", fields: [["unstated", ""]] }];

/** Return who owes an amount to whom. */
export const owingText = (direction, partner, amount, currency) =>
  `${direction === "payable" ? `You owe ${displayName(partner)}` : `${displayName(partner)} owes you`} ${headlineMoney(amount, currency)}`;

function labelOf(field, direction, partner) {
  if (field === "in_doubt") return direction === "payable" ? "Against you" : "In your favour";
  return direction === "payable"
    ? `You owe ${displayName(partner)}`.trim()
    : partner
      ? `${displayName(partner)} owes you`
      : "Owed to you";
}

/** Return a position in which fees that are not booked yet are running, and those that await a statement are not agreed. */
function withRunningFees(position) {
  const { unpaid, running, unstated, upcoming_fees: upcoming } = position;
  const sum = (/** @type {(direction: string) => string[]} */ amounts) =>
    Object.fromEntries(["receivable", "payable"].map((direction) => [direction, sumAmounts(amounts(direction))]));
  return {
    ...position,
    unpaid: sum((side) => [unpaid[side], `-${unstated[side]}`]),
    running: sum((side) => [running[side], upcoming[side]]),
  };
}

/** @type {(owing: {label: string, amount: string, remark: string, direction: string}) => any[]} */
const withWhoOwes = ({ label, amount, remark }) => [
  h("span", { class: "who" }, label),
  " ",
  h("strong", null, amount),
  remark ? [" ", h("span", { class: "who" }, `awaits ${remark}`)] : null,
];

/** The sign says who owes the amount. A screen reader gets that in words. */
const withSign = ({ label, amount, remark, direction }) => [
  h("span", { class: "unseen" }, `${label} ${amount}`),
  h("strong", { "aria-hidden": "true" }, direction === "payable" ? `\u2212${amount}` : amount),
  remark ? [" ", h("span", { class: "who" }, remark)] : null,
];

/** Return the amounts of some positions in one column. */
function amountsIn({ fields }, positions, show = withWhoOwes) {
  return positions.map(withRunningFees).flatMap((position) =>
    fields.flatMap(([field, remark]) =>
      ["receivable", "payable"]
        .filter((direction) => !isZero(position[field][direction]))
        .map((direction) =>
          h(
            "span",
            { class: `owing ${direction} ${field}` },
            show({
              label: labelOf(field, direction, position.partner),
              amount: headlineMoney(position[field][direction], position.currency),
              remark,
              direction,
            }),
          ),
        ),
    ),
  );
}

/** Return the columns in which some positions have an amount. */
export const usedColumns = (positions, columns = COLUMNS) =>
  columns.filter((column) => amountsIn(column, positions).length);

/** Return a partner's cell in each column. */
export const partnerCells = (columns, positions) =>
  columns.map((column) => amountsIn(column, positions, withSign)).map((cell) => (cell.length ? cell : emptyCell()));

/** Return the closing balances with a partner, as a link to its statement of account. */
export function balanceCell(partner, positions) {
  const amounts = amountsIn({ fields: [["balance", ""]] }, positions, withSign);
  return h(
    "a",
    { href: viewUrl("account", { partner }), title: "Statement of account" },
    amounts.length ? amounts : "No balance",
  );
}

/** Return the numbers of the statements, by partner and period; none if they cannot be read. */
export async function readStatementNumbers(partner, signal) {
  const periods = await readPeriodBalances(partner, signal);
  return new Map(periods.map((row) => [`${row.partner} ${row.period}`, row.statement]));
}

/** Return the closed periods with what is outstanding; none if the books cannot be read. */
export async function readPeriodBalances(partner, signal) {
  const books = await fetchJson(`${serviceUrl()}v1/payments${queryString({ partner })}`, { signal }).catch(() => null);
  return books?.periods ?? [];
}

/** Return the names of periods that are separated by commas. */
export const periodNames = (periods) => periods.split(",").filter(Boolean).map(periodName).join(", ");

/** Return the totals of each column that has any, with a figure for each currency. */
export const totalTiles = ({ totals }) =>
  !usedColumns(totals, TILES).length
    ? null
    : h(
        "section",
        { class: "tiles money", "aria-label": `Total in ${totals.map((total) => total.currency).join(", ")}` },
        usedColumns(totals, TILES).map((column) =>
          h("div", { class: "tile" }, h("h2", null, column.title), amountsIn(column, totals)),
        ),
      );

/** In the table of totals, each field has a column, so that a cell has one amount. */
const TOTAL_COLUMNS = TILES.flatMap(({ title, fields }) =>
  fields.map(([field, remark]) => ({ title: remark ? `Awaiting ${remark}` : title, fields: [[field, ""]] })),
);

/** Return the totals of each currency, in a row for each direction, with the margin of the days in the charts. */
export function totalsTable({ totals, days }, traffic) {
  const used = usedColumns(totals, TOTAL_COLUMNS);
  if (!used.length) return null;
  const marginIn = (currency) => {
    if (hasSeveralCurrencies(days)) return currency === totals[0].currency ? convertedMargin(traffic) : null;
    const rows = days.filter((row) => row.currency === currency);
    const negated = (amount) => (amount.startsWith("-") ? amount.slice(1) : `-${amount}`);
    return rows.length
      ? [
          muted(`All ${currency} calls: `),
          h(
            "strong",
            null,
            headlineAmount(sumAmounts(rows.flatMap((row) => [row.revenue, negated(row.cost)])), currency),
          ),
        ]
      : emptyCell();
  };
  const fields = used.map((column) => column.fields[0][0]);
  const rowsOf = (total) => {
    const cell = (field, direction) =>
      isZero(total[field][direction])
        ? emptyCell()
        : h(
            "span",
            { class: `owing ${direction} ${field}` },
            h("strong", null, headlineAmount(total[field][direction], total.currency)),
          );
    const directions = ["receivable", "payable"].filter((direction) =>
      fields.some((field) => !isZero(total[field][direction])),
    );
    // A currency without open amounts still has a margin.
    return (directions.length ? directions : ["receivable"]).map((direction, place) => [
      `${labelOf("", direction, "")}, ${total.currency}`,
      ...fields.map((field) => cell(field, direction)),
      place ? null : marginIn(total.currency),
    ]);
  };
  const columns = [["Total"], ...used.map(({ title }) => [title, "n"]), [`Margin, ${CHART_DAYS} days`, "n"]];
  const rows = totals.map(withRunningFees).flatMap(rowsOf);
  return h(
    "section",
    { class: "panel totals", "aria-label": `Total in ${totals.map((total) => total.currency).join(", ")}` },
    listing("Totals by currency", columns, rows, ""),
    hasSeveralCurrencies(days) ? h("p", { class: "note" }, "The margin is that of all calls, in one currency.") : null,
  );
}

/** Return the first and last day of the charts and the margin. */
export const chartDays = (today) => ({ first: f.utcDay(Date.parse(today) - (CHART_DAYS - 1) * DAY_MS), last: today });

/** Return a chart for each currency. */
export function dayCharts({ days, today }) {
  const dates = Array.from({ length: CHART_DAYS }, (_, place) =>
    f.utcDay(Date.parse(today) - (CHART_DAYS - 1 - place) * DAY_MS),
  );
  return [...Map.groupBy(days, (row) => row.currency)].map(([currency, rows]) => {
    const shown = [...new Set([...dates, ...rows.map((row) => row.day)])].map(
      (day) => rows.find((row) => row.day === day) ?? { day, revenue: "0", cost: "0" },
    );
    const [revenue, cost] = ["revenue", "cost"].map((name) =>
      headlineMoney(sumAmounts(rows.map((row) => row[name])), currency),
    );
    return section(
      `Revenue and cost by day, ${currency}`,
      h(
        "p",
        { class: "legend" },
        h("span", { class: "revenue" }, `Revenue ${revenue}`),
        h("span", { class: "cost" }, `Cost ${cost}`),
      ),
      withLabels(
        pairedBarChart({
          pairs: shown.map((row) => [Number(row.revenue), Number(row.cost)]),
          label: `Last ${CHART_DAYS} days: revenue ${revenue}, cost ${cost}`,
          titles: shown.map(
            (row) =>
              `${f.dayName(row.day)}: revenue ${headlineAmount(row.revenue, currency)}, cost ${headlineAmount(row.cost, currency)}`,
          ),
          ticks: [],
        }),
        shown.map((row) => f.shortDay(row.day)),
      ),
    );
  });
}

/** Return a task of v1/money as an item of the list. */
export function moneyTask({
  kind,
  partner,
  period,
  periods,
  currency,
  chain,
  due_date: due,
  dispute_id: dispute,
  deadline_ms: deadline,
  total,
  ...plain
}) {
  const { direction, amount } = total ?? plain;
  const owing = owingText(direction, partner, amount, currency);
  const name = period && `${periodName(period)}${periods > 1 ? ` and ${f.plural(periods - 1, "later period")}` : ""}`;
  const task = {
    stake: Number(amount),
    kind: "Statement",
    href: `chains/${chain}/#/${statementPath(partner, period)}`,
    detail: `${owing}.`,
    action: "Review",
  };
  if (kind === "approve") return { ...task, title: `${partner} sent a statement for ${name}` };
  if (kind === "outdated") {
    return {
      ...task,
      kind: "Outdated",
      title: `The statement with ${partner} for ${name} is out of date`,
      href: `${task.href}?draft=true`,
      action: "Replace",
      detail: `${owing} according to it, but its calls or rates have changed since it was sent.`,
    };
  }
  if (kind === "claim") {
    return {
      ...task,
      kind: "Claim",
      title: `${partner} ${direction === "payable" ? "claims" : "offers"} ${headlineMoney(amount, currency)}`,
      action: "Respond",
      detail: deadline ? `Respond by ${utcMinute(deadline)}.` : "No deadline.",
      isUrgent: !!deadline && deadline - Date.now() < URGENT_MS,
      href: `chains/${chain}/#/settlement/dispute/${dispute}`,
    };
  }
  return {
    ...task,
    kind: kind === "overdue" ? "Overdue" : "Payment",
    isUrgent: kind === "overdue",
    title: owing,
    action: "Record",
    count: periods,
    detail: `For ${name}, ${periods > 1 ? "the first " : ""}due on ${f.dayName(due)}.`,
    href: viewUrl("payments", { partner }),
  };
}

/** Return a warning for each chain whose amounts are missing, so that a total never looks complete. */
export const missingBanners = (problems) =>
  problems.map(({ chain, text }) =>
    h("p", { class: "banner warn", role: "alert" }, `Amounts from the chain ${chain} may be missing: ${text}.`),
  );
