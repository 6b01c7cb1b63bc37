// Where the answered calls that the service received are now: each day's sum, and the calls that are in no account.

import { fetchJson, parseHash, queryString, serviceUrl, viewUrl } from "../lib/api.js";
import { emptyCell, field, pageHeading } from "../lib/components.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { taskList } from "../money/task_groups.js";
import { lastMonths, select } from "./forms.js";
import { capitalised, listing, minutes, section } from "./parts.js";
import { money, periodName } from "./settlement_api.js";

/** @type {Record<string, string>} */
const OUTCOMES = {
  billed: "Billed",
  to_be_billed: "To be billed",
  own_customers: "Own customers",
  unassigned: "Unassigned trunks",
  waiting: "Waiting",
  no_agreement: "No agreement",
  number_format: "Number in doubt",
  unpriced: "Unpriced",
  duplicates: "Duplicates",
  corrected: "Withdrawn, corrected or shifted",
  erased: "Erased",
  expired: "Expired",
  dead_letters: "Dead letters",
  discarded: "Discarded",
  closed_chain: "On a closed chain",
};
const NAMED_TRUNKS = 3;
const DAY_MS = 86_400_000;
const URGENT_MS = 14 * DAY_MS;

/**
 * Return the link that resolves an item, as [href, label]; empty if it takes the operator.
 * @param {{page: string, action: string, is_on_chain: boolean} | null} fix
 * @param {string} chainRoot the URL of the partner's chain, relative to the page
 * @param {string} serviceRoot the URL of the start page
 */
export const remedyLink = (fix, chainRoot, serviceRoot) =>
  fix ? [`${fix.is_on_chain ? chainRoot : serviceRoot}#/${fix.page}`, fix.action] : [];

/** Return the trunks that held calls suggest. Without them, the causes are described in general terms. */
export const readProposals = (signal) =>
  fetchJson(`${serviceUrl()}v1/trunk-proposals`, { signal })
    .then(({ proposals }) => proposals)
    .catch(() => []);

/** Return the name by which a proposed trunk is known. */
export const proposalName = ({ address = [], fields = {}, tech_prefix: prefix }) =>
  [...address, ...Object.values(fields), prefix && `with the prefix ${prefix}`].filter(Boolean).join(" ");

/** Return a sentence about the unknown trunks behind an item, and the link that assigns the busiest; null if there are none. */
export function unknownTrunks({ fix }, proposals) {
  const names = [
    ...new Set(
      proposals
        .filter(({ trunk }) => fix?.unknown_sides.includes(trunk.direction))
        .map(({ trunk }) => proposalName(trunk)),
    ),
  ];
  if (!names.length) return null;
  const listed = new Intl.ListFormat("en-GB").format(
    names.length > NAMED_TRUNKS ? [...names.slice(0, NAMED_TRUNKS), `${names.length - NAMED_TRUNKS} more`] : names,
  );
  return {
    text: `${listed} ${names.length > 1 ? "are not known trunks" : "is not a known trunk"}`,
    href: serviceUrl() + viewUrl("trunks", { assign: names[0] }),
  };
}

/** Return whether an item stands for the unfinished comparison of earlier calls with changed trunks. */
const isComparison = (item) => typeof item.percent_done === "number";

export const lacksTrunk = ({ fix }) => Boolean(fix?.unknown_sides.length);

/** @param {string} command */
export const operatorCommand = (command) =>
  command ? [" Your operator can do this with ", h("code", null, command), "."] : null;

/**
 * Return the tasks for the calls that are in no account, and for trunks that match no call.
 * @param {any} found the response to v1/reconciliation
 * @param {any} status the response to v1/chains
 * @param {any[]} proposals the result of `readProposals`
 */
export function reconciliationTasks({ items, unmatched_trunks: trunks }, status, proposals) {
  const isOpen = (/** @type {any} */ item) =>
    item.size.calls > 0 && (item.kind !== "waiting" || status.waiting[item.partner]);
  const calls = items.filter(isOpen).map((/** @type {any} */ item) => {
    const chain = status.chains.find(
      (/** @type {any} */ each) => each.state === "running" && each.partners.includes(item.partner),
    );
    const [href, action] =
      item.partner && !chain && !item.needs_rates ? [] : remedyLink(item.fix, `chains/${chain?.name}/`, "");
    const leftMs =
      item.kind === "unassigned" ? status.unassigned_left_ms : status.waiting[item.partner]?.window_left_ms;
    const expiry =
      typeof leftMs !== "number" || !item.can_expire
        ? ""
        : ` The oldest expires in ${f.plural(Math.max(0, Math.floor(leftMs / DAY_MS)), "day")}.`;
    const worth = item.worth
      ? `${item.worth_label} ${money(item.worth.amount, item.worth.currency)}.`
      : "The value is unknown.";
    const unknown = unknownTrunks(item, proposals);
    const remedy =
      item.kind === "waiting"
        ? "The chain with this partner is missing or not running"
        : (unknown?.text ?? item.remedy);
    return {
      kind: item.label,
      title: capitalised(item.text),
      href: unknown?.href ?? href,
      action,
      stopsClosing: true,
      cause: item.kind,
      isUrgent: !expiry || leftMs < URGENT_MS,
      stake: Number(item.worth?.amount ?? 0),
      proposeTo: item.kind === "no_agreement" && !item.needs_rates ? item.partner : undefined,
      detail: [`${worth}${expiry} ${remedy}.`, href ? null : operatorCommand(item.command)],
    };
  });
  return [
    ...calls,
    ...items.filter(isComparison).map((/** @type {any} */ item) => ({
      kind: "Trunks",
      title: capitalised(item.text),
      detail: "The statements that these calls may concern wait until the comparison has finished.",
    })),
    ...trunks.map((/** @type {any} */ { partner, trunk }) => ({
      kind: "Trunks",
      title: `No call has matched ${displayName(partner)}'s trunk ${trunk}`,
      detail: "Correct the trunk, or remove it if it is not in use.",
      href: "#/trunks",
      action: "Review",
    })),
  ];
}

/**
 * Show each day's calls in `page`.
 * @param {HTMLElement} page
 * @param {any} status the response to v1/chains
 * @param {AbortSignal} signal
 */
export async function mountReconciliation(page, status, signal) {
  const month = lastMonths().find((name) => name === parseHash(location.hash).query.month) ?? "";
  const [year, number] = month.split("-").map(Number);
  const span = month ? { from_ms: Date.UTC(year, number - 1), until_ms: Date.UTC(year, number) } : {};
  const found = await fetchJson(`v1/reconciliation${queryString(span)}`, { signal });
  const period = select(
    "month",
    [["", "Last 35 days"], ...lastMonths().map((name) => [name, periodName(name)])],
    month,
  );
  period.addEventListener("change", () => {
    location.hash = viewUrl("reconciliation", { month: period.value });
  });
  /** @type {any[]} */
  const days = found.days;
  const tasks = reconciliationTasks(found, status, found.items.some(lacksTrunk) ? await readProposals(signal) : []);
  const used = Object.keys(OUTCOMES).filter((name) => days.some((day) => day.outcomes[name]));
  const size = (/** @type {any} */ part, kind = "") =>
    part?.calls || part?.seconds
      ? [
          h("span", { class: kind }, f.count(part.calls)),
          part.seconds ? h("span", { class: "second" }, `${minutes(part.seconds)} min`) : null,
        ]
      : emptyCell();
  setContent(
    page,
    pageHeading("Reconciliation"),
    h("p", { class: "lead" }, "Where each answered call is now. A transit call counts once for each partner."),
    tasks.length ? section("Needs action", null, taskList(tasks)) : null,
    section(
      "Calls by day",
      field("Period", period),
      listing(
        "Calls by day",
        [["Day, UTC"], ["Received", "n"], ...used.map((name) => [OUTCOMES[name], "n"]), ["Remainder", "n"]],
        days.map((day) => [
          f.dayName(day.day),
          size(day.received),
          ...used.map((name) => size(day.outcomes[name])),
          size(day.remainder, "warn"),
        ]),
        "No answered calls have arrived for this period.",
      ),
      days.some((day) => day.remainder.calls < 0)
        ? h(
            "p",
            { class: "note" },
            "A negative remainder means that more calls are recorded than this service " +
              "received, as after a restore or if another machine records calls too.",
          )
        : null,
    ),
  );
}
