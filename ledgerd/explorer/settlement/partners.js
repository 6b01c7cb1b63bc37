// All partners of a carrier's service on one page: who owes whom, and what needs action.

import { REJECTED_PATH, rejectedTasks } from "../intake/rejected.js";
import { fetchJson, viewUrl } from "../lib/api.js";
import { muted, pageHeading } from "../lib/components.js";
import { h, setContent, update } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { isAboutToken, tokenWith } from "../lib/sign_in.js";
import { accountOrder } from "../money/account_order.js";
import { COUNTRY_TASK, firstSteps } from "../money/first_steps.js";
import { AFTER_INTERRUPTION, interruptionText, readInterruptedDay } from "../money/closing_job.js";
import { hasSeveralCurrencies, readConvertedMargin } from "../money/converted_margin.js";
import { ALARMS_PATH, alarmTasks } from "../money/alarms.js";
import {
  balanceCell,
  chartDays,
  dayCharts,
  missingBanners,
  moneyTask,
  partnerCells,
  totalsTable,
  usedColumns,
} from "../money/positions.js";
import { taskList } from "../money/task_groups.js";
import { isDoubt, FIRST_ROWS, listing, offerPath, section, showAllButton, tag } from "./parts.js";
import { lacksTrunk, readProposals, reconciliationTasks } from "./reconciliation.js";
import { errorText } from "./settlement_api.js";
import { byStake, findOtherTasks } from "./todo.js";

const UPDATING_MS = 1_000;
const REFRESH_MS = 10_000;
/** With more accounts, they can be searched and sorted. */
const PLAIN_ACCOUNTS_MAX = 4;
const REQUEST_TIMEOUT_MS = 30_000;
const WAITING_REASONS = {
  "no chain": "there is no chain with this partner",
  "not running": "the chain is not running",
  "no agreement": "no agreement covers them",
  "number format": "the country of their numbers is in doubt",
  "catching up": "the chain is catching up",
  "no link keys": "the agreement's keys are missing",
};

const chainUrl = (chain, path = "#/settlement") => `chains/${chain.name}/${path}`;

/**
 * Show the partners in `page`, and keep them up to date. A chain that does not respond delays no other.
 * @param {HTMLElement} page
 * @param {any} firstStatus the response to v1/chains
 * @param {AbortSignal} signal
 * @param {boolean} mayEdit
 */
export function mountPartners(page, firstStatus, signal, mayEdit) {
  let status = firstStatus;
  let problem = "";
  /** By chain: its accounts, disputes and agreements, or {error}. */
  let books = new Map();
  /** @type {any} the reconciliation, or {error}; null at first */
  let reconciled = null;
  /** @type {any} the amounts, or {error}; null at first */
  let money = null;
  /** @type {any[] | null} the tasks for rejected CDRs; null if they could not be loaded */
  let rejected = [];
  const showRejected = (groups) => {
    rejected = groups && rejectedTasks(groups, mayEdit ? showRejected : null);
    draw();
  };
  /** @type {any[]} */
  let alarms = [];
  const showAlarms = (response) => {
    alarms = alarmTasks(response, mayEdit ? showAlarms : null);
    draw();
  };
  /** @type {any[]} */
  let proposals = [];
  /** @type {any} Traffic's report, if calls are billed in several currencies */
  let traffic;
  /** @type {string | null} */
  let interruptedDay = null;
  let isCurrent = false;
  let hasRefreshed = false;
  let lacksChecks = false;
  let showsAll = false;
  const showAll = () => {
    showsAll = true;
    draw();
  };
  const [content, accounts, below] = [h("div", { class: "overview" }), h("div"), h("div")];
  const closing = h("span");
  const { controls, arrange } = accountOrder(() => draw());
  const draw = () => {
    const amounts = money?.totals ? money : null;
    const steps = firstSteps(status, amounts, lacksChecks);
    const isStarting = !status.calls.delivered;
    update(closing, mayEdit ? closingButton(books) : null);
    update(
      content,
      problem ? h("p", { class: "banner warn", role: "alert" }, `${problem} This page may be out of date.`) : null,
      overview(status, {
        books,
        reconciled,
        proposals,
        rejected,
        alarms,
        money,
        traffic,
        interruptedDay,
        isCurrent,
        steps: isStarting ? steps : null,
      }),
    );
    const { active, archived, count } = accountTables(status, books, amounts, {
      arrange,
      showAll: showsAll ? null : showAll,
    });
    controls.hidden = count <= PLAIN_ACCOUNTS_MAX;
    update(accounts, active);
    update(below, isStarting ? null : steps, amounts ? dayCharts(amounts) : null, archived);
  };
  // A response that is cut off, by leaving the page or by the timeout, is null.
  const request = async (path) =>
    (await fetchJson(path, { signal: AbortSignal.any([signal, AbortSignal.timeout(REQUEST_TIMEOUT_MS)]) })) ??
    Promise.reject(new Error("The node is not responding."));

  async function readOverview({ isPrevious }) {
    try {
      const found = await request(isPrevious ? "v1/overview?previous=true" : "v1/overview");
      if (isPrevious && hasRefreshed) return;
      const errors = Object.entries(found.chain_errors).map(
        ([name, error]) => /** @type {[string, any]} */ ([name, { error }]),
      );
      books = new Map([...Object.entries(found.chains), ...errors]);
      money = found.money ?? { error: found.money_error };
      reconciled = found.reconciliation_error ? { error: found.reconciliation_error } : found.reconciliation;
      isCurrent = found.is_current;
    } catch (error) {
      if (isPrevious) return;
      money = { error: isAboutToken(error) ? `Amounts require ${tokenWith("settle-read")}.` : errorText(error) };
      books = new Map(status.chains.map(({ name }) => [name, money]));
      // The reconciliation needs no role.
      reconciled = isAboutToken(error)
        ? await request("v1/reconciliation").catch((other) => ({ error: errorText(other) }))
        : money;
      isCurrent = true;
    }
    hasRefreshed ||= !isPrevious;
    draw();
  }

  /** Show the last reading at once, and then each chain as soon as the service has read it again. */
  async function open() {
    await readOverview({ isPrevious: true });
    refresh();
    for (;;) {
      await new Promise((resolve) => setTimeout(resolve, UPDATING_MS));
      if (hasRefreshed || signal.aborted) return;
      await readOverview({ isPrevious: true });
    }
  }

  async function refresh() {
    showAlarms(
      await request(ALARMS_PATH).catch((error) => ({ failures: isAboutToken(error) ? [] : [errorText(error)] })),
    );
    showRejected(
      await request(REJECTED_PATH).then(
        ({ groups }) => groups,
        () => null,
      ),
    );
    const knownItems = JSON.stringify(hasRefreshed && reconciled?.items?.filter(lacksTrunk));
    const knownAmounts = JSON.stringify(money?.days);
    await readOverview({ isPrevious: false });
    // Proposing trunks reads many held calls, so it is repeated only when these have changed.
    if (reconciled?.items?.some(lacksTrunk) && JSON.stringify(reconciled.items.filter(lacksTrunk)) !== knownItems) {
      proposals = await readProposals(signal);
      draw();
    }
    const amountsKey = JSON.stringify(money?.days);
    if (hasSeveralCurrencies(money?.days ?? []) && (!traffic || amountsKey !== knownAmounts)) {
      traffic = await readConvertedMargin(chartDays(money.today), signal);
      draw();
    }
    if (mayEdit && duePeriods(books).length) {
      interruptedDay = await readInterruptedDay(signal);
      draw();
    }
    const ownChain = status.chains.find((chain) => chain.view_of && chain.state === "running")?.view_of;
    if (mayEdit && ownChain && firstSteps(status, money?.totals ? money : null, true)) {
      lacksChecks = await request(`v1/chains/${ownChain}/invoice-checks`).then(
        ({ checks }) => !checks.length,
        () => false,
      );
      draw();
    }
    do await new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
    while (document.hidden && !signal.aborted);
    if (signal.aborted) return;
    [status, problem] = await request("v1/chains").then(
      (fresh) => [fresh, ""],
      (error) => [status, errorText(error)],
    );
    draw();
    refresh();
  }

  setContent(
    page,
    h(
      "div",
      { class: "panel-head" },
      pageHeading("Partners"),
      h(
        "span",
        { class: "buttons" },
        mayEdit ? h("a", { class: "button", href: "#/add-partner" }, "Add partner") : null,
        closing,
      ),
    ),
    content,
    h("div", { class: "accounts" }, section("Accounts", controls, accounts)),
    below,
  );
  draw();
  open();
}

const duePeriods = (books) =>
  [...books.values()]
    .flatMap((book) => book.accounts ?? [])
    .flatMap((account) => account.periods)
    .filter((row) => row.state === "due");

/** Return the task for an interrupted closing, as long as one of its periods is open. */
const interruptionTasks = (lastDay, books) =>
  lastDay && duePeriods(books).some((row) => row.last_day <= lastDay)
    ? [
        {
          kind: "Closing",
          title: interruptionText(lastDay),
          detail: AFTER_INTERRUPTION,
          href: viewUrl("closing", { until: lastDay }),
          action: "Continue",
          isUrgent: true,
        },
      ]
    : [];

/** Return the link that closes the last month or, if that is closed, the shorter periods that have ended since. */
function closingButton(books) {
  const due = duePeriods(books);
  if (!due.length) return null;
  const monthEnd = f.utcDay(new Date().setUTCDate(0));
  const isMonthOpen = due.some((row) => row.last_day <= monthEnd);
  const month = new Date(monthEnd).toLocaleDateString("en-GB", { month: "long", timeZone: "UTC" });
  const until = isMonthOpen
    ? ""
    : due
        .map((row) => row.last_day)
        .toSorted()
        .at(-1);
  return h(
    "a",
    { class: "button primary", href: viewUrl("closing", { until }) },
    isMonthOpen ? `Close ${month}` : `Close ${f.plural(due.length, "period")}`,
  );
}

function overview(
  status,
  { books, reconciled, proposals, rejected, alarms, money, traffic, interruptedDay, isCurrent, steps },
) {
  const running = status.chains.filter((chain) => chain.state === "running" && chain.partners.length);
  const offers = new Map(running.flatMap((chain) => openOffers(chain, books.get(chain.name))));
  const amounts = money?.totals ? money : null;
  const tasks = byStake(
    withOneProposal(
      [
        ...alarms,
        ...interruptionTasks(interruptedDay, books),
        ...(amounts?.tasks ?? []).filter((task) => task.kind !== "prepare").map(moneyTask),
        ...status.chains.flatMap((chain) =>
          chainTasks(chain, running.includes(chain) && books.get(chain.name), status.member),
        ),
        ...trunkTasks(status),
        ...status.tasks.map(serviceTask),
        ...(status.has_country || steps ? [] : [{ kind: "Energy", ...COUNTRY_TASK }]),
        ...(rejected ?? []),
        ...callTasks(reconciled, status, proposals).filter((task) => !rejected || task.kind !== "Rejected"),
      ],
      offers,
    ),
  );
  const isLoading = !reconciled || running.some((chain) => !books.has(chain.name));
  return [
    status.problems.length
      ? h(
          "p",
          { class: "banner warn" },
          "Some of the service's settings are invalid and have " + "not been applied. Ask your operator to check them.",
        )
      : null,
    money?.error
      ? h("p", { class: "banner warn", role: "alert" }, `The amounts could not be loaded. ${money.error}`)
      : null,
    !money || amounts?.loading.length
      ? h("p", { class: "banner", role: "status" }, "The amounts are still being added up.")
      : null,
    amounts ? missingBanners(amounts.problems) : null,
    steps,
    section(
      "Needs action",
      muted(isLoading ? "Loading…" : !isCurrent ? "Updating…" : tasks.length ? f.plural(tasks.length, "item") : ""),
      tasks.length
        ? taskList(tasks)
        : !isLoading &&
            isCurrent &&
            h(
              "p",
              { class: "empty-note" },
              closingButton(books) ? "Only the closing is left." : "No action is needed.",
            ),
    ),
    amounts ? totalsTable(amounts, traffic) : null,
  ];
}

function accountTables(status, books, amounts, { arrange, showAll }) {
  const positions = Map.groupBy(amounts?.partners ?? [], (position) => position.partner);
  const used = usedColumns(amounts?.partners ?? []);
  const rowOf = (partner) => [
    partnerCell(partner, status, books),
    ...partnerCells(used, positions.get(partner) ?? []),
    amounts ? balanceCell(partner, positions.get(partner) ?? []) : null,
  ];
  const active = new Set(status.chains.flatMap((chain) => (chain.is_archived ? [] : chain.partners)));
  const archived = status.chains.flatMap((chain) => chain.partners).filter((partner) => !active.has(partner));
  const shown = [...new Set([...active, ...positions.keys()])].filter((partner) => !archived.includes(partner));
  const titles = new Map(status.chains.filter((chain) => chain.title).map((chain) => [chain.partners[0], chain.title]));
  const [rows, archivedRows] = [shown, archived].map((partners) => arrange(partners, positions, titles).map(rowOf));
  const columns = [["Partner", "long"], ...used.map(({ title }) => [title, "n"]), ["Balance", "n"]];
  return {
    count: shown.length + archived.length,
    active: [
      listing(
        "Accounts by partner",
        columns,
        showAll ? rows.slice(0, FIRST_ROWS) : rows,
        shown.length ? "No account matches." : "You have no partners yet.",
      ),
      showAll && rows.length > FIRST_ROWS ? showAllButton(rows.length, showAll) : null,
      rows.length
        ? h(
            "p",
            { class: "note" },
            "Amounts are positive if the partner owes you. Balance: closed periods, notes and the fees of ended months, less payments. In doubt: open claims, and what the partner's differing records would change.",
          )
        : null,
    ],
    archived: archivedRows.length
      ? h(
          "div",
          { class: "accounts" },
          section("Archived", null, listing("Archived accounts", columns, archivedRows, "")),
        )
      : null,
  };
}

/** Return [partner, URL] for each offer on a chain that is waiting for a response. */
const openOffers = (chain, book) =>
  (book?.partners ?? []).flatMap(({ partner, offers }) =>
    offers
      .filter((offer) => offer.state === "open")
      .map((offer) => [partner, chainUrl(chain, `#/${offerPath(offer)}`)]),
  );

/** Keep each partner's last task that asks for an agreement, which counts its calls. While an offer is pending, link to that. */
function withOneProposal(tasks, offers) {
  const isLast = (task) => tasks.findLast((other) => other.proposeTo === task.proposeTo) === task;
  return tasks
    .filter((task) => !task.proposeTo || isLast(task))
    .map((task) =>
      offers.has(task.proposeTo)
        ? {
            ...task,
            detail: "An offer is pending. The calls are settled once it is accepted, if it covers their days.",
            href: offers.get(task.proposeTo),
            action: "View",
          }
        : task,
    );
}

/** An account that cannot be read is an item too, so that a short list never looks complete. */
function chainTasks(chain, book, own) {
  const unreadable = (name, detail) => ({
    kind: "Error",
    title: `The account with ${name} could not be loaded`,
    detail,
    isUrgent: true,
  });
  if (chain.state === "failed")
    return chain.view_of
      ? []
      : [
          unreadable(
            chain.name,
            "The chain for this account has stopped because of an " + "error. Ask your operator to check the service.",
          ),
        ];
  if (!book) return [];
  if (book.error) return [unreadable(chain.name, book.error)];
  return [
    ...book.problems.map(({ partner, text }) => unreadable(partner, text)),
    ...findOtherTasks(book, own).map((task) => ({ ...task, href: chainUrl(chain, task.href) })),
  ];
}

function callTasks(reconciled, status, proposals) {
  if (reconciled?.error)
    return [
      { kind: "Error", title: "The received calls could not be reconciled", detail: reconciled.error, isUrgent: true },
    ];
  return reconciled ? reconciliationTasks(reconciled, status, proposals) : [];
}

const trunkTasks = ({ without_trunks: partners }) =>
  partners.map((partner) => ({
    kind: "Trunks",
    cause: "No trunk",
    title: `No trunk is assigned to ${displayName(partner)}`,
    detail: "Calls with this partner will not be settled " + "until you assign its trunks or IP addresses.",
    href: "#/trunks",
    action: "Assign",
  }));

function connectionTag({ kind, state, sync, peers }) {
  if (state !== "running") return tag(state === "failed" ? "stopped" : state, state === "failed" ? "bad" : "");
  if (kind === "own") return null;
  if (!peers) return tag("offline", "bad");
  return sync === "in-step"
    ? tag("connected", "good")
    : tag({ syncing: "catching up", joining: "awaiting admission" }[sync] ?? "stalled", "warn-tag");
}

/** Return a partner's name, and the state of its open chains or else of its last one. */
function partnerCell(partner, { chains, waiting }, books) {
  const all = chains.filter((chain) => chain.partners.includes(partner));
  const open = all.filter((chain) => chain.state !== "closed");
  const held = open.length > 0 && waiting[partner];
  const describe = (chain) => {
    const book = chain.state === "running" ? books.get(chain.name) : null;
    const entry = book?.partners?.find((each) => each.partner === partner);
    const isInDoubt = book?.accounts?.find((each) => each.partner === partner)?.gaps.some(isDoubt);
    return h(
      "div",
      null,
      h(
        "strong",
        null,
        chain.state === "running" ? h("a", { href: chainUrl(chain) }, chain.title || partner) : partner,
      ),
      chain.title ? [" ", muted(partner)] : null,
      " ",
      chain.kind === "own" ? null : [tag("runs ledgerd"), " "],
      connectionTag(chain),
      isInDoubt ? [" ", tag("in doubt", "warn-tag")] : null,
      chain.name === partner || chain.kind === "own" ? null : h("span", { class: "second" }, `on ${chain.name}`),
      entry && (chain.kind !== "own" || entry.agreement?.last_day)
        ? h("a", { class: "second", href: chainUrl(chain, "#/settlement/agreements") }, agreementText(entry, chain))
        : null,
    );
  };
  return [
    all.length ? (open.length ? open : all.slice(-1)).map(describe) : h("strong", null, partner),
    held
      ? h("span", { class: "second warn" }, `${f.plural(held.calls, "call")} held: ${WAITING_REASONS[held.reason]}`)
      : null,
  ];
}

function agreementText({ agreement, offers }, { kind }) {
  const noun = kind === "own" ? "Account" : "Agreement";
  if (agreement)
    return agreement.last_day
      ? `${noun} until ${f.dayName(agreement.last_day)}`
      : `${noun} from ${f.dayName(agreement.first_day)}`;
  return offers.some((offer) => offer.state === "open") ? "Offer pending" : "No agreement";
}

/** @param {{kind: string, text: string, remedy: string, page: string}} task */
function serviceTask({ kind, text, remedy, page }) {
  const byKind = {
    token: { kind: "Access", href: "#/team", action: "Review" },
    mail: { kind: "E-mail" },
    upgrade: { kind: "Upgrade", isUrgent: false },
    restore: { kind: "Restore", href: "#/closing", action: "Review", stake: Number.MAX_VALUE },
    anchor: { kind: "Upgrade", isUrgent: false },
    books: { kind: "Books", stake: Number.MAX_VALUE },
    stamp: { kind: "Time stamps" },
    stuck: { kind: "Calls", stake: Number.MAX_VALUE },
    vote: { kind: "Vote", href: page, action: "Review", isUrgent: false },
  };
  return { title: text, detail: remedy, isUrgent: true, ...byKind[kind] };
}
