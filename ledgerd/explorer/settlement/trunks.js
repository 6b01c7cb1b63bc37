// The Trunks page: one list, in which an unknown address is assigned by choosing its partner.

import { fetchJson, serviceUrl } from "../lib/api.js";
import { pageHeading } from "../lib/components.js";
import { ask, h, link, notify, resumeFocus, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { earlierCallsForm } from "./earlier_calls.js";
import { readOnlyNote } from "./forms.js";
import { settlementPage } from "./frame.js";
import { capitalised, tag, utcMinute } from "./parts.js";
import { proposalName } from "./reconciliation.js";
import { errorText, requestSettlement } from "./settlement_api.js";
import { trunkChoices } from "../trunks/trunk_choices.js";
import { declarationForm, sourceForm, trunkPath, unusedName } from "../trunks/trunk_form.js";
import { keyOf, labelOf, lacksDirection, listEntries, textOf, trunkList } from "../trunks/trunk_list.js";
import { oneSidedNote, questionBanners } from "../trunks/trunk_questions.js";
import { effectText, transferForm, unpricedBanner } from "../trunks/trunk_transfer.js";

/** @typedef {import("../trunks/trunk_choices.js").Assignment} Assignment */
/** @typedef {import("../trunks/trunk_list.js").Entry} Entry */
/** @typedef {import("../trunks/trunk_list.js").Source} Source */

/** The page of a node whose agents run separately. A carrier's service has one such page for all its chains. */
export const showTrunks = settlementPage("Trunks", async (page, { session }, signal) => {
  if (serviceUrl()) {
    location.replace(`${serviceUrl()}#/trunks`);
    return "Trunks";
  }
  const { partners } = await requestSettlement("/agreements", { signal });
  await mountTrunks(page, {
    path: "v1/settlement/trunks",
    own: session.member_id,
    partners: partners.map(({ partner }) => partner),
    mayEdit: session.maySign,
  });
  return "Trunks";
});

/**
 * Show the trunks in `page`.
 * @param {HTMLElement} page
 * @param {{path: string, own: string, partners: string[], mayEdit: boolean, unshared?: string[], query?: Record<string, string>}} options
 *   `own` stands for "not a partner", and `unshared` are the partners that see no calls. In `query`, `partner` hides the trunks of
 *   other partners, `assign` names the proposed trunk to list first, and `show=earlier` opens the form for earlier calls.
 */
export async function mountTrunks(page, { path, own, partners, mayEdit, unshared = [], query = {} }) {
  let state = await fetchJson(path);
  // Only a carrier's service holds calls, and has trunks with names.
  const isService = Boolean(state.declared);
  const ownerName = (name) => (name === own ? "Not a partner" : displayName(name));
  const owners = [["", "Choose…"], ...[...partners, own].map((name) => [name, ownerName(name)])];
  const isTaken = (name) => Object.hasOwn(state.declared, name);
  const choices = trunkChoices({ owners, own, unshared, isTaken, assign });
  const choiceCell = (entry) => (mayEdit ? choices.cellOf(entry) : tag("unassigned", "warn-tag"));
  const summary = h("p", { class: "lead soft" });
  const firstStep = [
    "Trunks are assigned to partners, and you have none yet. ",
    h("a", { href: "#/add-partner" }, "Add a partner"),
  ];
  const needsPartner = isService && mayEdit && !partners.length;
  const notice = h("div", { role: "status" }, needsPartner ? h("p", { class: "banner" }, firstStep) : null);
  const editor = h("div");
  const questions = h("div");
  const footnote = h("div");
  const list = trunkList({ own, ownerName, choiceCell, actionsCell, onDrawn: choices.updateButton });
  const earlier = isService && mayEdit && partners.length ? withCancel(earlierCallsForm(partners)) : null;

  function action(text, subject, run) {
    const onclick = () => Promise.resolve(run()).catch(showError);
    return mayEdit
      ? h("button", { type: "button", class: "plain", "aria-label": `${text} ${subject}`, onclick }, text)
      : null;
  }

  function open(form, focused = "partner") {
    setContent(editor, form);
    form.scrollIntoView({ block: "nearest" });
    form.elements[focused].focus();
  }

  /** @param {string} name @param {any} trunk @param {string} [replaces] The assigned address or field that is edited. */
  function edit(name, trunk, replaces) {
    const former = replaces ? trunk.partner : state.declared[name]?.partner;
    const onSaved = (saved) => onChanged(`Saved ${saved}.`, earlierCallsBanner(former));
    open(withCancel(declarationForm({ name, trunk, replaces, owners, own, unshared, isTaken, onSaved })));
  }

  function add() {
    if (isService) edit("", { partner: query.partner });
    else
      open(
        withCancel(
          sourceForm(owners, (partner, source) =>
            assign([{ entry: { source, trunk: {}, seen: [] }, partner, product: "" }]),
          ),
        ),
      );
  }

  /** @param {string} trunk A name or an address. */
  function transfer(trunk) {
    const backdated = h(
      "p",
      { class: "banner warn" },
      "Calls that are already in an account stay there. ",
      earlierCallsButton(),
    );
    const onTransferred = ({ trunk: name, partner, since }, effect) => {
      const isBilled = partner !== own;
      const warnings = [isBilled && unpricedBanner(effect, partner), Date.parse(since) < Date.now() && backdated];
      return onChanged(
        `Transferred ${name}${isBilled ? ` to ${displayName(partner)}` : ""} from ${utcMinute(Date.parse(since))}. ${effectText(effect, partner)}`.trim(),
        warnings.some(Boolean) ? h("div", null, warnings.filter(Boolean)) : null,
      );
    };
    open(withCancel(transferForm({ trunk, owners, onTransferred })));
  }

  function earlierCallsButton() {
    const onclick = () => {
      earlier.elements.partner.value = "";
      open(earlier, "reason");
    };
    return earlier && h("button", { type: "button", onclick }, "Apply to earlier calls");
  }

  /** Say what becomes of the calls on a trunk that was assigned to `former`, if it was assigned at all. */
  function earlierCallsBanner(former) {
    if (!former) return null;
    const resend = earlier ? "import their CDRs" : "ask your operator to send their CDRs";
    return h(
      "p",
      { class: "banner warn" },
      former === own
        ? `Earlier calls on this trunk were not stored. If they belong to a partner, assign the trunk and ${resend} again.`
        : [
            `Earlier calls on this trunk stay with ${displayName(former)}, in the same direction and at the same prices. `,
            earlierCallsButton() ??
              `If that is wrong, assign the trunk correctly, then use “Apply your current trunks” on the Corrections page of your account with ${displayName(former)}.`,
          ],
    );
  }

  /** Replace the addresses and fields that are assigned to a partner with `change(sources)`. */
  async function changeSources(partner, change) {
    // Read the list again, because somebody else may have changed it.
    const trunks = change((await fetchJson(path)).assigned[partner] ?? []);
    await fetchJson(`${path}/${partner}`, { method: "PUT", body: { trunks } });
  }

  /** Return what to ask before an assignment. Empty for the ordinary one, which can be corrected afterwards. */
  function assignmentQuestion(partner, label, source) {
    const name = displayName(partner);
    if (partner === own)
      return `Mark ${label} as not belonging to a partner? Calls that have no partner at either side are not stored.`;
    const disclosure = unshared.includes(partner)
      ? ""
      : ` ${name} will see the calls that use it${isService ? ", including those that are being held" : " from now on"}. Once a call has been shared, this cannot be undone.`;
    const assumption =
      !source || !lacksDirection(source)
        ? ""
        : ` No direction is set for this trunk. Unless a CDR shows that a call is incoming, the call is treated as outgoing and you pay ${name} for it. ` +
          `If the trunk only carries calls from ${name}, cancel and add it as an incoming trunk with “Add a trunk”.`;
    return disclosure || assumption ? `Assign ${label} to ${name}?${disclosure}${assumption}` : "";
  }

  /** Store an assignment, unless the user declines its question. Return whether it was stored. @param {Assignment} assignment */
  async function store({ entry, partner, product }) {
    const { source, trunk } = entry;
    const question = assignmentQuestion(partner, labelOf(entry), source);
    if (question && !(await ask(question, "Assign"))) return false;
    // Only a trunk with a name can have a product.
    if (source && !product) await changeSources(partner, (sources) => [...sources, source]);
    else
      state = await fetchJson(trunkPath(unusedName(partner, isTaken)), {
        method: "POST",
        body: { ...trunk, partner, product },
      });
    choices.forget(entry);
    return true;
  }

  /** Assign trunks until one is refused, and report the result. @param {Assignment[]} assignments */
  async function assign(assignments) {
    const formerOwners = assignments.map(({ entry: { source } }) => {
      const isSame = (other) => source && other.field === source.field && other.value === source.value;
      return Object.keys(state.assigned).find((owner) => state.assigned[owner].some(isSame));
    });
    const stored = [];
    try {
      for (const assignment of assignments.toSorted(inSafeOrder)) {
        if (await store(assignment)) stored.push(assignment);
      }
    } catch (error) {
      showError(error);
    }
    if (stored.length)
      await onChanged(assignedText(stored, own), earlierCallsBanner(formerOwners.find(Boolean))).catch(showError);
  }

  /** @param {Entry} entry */
  async function remove(entry) {
    const {
      name,
      source,
      trunk: { partner },
    } = entry;
    const isRemoved = (other) => source && keyOf(other) === keyOf(source);
    if (!(await ask(`Remove the trunk ${labelOf(entry)}? This affects new calls only.`, "Remove"))) return;
    if (name) await fetchJson(trunkPath(name), { method: "DELETE" });
    else await changeSources(partner, (sources) => sources.filter((other) => !isRemoved(other)));
    await onChanged(`Removed ${labelOf(entry)}.`, earlierCallsBanner(partner));
    if (!state.assigned[partner]?.some(isRemoved)) return;
    setContent(
      notice,
      h(
        "p",
        { class: "banner warn" },
        "This assignment is defined in a configuration file. Ask your operator to remove it from that file.",
      ),
    );
  }

  /** @param {Entry} entry */
  function actionsCell(entry) {
    const { name, source, trunk } = entry;
    const label = labelOf(entry);
    if (!trunk.partner)
      return isService ? action("Edit", label, () => edit("", { ...trunk, ...choices.choiceOf(entry) })) : null;
    if (!entry.isAssigned) return null;
    const assigned = source ? textOf(source) : "";
    const editEntry = () => (name ? edit(name, trunk) : edit("", { ...trunk, was_assigned: true }, assigned));
    return h(
      "span",
      { class: "row-actions" },
      isService ? action("Edit", label, editEntry) : null,
      isService ? action("Transfer", label, () => transfer(name ?? assigned)) : null,
      action("Remove", label, () => remove(entry)),
    );
  }

  /** @param {string} done @param {HTMLElement | null} warning */
  async function onChanged(done, warning = null) {
    state = await fetchJson(path);
    setContent(editor);
    setContent(
      notice,
      h("p", { class: "banner done" }, done, query.assign ? [" ", link("closing", "Go to Closing")] : null),
      warning,
    );
    await draw();
    if (warning) notice.scrollIntoView({ block: "nearest" });
    const nextTrunk = warning ? null : page.querySelector("form.assign select");
    resumeFocus(nextTrunk, warning ?? notice.querySelector("a"), notice);
  }

  async function draw() {
    const needs = isService
      ? await fetchJson("v1/trunk-proposals").catch((error) => {
          notice.append(h("p", { class: "banner warn" }, errorText(error)));
        })
      : undefined;
    const { unknown, assigned, others } = listEntries(state, needs?.proposals);
    const isShown = ({ trunk }) => !query.partner || !trunk.partner || trunk.partner === query.partner;
    const isWanted = ({ trunk }) => proposalName(trunk) === query.assign;
    choices.discardRows();
    list.show({
      unknown: unknown.toSorted((a, b) => Number(isWanted(b)) - Number(isWanted(a))),
      assigned: assigned
        .filter(isShown)
        .sort((a, b) => ownerName(a.trunk.partner).localeCompare(ownerName(b.trunk.partner), "en", { numeric: true })),
      others: others.filter(isShown),
    });
    setContent(summary, explanation(state.held, unknown.length));
    setContent(questions, needs && questionBanners(needs, state.one_sided_calls, { action, edit, onChanged }));
    setContent(footnote, oneSidedNote(state.one_sided_calls, { action, edit, onChanged }));
  }

  await draw();
  if (earlier && query.show === "earlier") setContent(editor, earlier);
  const buttons = mayEdit && [
    earlier && h("button", { type: "button", onclick: () => open(earlier) }, "Earlier calls"),
    h("button", { type: "button", onclick: add }, "Add a trunk"),
    choices.assignAllButton,
  ];
  setContent(
    page,
    pageHeading("Trunks"),
    summary,
    notice,
    editor,
    questions,
    h(
      "section",
      { class: "panel trunks" },
      h("div", { class: "panel-head" }, h("span", null, list.filter), h("span", { class: "buttons" }, buttons)),
      list.content,
    ),
    footnote,
    mayEdit ? null : readOnlyNote(),
  );
}

/**
 * Held calls are routed after each assignment. So a longer prefix goes first, before a shorter one can take its calls,
 * and a customer goes before the suppliers, because its trunk says how the number is read.
 * @param {Assignment} one @param {Assignment} other
 */
function inSafeOrder({ entry: { trunk: one } }, { entry: { trunk: other } }) {
  const prefixLength = (trunk) => trunk.tech_prefix?.length ?? 0;
  const isSupplier = (trunk) => Number(trunk.direction === "outgoing");
  return prefixLength(other) - prefixLength(one) || isSupplier(one) - isSupplier(other);
}

/** @param {Assignment[]} stored @param {string} own */
function assignedText(stored, own) {
  if (stored.length > 1) return `Assigned ${f.plural(stored.length, "trunk")}.`;
  const [{ entry, partner, product }] = stored;
  if (partner === own) return `Marked ${labelOf(entry)} as not a partner.`;
  return `Assigned ${labelOf(entry)} to ${displayName(partner)}${product && `, product ${product}`}.`;
}

const showError = (error) => notify(capitalised(errorText(error).replace(/^partners\.\S+: /i, "")));

/** Add a button that closes a form. */
function withCancel(form) {
  form
    .querySelector(".filter-end > button")
    .after(h("button", { type: "button", onclick: () => form.remove() }, "Cancel"));
  return form;
}

/** @param {{unassigned: number} | undefined} held @param {number} unknownTrunks */
function explanation(held, unknownTrunks) {
  const rule = "Each call is settled with the partner that its trunk is assigned to.";
  if (!held)
    return `${rule} Assignments apply only to new calls. To settle earlier calls, ask your operator to reassign them.`;
  if (!held.unassigned || !unknownTrunks) return rule;
  return `${f.plural(held.unassigned, "call")} with no partner ${held.unassigned === 1 ? "is" : "are"} being held, for up to a year if answered. Choose the partner of each address to settle them.`;
}
