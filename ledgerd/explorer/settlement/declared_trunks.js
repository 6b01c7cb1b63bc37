// The declared trunks of a carrier's service, and the proposals and questions for its held calls.

import { fetchJson } from "../lib/api.js";
import { emptyCell } from "../lib/components.js";
import { ask, h, notify, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { listing, longListing, section } from "./parts.js";
import { proposalName } from "./reconciliation.js";
import { errorText } from "./settlement_api.js";
import { declarationForm, formatName, priceText, trunkPath } from "./trunk_form.js";

/** @param {any} trunk */
const conditionsOf = (trunk) => [...trunk.address ?? [], trunk.port && `port ${trunk.port}`, ...Object.entries(trunk.fields ?? {}).map((pair) => pair.join("=")),
  trunk.since && `since ${trunk.since}`, trunk.until && `until ${trunk.until}`].filter(Boolean).join(", ");
/** @param {any} trunk */
const trunkCells = (trunk) => [h("code", null, conditionsOf(trunk) || "any address"), trunk.direction ?? "both", trunk.tech_prefix ?? emptyCell(), formatName(trunk.number_format)];
const TRUNK_COLUMNS = [["Conditions", "long"], ["Direction"], ["Tech prefix"], ["Number format"]];

/**
 * Return the sections of the page, and a function that reads them again.
 * @param {{owners: string[][], own: string, unshared: string[], mayEdit: boolean, proposed: string, readDeclared: () => Record<string, any>,
 *   readUnnamed: () => any[][], readPolicy: () => string, onChanged: (text: string, former?: string) => Promise<void>}} options
 */
export function declaredTrunks({ owners, own, unshared, mayEdit, proposed, readDeclared, readUnnamed, readPolicy, onChanged }) {
  const [open, list] = [h("div"), h("div")];
  const isTaken = (name) => Object.hasOwn(readDeclared(), name);
  const { form, fill } = declarationForm({ owners, own, unshared, isTaken, onSaved: (name) => onChanged(`Saved ${name}.`, readDeclared()[name]?.partner) });
  const action = (/** @type {string} */ text, /** @type {string} */ subject, /** @type {() => unknown} */ run) => (mayEdit
    ? h("button", { type: "button", class: "plain", "aria-label": `${text} ${subject}`, onclick: () => Promise.resolve(run()).catch((error) => notify(errorText(error))) }, text) : null);

  /** @param {string} name @param {any} trunk */
  function edit(name, trunk) {
    fill(name, trunk);
    form.scrollIntoView({ block: "center" });
    form.elements.partner.focus();
  }

  /** @param {string} name @param {any} trunk */
  async function remove(name, trunk) {
    if (!await ask(`Remove the trunk ${name}? This affects new calls only.`, "Remove")) return;
    await fetchJson(trunkPath(name), { method: "DELETE" });
    await onChanged(`Removed ${name}.`, trunk.partner);
  }

  /** @param {any} question */
  function questionSection({ name, trunk, example }) {
    const answer = async (/** @type {string} */ numberFormat) => {
      await fetchJson(trunkPath(name), { method: "PUT", body: { ...trunk, number_format: numberFormat } });
      await onChanged(`Saved ${name}.`);
    };
    const rows = example.readings.map((/** @type {any} */ reading) => [h("code", null, reading.number), formatName(reading.number_format), priceText(reading), action("Choose", reading.number, () => answer(reading.number_format))]);
    return section(`Which number is ${example.dialled}?`, action("Set another format or prefix", `for ${name}`, () => edit(name, trunk)),
      h("p", null, `Calls ${example.direction === "incoming" ? "from" : "to"} ${displayName(trunk.partner)} (${conditionsOf(trunk) || name}) to such numbers are held. Your answer applies to the whole trunk in this direction.`),
      listing("Possible readings", [["Number"], ["Number format"], ["Price of this call", "long"], ["Action", "n"]], rows, "It fits none of the expected formats. It may have a tech prefix."));
  }

  /** Return the question about calls with only one side, or its answer. @param {any[]} groups */
  function oneSidedSection(groups) {
    const decide = async (/** @type {string} */ policy) => {
      await fetchJson("v1/one-sided-calls", { method: "PUT", body: { one_sided_calls: policy } });
      await onChanged("Saved.");
    };
    const confirm = async () => await ask("Treat all calls with only one side as your own subscribers' calls? You will no longer be warned if a transit call lacks a side.", "Confirm") && decide("own");
    if (readPolicy() === "own") return h("p", { class: "note" }, "Calls with only one side count as your own subscribers' calls. ", action("Ask again", "about calls with only one side", () => decide("ask")));
    const rows = groups.map(({ partner, direction, calls }) => [`${direction === "incoming" ? "From" : "To"} ${displayName(partner)}`, direction === "incoming" ? "supplier" : "customer", f.count(calls)]);
    return rows.length ? section("Calls with only one side", action("Confirm as own subscribers' calls", "for all partners", confirm),
      h("p", null, "Their CDRs name no trunk at the other side. If they are transit calls, send the CDRs of their other side, or assign a trunk by its tech prefix or a CDR field."),
      listing("Held calls with only one side", [["Calls"], ["Missing side"], ["Sampled calls", "n"]], rows, "")) : null;
  }

  function drawList() {
    const named = Object.entries(readDeclared()).map(([name, trunk]) => [
      [trunk.partner === own ? "Not a partner" : displayName(trunk.partner), trunk.product ? h("span", { class: "second" }, trunk.product) : null], name, ...trunkCells(trunk),
      [action("Edit", name, () => edit(name, trunk)), " ", action("Remove", name, () => remove(name, trunk))],
    ]);
    const unnamed = readUnnamed().map(([partner, trunk, direction, removal]) => [partner, emptyCell(), trunk, direction, emptyCell(), formatName(), removal]);
    setContent(list, longListing("Assigned trunks", [["Partner"], ["Name"], ...TRUNK_COLUMNS, ["Action", "n"]], [...named, ...unnamed], "No trunks are assigned yet."));
  }

  async function refresh() {
    drawList();
    const { proposals, questions, ties, one_sided: oneSided } = await fetchJson("v1/trunk-proposals");
    const rows = proposals.map((/** @type {any} */ { trunk, calls, example }) => [
      ...trunkCells(trunk), example ? h("code", null, example) : emptyCell(), f.count(calls), action("Review", `${conditionsOf(trunk)} ${trunk.tech_prefix ?? ""}`.trim(), () => edit("", trunk)),
    ]);
    setContent(open,
      ties.map((/** @type {string[]} */ names) => h("p", { class: "banner warn" }, `Calls are held because they match ${names.join(" and ")} equally well. Add a condition to one of these trunks.`)),
      questions.map(questionSection), oneSidedSection(oneSided),
      rows.length ? section("Proposed from held calls", null, listing("Proposed trunks", [...TRUNK_COLUMNS, ["Example"], ["Sampled calls", "n"], ["Action", "n"]], rows, "")) : null);
    const asked = mayEdit && proposals.find(({ trunk }) => proposalName(trunk) === proposed);
    if (asked) edit("", asked.trunk);
  }

  return { sections: [open, section("Assigned", null, list), mayEdit ? form : null], refresh };
}
