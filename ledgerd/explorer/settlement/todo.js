// The first settlement page: what needs action, the largest amount first, and the state of each account.

import { fetchJson, serviceUrl, viewUrl } from "../lib/api.js";
import { emptyCell, muted, pageHeading } from "../lib/components.js";
import { h, link, setContent, update } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName, withDisplayNames } from "../lib/service_menu.js";
import { moneyTask, totalTiles } from "../money/positions.js";
import { errorText, headlineMoney, money, periodName, refreshRegularly, requestSettlement } from "./settlement_api.js";
import { isRefused, mustAnswer, rejectionText } from "./disputes.js";
import { settlementPage } from "./frame.js";
import {
  CYCLES,
  asSentence,
  capitalised,
  doubtTag,
  invoiceNotes,
  isDoubt,
  listing,
  minutes,
  offerPath,
  paymentsText,
  paymentText,
  problemBanners,
  section,
  statementPath,
  tag,
  totalOf,
  amountsToPay,
  utcMinute,
} from "./parts.js";

const DAY_MS = 86_400_000;
/** A deadline is highlighted this long before it ends. */
const URGENT_MS = 3 * DAY_MS;
/** A rate notice is listed until this long after it took effect. */
const RECENT_MS = 7 * DAY_MS;

export const showToDo = settlementPage("To do", async (page, { session }, signal) => {
  const title = serviceUrl() ? "Overview" : "Settlement";
  const [content, trouble] = [h("div"), h("div", { role: "status" })];
  const load = async () => {
    const [data, amounts] = await Promise.all([
      loadAccounts((path) => requestSettlement(path, { signal })),
      serviceUrl() ? loadAmounts(signal) : null,
    ]);
    update(content, overview(data, session, amounts));
  };
  setContent(page, pageHeading(title), trouble, content);
  await load();
  refreshRegularly(signal, () =>
    load().then(
      () => setContent(trouble),
      (error) =>
        setContent(trouble, h("p", { class: "banner warn" }, `${errorText(error)} This page may be out of date.`)),
    ),
  );
  return title;
});

/** Return all that this page shows of one chain. `request` returns the JSON at a path below v1/settlement. */
const loadAccounts = async (request) =>
  Object.assign({}, ...(await Promise.all(["/accounts", "/disputes", "/rates", "/agreements"].map(request))));

/** Return the carrier's balances and money tasks; null for a user who may not read them. */
const loadAmounts = (signal) => fetchJson(`${serviceUrl()}v1/money`, { signal }).catch(() => null);

/** Return what needs action besides statements and claims, from the result of `loadAccounts`. */
export function findOtherTasks({ accounts, disputes, partners }, own) {
  const each = (items) => accounts.flatMap((account) => items(account, own));
  return [
    ...disputeItems(disputes.filter((dispute) => isRefused(dispute) || dispute.standing === null)),
    ...partners.flatMap((partner) => agreementItems(partner, partners.length === 1)),
    ...each(doubtItems),
    ...each(noteItems),
    ...each(unpricedItems),
    ...each(lateItems),
  ];
}

/** Return tasks with errors first, and then by the money at stake. Of those without an amount, urgent ones come first. */
export const byStake = (tasks) =>
  tasks.toSorted(
    (a, b) =>
      precedence(b) - precedence(a) || (b.stake ?? 0) - (a.stake ?? 0) || Number(!!b.isUrgent) - Number(!!a.isUrgent),
  );

/** An alarm that has not ended comes before larger amounts, because its own is still growing. What stops a closing is next. */
const precedence = ({ kind, isUrgent, stopsClosing = false }) =>
  kind === "Error" ? 3 : kind === "Alarm" && isUrgent ? 2 : Number(stopsClosing);

const stakeOf = (payments) => Math.max(0, ...payments.map((payment) => Number(payment.amount)));

function overview(data, { member_id: own }, amounts) {
  const { accounts, problems, notices } = data;
  const isListed = ({ partner }) => accounts.some((account) => account.partner === partner);
  const payments = (amounts?.tasks ?? [])
    .filter((task) => isListed(task) && task.due_date)
    .map(moneyTask)
    .map((task) => ({ ...task, href: serviceUrl() + task.href }));
  const each = (items) => accounts.flatMap((account) => items(account, own));
  const claims = data.disputes.filter((dispute) => !isRefused(dispute) && dispute.standing !== null);
  const tasks = byStake([
    ...payments,
    ...disputeItems(claims),
    ...each(receivedItems),
    ...each(dueItems),
    ...findOtherTasks(data, own),
  ]);
  const news = [
    ...each(sentItems),
    ...data.partners.flatMap(sentOfferItems),
    ...noticeItems(notices, own),
    ...each(correctionItems),
    ...gapItems(accounts),
  ];
  return [
    problemBanners(problems),
    totalTiles({ totals: (amounts?.partners ?? []).filter(isListed) }),
    section(
      "Needs action",
      tasks.length ? muted(f.plural(tasks.length, "item")) : null,
      tasks.length ? itemList(tasks) : h("p", { class: "empty-note" }, "No action is needed."),
    ),
    news.length ? section("For your information", null, itemList(news)) : null,
    accountsPanel(accounts, own),
  ];
}

export const itemList = (items) =>
  h(
    "ul",
    { class: "tasks" },
    items.map(({ kind, title, detail, href, action, buttons, isUrgent }) =>
      h(
        "li",
        null,
        h("span", null, tag(kind, isUrgent ? "bad" : "")),
        h("div", null, h("p", null, withDisplayNames(title)), h("p", { class: "note" }, withDisplayNames(detail))),
        href ? h("a", { class: "button", href }, action) : buttons,
      ),
    ),
  );

/** On a shared chain, most members are not partners: a missing agreement needs action only on a chain of two. */
function agreementItems({ partner, agreement, offers }, isOnlyPartner) {
  const open = offers.filter((offer) => offer.state === "open");
  const items = open
    .filter((offer) => offer.sender === partner)
    .map((offer) => ({
      kind: "Agreement",
      title: `${partner} proposes an agreement from ${f.dayName(offer.first_day)}`,
      detail: `Respond by ${utcMinute(offer.expires_ms)} (${timeLeft(offer.expires_ms)}).`,
      isUrgent: offer.expires_ms - Date.now() < URGENT_MS,
      href: `#/${offerPath(offer)}`,
      action: "Review",
    }));
  return agreement || open.length || !isOnlyPartner
    ? items
    : [
        {
          kind: "Agreement",
          title: `You have no agreement with ${partner}`,
          detail: "Calls are compared and billed once you have agreed on rates.",
          href: "#/settlement/agreements",
          action: "Propose",
          proposeTo: partner,
        },
      ];
}

function sentOfferItems({ partner, offers: [latest] }) {
  if (
    !latest ||
    latest.sender === partner ||
    !["open", "declined"].includes(latest.state) ||
    latest.expires_ms < Date.now()
  )
    return [];
  return [
    {
      kind: "Agreement",
      title:
        latest.state === "open" ? `${partner} has not responded to your offer yet` : `${partner} declined your offer`,
      detail: latest.steps.find((step) => step.step === "decline")?.words ?? "",
      href: `#/${offerPath(latest)}`,
      action: "View",
    },
  ];
}

function disputeItems(disputes) {
  const open = disputes.filter((dispute) => mustAnswer(dispute) || isRefused(dispute));
  return open
    .toSorted((a, b) => (a.due_ms ?? Infinity) - (b.due_ms ?? Infinity))
    .map((dispute) => ({
      kind: "Claim",
      stake: Number(dispute.standing),
      title: isRefused(dispute)
        ? rejectionText(dispute)
        : `${dispute.partner} ${dispute.opened_by === dispute.partner ? "claims" : "offers"} ${dispute.standing === null ? "an unreadable amount" : headlineMoney(dispute.standing, dispute.currency)}`,
      detail: dispute.due_ms
        ? `${isRefused(dispute) ? "Decide" : "Respond"} by ${utcMinute(dispute.due_ms)} (${timeLeft(dispute.due_ms)}), or the claim will be ${dispute.unanswered}.`
        : "No deadline.",
      isUrgent: dispute.due_ms !== null && dispute.due_ms - Date.now() < URGENT_MS,
      href: `#/settlement/dispute/${dispute.id}`,
      action: isRefused(dispute) ? "Review" : "Respond",
    }));
}

function timeLeft(dueMs) {
  const days = Math.floor((dueMs - Date.now()) / DAY_MS);
  return days < 1 ? "less than a day left" : `${f.plural(days, "day")} left`;
}

const inState = ({ periods }, state) => periods.filter((row) => row.state === state).reverse();

const receivedItems = (account, own) =>
  inState(account, "received").map(({ period, payments }) => ({
    kind: "Statement",
    stake: stakeOf(payments),
    title: `${account.partner} sent a statement for ${periodName(period)}`,
    detail: `${asSentence(paymentsText(payments, own))}.`,
    href: `#/${statementPath(account.partner, period)}`,
    action: "Review",
  }));

const sentItems = (account, own) =>
  inState(account, "sent").map(({ period, payments }) => ({
    kind: "Statement",
    title: `Your statement for ${periodName(period)} is awaiting approval by ${account.partner}`,
    detail: `${asSentence(paymentsText(payments, own))}.`,
    href: `#/${statementPath(account.partner, period)}`,
    action: "View",
  }));

/** One item for each partner, because daily cycles may have many periods without a statement. */
function dueItems(account, own) {
  const [oldest, ...later] = inState(account, "due");
  return oldest
    ? [
        {
          kind: "Statement",
          stake: stakeOf(totalOf(oldest)),
          title: `The account with ${displayName(account.partner)} has no statement for ${periodName(oldest.period)} yet`,
          detail: `According to the draft, ${paymentsText(amountsToPay(oldest), own)}.${later.length ? ` ${f.plural(later.length, "later period")} also ${later.length === 1 ? "needs" : "need"} a statement.` : ""}`,
          href: `#/${statementPath(account.partner, oldest.period)}`,
          action: "Prepare",
        },
      ]
    : [];
}

const noteItems = ({ partner, notes }, own) =>
  notes
    .filter((note) => note.turn.includes("accept"))
    .map((note) => ({
      kind: "Note",
      stake: Number(note.payment.amount),
      title: `${partner} proposes a note for ${periodName(note.period)}: ${paymentText(note.payment, own)}`,
      detail: note.words,
      href: `#/settlement/note/${note.id}`,
      action: "Respond",
    }));

const doubtItems = ({ partner, gaps, periods }) =>
  gaps.filter(isDoubt).map((gap) => ({
    kind: "In doubt",
    stake: stakeOf(
      periods.filter((row) => !["agreed", "superseded"].includes(row.state)).flatMap((row) => row.payments),
    ),
    title: `The balance with ${displayName(partner)} may be wrong`,
    detail: `${gap.text}.`,
    isUrgent: true,
    href: viewUrl("settlement/statements", { partner }),
    action: "View",
  }));

const unpricedItems = ({ partner, gaps }) =>
  gaps
    .filter((gap) => gap.kind === "unpriced")
    .map((gap) => ({
      kind: "Unpriced",
      title: `${f.plural(gap.calls, "call")} with ${displayName(partner)} ${gap.calls === 1 ? "has" : "have"} no price`,
      detail: `${minutes(gap.seconds)} minutes are not billed.`,
      isUrgent: true,
      stopsClosing: true,
      href: viewUrl("settlement/unpriced", { partner }),
      action: "View",
    }));

const lateItems = ({ partner, adjustments }) =>
  adjustments
    .filter((line) => line.causes.includes("late"))
    .map((line) => ({
      kind: "Late calls",
      stake: Math.abs(line.amount),
      title: `${line.text} (${displayName(partner)})`,
      detail:
        `${f.plural(line.calls, "call")}, ${minutes(line.seconds)} minutes. The next statement will include ` +
        `${money(line.amount, line.currency)}, charged by ${line.charged_by}.`,
      href: viewUrl("settlement/statements", { partner }),
      action: "View",
    }));

const noticeItems = (notices, own) =>
  notices
    .filter(
      (notice) =>
        (notice.sender !== own || notice.problem) &&
        Math.max(notice.sent_ms, notice.last_change_ms) > Date.now() - RECENT_MS,
    )
    .map((notice) => ({
      kind: "Rates",
      title:
        notice.sender === own
          ? `Your rate notice to ${notice.partner} is void`
          : `${notice.partner} ${notice.problem ? "sent a void rate notice" : "is changing its rates"}`,
      detail: notice.problem
        ? `${capitalised(notice.problem)}.`
        : `${f.plural(notice.increases, "increase")} and ${f.plural(notice.decreases, "decrease")}, from ${utcMinute(notice.effective_ms)}.`,
      href: `#/settlement/rates/${notice.id}`,
      action: "View",
    }));

/** The partner's corrections, until an agreed statement has billed them. */
function correctionItems({ partner, corrections, periods, adjustments }) {
  const isOpen = (row) =>
    (row.state !== "agreed" && row.state !== "superseded") ||
    adjustments.some((line) => line.period === row.period && line.causes.includes("correction"));
  const isUnbilled = (correction) =>
    periods.some((row) => isOpen(row) && row.first_day <= correction.last_day && correction.first_day <= row.last_day);
  return corrections
    .filter((correction) => correction.made_by === partner && isUnbilled(correction))
    .map((correction) => ({
      kind: "Correction",
      title: correction.shift
        ? `${partner} shifted the times of its records`
        : `${partner} corrected ${f.plural(correction.records.length, "record")}`,
      detail: correction.reason,
      href: `#/settlement/correction/${correction.id}`,
      action: "View",
    }));
}

/** Records that name no partner are the same for all accounts, and are listed once. */
function gapItems(accounts) {
  const texts = accounts.flatMap(({ partner, gaps }) =>
    gaps
      .filter((gap) => gap.kind !== "unpriced" && !isDoubt(gap))
      .map((gap) => (["no-partner", "streaming"].includes(gap.kind) ? gap.text : `${gap.text} (${partner})`)),
  );
  return [...new Set(texts)].map((title) => ({ kind: "Not billed", title, detail: "" }));
}

function accountsPanel(accounts, own) {
  const cell = (account, state) => {
    const row = account.periods.find((period) => period.state === state);
    return row
      ? [
          link(statementPath(account.partner, row.period), periodName(row.period)),
          h("span", { class: "second" }, paymentsText(amountsToPay(row), own), doubtTag(account, row)),
          invoiceNotes(row),
        ]
      : emptyCell();
  };
  return section(
    "Accounts",
    null,
    listing(
      "Accounts by partner",
      [["Partner"], ["Billing cycle"], ["Current period", "long"], ["Last agreed", "long"], ["Open adjustments", "n"]],
      accounts.map((account) => [
        h("a", { href: viewUrl("settlement/statements", { partner: account.partner }) }, displayName(account.partner)),
        `${CYCLES[account.cycle]}, ${account.time_zone}`,
        cell(account, "running"),
        cell(account, "agreed"),
        f.count(account.adjustments.length),
      ]),
      "You have no agreement with a partner yet.",
    ),
  );
}
