// Assigns trunks and addresses to partners, and suggests those that recent calls have used.

import { ApiError, fetchJson, serviceUrl } from "../lib/api.js";
import { field, muted, pageHeading } from "../lib/components.js";
import { ask, h, link, notify, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { declaredTrunks } from "./declared_trunks.js";
import { earlierCallsForm } from "./earlier_calls.js";
import { readOnlyNote, select, signingForm, textInput } from "./forms.js";
import { settlementPage } from "./frame.js";
import { capitalised, listing, longListing, section, tag } from "./parts.js";
import { errorText, requestSettlement } from "./settlement_api.js";
import { transferForm } from "./trunk_transfer.js";

const LISTED_TRUNKS = 50;
const ADDRESS = "address";

/** @typedef {{field: string, value: string, direction: string}} Trunk */

/** @param {Trunk} trunk An address applies to both ends of a call. */
const keyOf = ({ field: name, value, direction }) => JSON.stringify([name, value, name === ADDRESS ? "" : direction]);
/** @param {Trunk} trunk */
const trunkCell = (trunk) => [h("code", null, trunk.value), h("span", { class: "second" }, trunk.field === ADDRESS ? "IP address" : `CDR field ${trunk.field}`)];
/** @param {Trunk} trunk */
const lacksDirection = (trunk) => trunk.field !== ADDRESS && !trunk.direction;

/** The page of a node whose agents run separately. A carrier's service has one such page for all its chains. */
export const showTrunks = settlementPage("Trunks", async (page, { session }, signal) => {
  if (serviceUrl()) {
    location.replace(`${serviceUrl()}#/trunks`);
    return "Trunks";
  }
  const { partners } = await requestSettlement("/agreements", { signal });
  await mountTrunks(page, { path: "v1/settlement/trunks", own: session.member_id, partners: partners.map(({ partner }) => partner), mayEdit: session.maySign });
  return "Trunks";
});

/**
 * Show the trunks in `page`.
 * @param {HTMLElement} page
 * @param {{path: string, own: string, partners: string[], mayEdit: boolean, unshared?: string[], only?: string, proposed?: string}} options `own` stands for
 *   "not a partner", and `unshared` are the partners that see no calls. `only` hides the trunks of other partners. `proposed` names a proposed trunk to assign.
 */
export async function mountTrunks(page, { path, own, partners, mayEdit, unshared = [], only = "", proposed = "" }) {
  const ownerName = (name) => (name === own ? "Not a partner" : displayName(name));
  const owners = [["", "Choose…"], ...[...partners, own].map((name) => [name, ownerName(name)])];
  const [summary, seen, assigned, status] = [h("div"), h("div"), h("div"), h("p", { class: "unseen", role: "status" })];
  const notice = h("div", { role: "status" });
  const filter = h("input", { type: "search", "aria-label": "Filter trunks", placeholder: "Filter", oninput: () => draw() });
  let state = await fetchJson(path);
  // Only a carrier's service has declared trunks.
  const isShown = (partner) => !only || !partner || partner === only;
  const readDeclared = () => Object.fromEntries(Object.entries(state.declared).filter(([, trunk]) => isShown(trunk.partner)));
  const declared = state.declared && declaredTrunks({ owners, own, unshared, mayEdit, proposed, readDeclared, readUnnamed, readPolicy: () => state.one_sided_calls, onChanged });
  const earlier = declared && mayEdit && partners.length ? earlierCallsForm(partners) : null;

  async function onChanged(done, former) {
    state = await fetchJson(path);
    draw();
    setContent(status, done);
    setContent(notice, former ? earlierCallsBanner(former, own, earlier) : proposed && h("p", { class: "banner done" }, `${done} `, link("closing", "Go to Closing")));
  }

  async function onTransferred(trunk, isBackdated) {
    await onChanged(`Transferred ${trunk}.`);
    if (isBackdated) setContent(notice, h("p", { class: "banner warn" }, "Calls that are already in an account stay there. ", earlier && earlierCallsButton(earlier)));
  }

  /** Replace a partner's trunks with `edit(trunks)`; return whether that succeeded. */
  async function change(partner, edit, done) {
    try {
      // Read the list again, because somebody else may have changed it.
      const trunks = edit((await fetchJson(path)).assigned[partner] ?? []);
      state = await fetchJson(`${path}/${partner}`, { method: "PUT", body: { trunks } });
    } catch (error) {
      await notify(error instanceof ApiError ? capitalised(error.message.replace(/^(partners\.\S+|Authorization): /, "")) : errorText(error));
      return false;
    }
    draw();
    setContent(status, done);
    return true;
  }

  async function assign(partner, { field: name, value, direction }) {
    const effect = partner === own ? `Mark ${value} as not belonging to a partner?`
      : unshared.includes(partner) ? `Assign ${value} to ${partner}? Its new and held calls are added to that account.`
        : `Assign ${value} to ${partner}? ${partner} will see the calls that use it${state.held ? ", including those that are being held" : " from now on"}. Once a call has been shared, this cannot be undone.`;
    const assumed = partner === own || !lacksDirection({ field: name, value, direction }) ? ""
      : " No direction is set for this trunk. Unless a CDR shows that a call is incoming, the call is treated as " +
        `outgoing and you pay ${partner} for it. If the trunk only carries calls from ${partner}, cancel and add it ` +
        "as an incoming trunk in the form below.";
    const former = Object.keys(state.assigned).find((owner) => state.assigned[owner].some((trunk) => trunk.field === name && trunk.value === value));
    const isDone = await ask(effect + assumed, "Assign") && await change(partner, (trunks) => [...trunks, { field: name, value, direction }], `Assigned ${value}.`);
    if (isDone && former) setContent(notice, earlierCallsBanner(former, own, earlier));
    return isDone;
  }

  async function remove(partner, trunk) {
    const isOther = (other) => keyOf(other) !== keyOf(trunk);
    if (!await ask(`Remove the assignment of ${trunk.value}? This affects new calls only.`, "Remove")) return;
    const isDone = await change(partner, (trunks) => trunks.filter(isOther), `Removed ${trunk.value}.`);
    if (isDone) setContent(notice, earlierCallsBanner(partner, own, earlier));
    if (isDone && !(state.assigned[partner] ?? []).every(isOther)) await notify("This assignment is defined in a " +
      "configuration file. Ask your operator to remove it from that file.");
  }

  function ownerCell(trunk) {
    if (trunk.partner || !mayEdit) return trunk.partner ? tag(ownerName(trunk.partner), trunk.partner === own ? "" : "good") : tag("unassigned", "warn-tag");
    const choice = Object.assign(select("partner", owners), { required: true, ariaLabel: `Partner for ${trunk.value}` });
    const onsubmit = (event) => {
      event.preventDefault();
      assign(choice.value, trunk);
    };
    return h("form", { class: "assign", onsubmit }, choice, h("button", null, "Assign"));
  }

  /** Return the rows of the trunks that have only an address or a field. */
  function readUnnamed() {
    const removeButton = (partner, trunk) => mayEdit && h("button", { type: "button", class: "plain", "aria-label": `Remove ${trunk.value}`, onclick: () => remove(partner, trunk) }, "Remove");
    const directionCell = (partner, trunk) => (partner !== own && lacksDirection(trunk) ? tag("outgoing assumed", "warn-tag") : trunk.direction || "both");
    return Object.entries(state.assigned).filter(([partner]) => isShown(partner)).flatMap(([partner, trunks]) =>
      trunks.map((trunk) => [ownerName(partner), trunkCell(trunk), directionCell(partner, trunk), removeButton(partner, trunk)]));
  }

  function draw() {
    declared?.refresh().catch((error) => setContent(notice, h("p", { class: "banner warn" }, errorText(error))));
    setContent(summary, explanation(state.held));
    setContent(seen, seenTable(state.seen.filter((trunk) => isShown(trunk.partner)), filter.value, ownerCell));
    if (declared) return;
    setContent(assigned, longListing("Assigned trunks", [["Partner"], ["Trunk", "long"], ["Direction"], ["Action", "n"]], readUnnamed(), "No trunks are assigned yet."));
  }

  draw();
  setContent(page, pageHeading("Trunks"), summary, status, notice, declared?.sections, section("Seen in recent calls", h("span", null, filter), seen), declared ? null : section("Assigned", null, assigned),
    !mayEdit ? readOnlyNote() : declared ? [transferForm({ owners, onTransferred }), earlier] : trunkForm(owners, assign));
}

function earlierCallsButton(form) {
  const onclick = () => {
    form.elements.partner.value = "";
    form.elements.reason.focus();
  };
  return h("button", { type: "button", onclick }, "Apply to earlier calls");
}

/** Say what becomes of the calls on a trunk that was assigned to `former`. `form` corrects them, if this page has it. */
function earlierCallsBanner(former, own, form) {
  const resend = form ? "import their CDRs" : "ask your operator to send their CDRs";
  return h("p", { class: "banner warn" }, former === own
    ? `Earlier calls on this trunk were not stored. If they belong to a partner, assign the trunk and ${resend} again.`
    : [`Earlier calls on this trunk stay with ${former}, in the same direction and at the same prices. `,
      form ? earlierCallsButton(form)
        : `If that is wrong, assign the trunk correctly, then use “Apply your current trunks” on the Corrections page of your account with ${former}.`]);
}

function explanation(held) {
  const earlier = !held ? "Assignments apply only to new calls. To settle earlier calls, ask your operator to reassign them."
    : held.unassigned ? `${f.plural(held.unassigned, "call")} with no partner ${held.unassigned === 1 ? "is" : "are"} being held. Calls are held for 35 days after they arrive, and are settled once you assign their trunk.` : "";
  return h("p", { class: "lead soft" }, "Each call is settled with the partner that its trunk or IP address is " +
    `assigned to. ${earlier}`);
}

/**
 * Return the trunks of recent calls that contain `text`, the unassigned ones first.
 * @param {(Trunk & {partner: string, calls: number, last_ms: number})[]} seen
 */
function seenTable(seen, text, ownerCell) {
  const matches = seen.filter((trunk) => `${trunk.field} ${trunk.value} ${trunk.partner}`.toLowerCase().includes(text.trim().toLowerCase()));
  const sum = (ends) => ends.reduce((calls, end) => calls + end.calls, 0);
  const rows = [...Map.groupBy(matches, keyOf).values()].sort((a, b) => Number(!!a[0].partner) - Number(!!b[0].partner) || sum(b) - sum(a));
  const hasTimes = seen.some((trunk) => trunk.last_ms);
  const usage = (ends) => ends.map((end) => end.direction).filter(Boolean).sort().join(" and ") || "unknown";
  return [
    listing("Trunks used by recent calls", [["Trunk", "long"], ["Direction"], ["Calls", "n"], ...(hasTimes ? [["Last seen, UTC"]] : []), ["Partner", "long"]], rows.slice(0, LISTED_TRUNKS).map((ends) => [
      trunkCell(ends[0]), usage(ends), f.count(sum(ends)), ...(hasTimes ? [f.utcHour(Math.max(...ends.map((end) => end.last_ms)))] : []), ownerCell(ends[0]),
    ]), seen.length ? "No trunks match this filter." : "No trunks have been seen yet. They will appear here once " +
      "your platform starts sending CDRs."),
    rows.length > LISTED_TRUNKS ? h("p", { class: "note" }, `Showing ${LISTED_TRUNKS} of ${f.count(rows.length)}. Use the filter to find the others.`) : null,
  ];
}

function trunkForm(owners, assign) {
  const submit = async ({ partner, name, value, direction }, form) => {
    if (await assign(partner, { field: name.trim() || ADDRESS, value: value.trim(), direction })) form.reset();
  };
  return signingForm("Assign another address or trunk", submit,
    h("div", { class: "fields-grid wide" }, field("Belongs to", Object.assign(select("partner", owners), { required: true })),
      field("IP address, network or trunk name", textInput("value", { required: true, maxlength: 500, placeholder: "e.g. 203.0.113.0/24 or beta-*" })),
      field("CDR field (trunk names only)", textInput("name", { maxlength: 200, placeholder: "e.g. dstchannel" })),
      field("Direction (trunk names only)", select("direction", [["", "unknown"], ["incoming", "incoming"], ["outgoing", "outgoing"]]))),
    h("p", { class: "filter-end" }, h("button", null, "Add"), muted("In a trunk name, * matches any text.")));
}
