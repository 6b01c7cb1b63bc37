// What held calls need besides a partner: a number format, a decision about calls with one side, or an end to a tie.

import { fetchJson } from "../lib/api.js";
import { ask, h } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { formatName, priceText, trunkPath } from "./trunk_form.js";
import { conditionsOf } from "./trunk_list.js";

/**
 * @typedef {object} Page
 * @property {(text: string, subject: string, run: () => unknown) => HTMLElement | null} action Returns a button, if the user may edit.
 * @property {(name: string, trunk: any) => void} edit
 * @property {(text: string) => Promise<void>} onChanged
 */

const questionBanner = (title, ...content) =>
  h("section", { class: "banner warn trunk-question", "aria-label": title }, h("h2", null, title), content);

/** @param {any} question @param {Page} page */
function formatQuestion({ name, trunk, example }, { action, edit, onChanged }) {
  const answer = async (numberFormat) => {
    await fetchJson(trunkPath(name), { method: "PUT", body: { ...trunk, number_format: numberFormat } });
    await onChanged(`Saved ${name}.`);
  };
  const readings = example.readings.map((reading) =>
    h(
      "li",
      null,
      h("code", null, reading.number),
      ` · ${formatName(reading.number_format)} · ${priceText(reading)} `,
      action("Choose", reading.number, () => answer(reading.number_format)),
    ),
  );
  return questionBanner(
    `Which number is ${example.dialled}?`,
    h(
      "p",
      null,
      `Calls ${example.direction === "incoming" ? "from" : "to"} ${displayName(trunk.partner)} (${conditionsOf(trunk) || name}) to such numbers are held. `,
      "Your answer applies to the whole trunk in this direction. ",
      action("Set another format or prefix", `for ${name}`, () => edit(name, trunk)),
    ),
    readings.length
      ? h("ul", null, readings)
      : h("p", null, "It fits none of the expected formats. It may have a tech prefix."),
  );
}

/** @param {string} policy @param {Page} page */
async function saveOneSidedPolicy(policy, { onChanged }) {
  await fetchJson("v1/one-sided-calls", { method: "PUT", body: { one_sided_calls: policy } });
  await onChanged("Saved.");
}

/** @param {any[]} groups @param {Page} page */
function oneSidedQuestion(groups, page) {
  const question =
    "Treat all calls with only one side as your own subscribers' calls? You will no longer be warned if a transit call lacks a side.";
  const confirm = async () => (await ask(question, "Confirm")) && saveOneSidedPolicy("own", page);
  const describe = ({ partner, direction, calls }) =>
    direction === "incoming"
      ? `${f.plural(calls, "call")} from ${displayName(partner)} without a supplier`
      : `${f.plural(calls, "call")} to ${displayName(partner)} without a customer`;
  return questionBanner(
    "Calls with only one side",
    h(
      "ul",
      null,
      groups.map((group) => h("li", null, describe(group))),
    ),
    h(
      "p",
      null,
      "If they are transit calls, send the CDRs of their other side, or add a trunk with its tech prefix or a CDR field. ",
      page.action("Confirm as own subscribers' calls", "for all partners", confirm),
    ),
  );
}

/** Return a banner for each open question. @param {any} proposals @param {string} oneSidedPolicy @param {Page} page */
export const questionBanners = ({ questions, ties, one_sided: oneSided }, oneSidedPolicy, page) => [
  ties.map((names) =>
    h(
      "p",
      { class: "banner warn" },
      `Calls are held because they match ${names.join(" and ")} equally well. Add a condition to one of these trunks.`,
    ),
  ),
  questions.map((question) => formatQuestion(question, page)),
  oneSided.length && oneSidedPolicy !== "own" ? oneSidedQuestion(oneSided, page) : null,
];

/** Return the answer about calls with only one side, if there is one. @param {string} policy @param {Page} page */
export const oneSidedNote = (policy, page) =>
  policy !== "own"
    ? null
    : h(
        "p",
        { class: "note" },
        "Calls with only one side count as your own subscribers' calls. ",
        page.action("Ask again", "about calls with only one side", () => saveOneSidedPolicy("ask", page)),
      );
