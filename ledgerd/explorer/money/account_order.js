// Searches and sorts the accounts on the start page.

import { field } from "../lib/components.js";
import { h } from "../lib/dom.js";
import { select, textInput } from "../settlement/forms.js";
import { COLUMNS } from "./positions.js";

const AMOUNTS = new Map([
  ...COLUMNS.map(({ title, fields }) => /** @type {[string, string[]]} */ ([title, fields.map(([name]) => name)])),
  ["Balance", ["balance"]],
]);

/** Return the controls, which call `onChange`, and the function that applies them to partners. */
export function accountOrder(onChange) {
  const search = textInput("search", { type: "search", oninput: onChange });
  const order = select(
    "order",
    [["", "Name"], ...[...AMOUNTS.keys()].map((title) => [title, `${title}, largest first`])],
    "",
  );
  order.addEventListener("change", onChange);

  /** Amounts in different currencies cannot be compared, so accounts are sorted within each currency. */
  function arrange(partners, positions, titles) {
    const names = AMOUNTS.get(order.value) ?? [];
    const sizeOf = (position) =>
      Math.max(0, ...names.flatMap((name) => [position[name].receivable, position[name].payable]).map(Number));
    const largest = (partner) =>
      (positions.get(partner) ?? [])
        .map((position) => ({ size: sizeOf(position), currency: position.currency }))
        .filter(({ size }) => size)
        .sort((a, b) => b.size - a.size)[0] ?? { size: 0, currency: "" };
    return partners
      .filter((partner) =>
        `${partner} ${titles.get(partner) ?? ""}`.toLowerCase().includes(search.value.trim().toLowerCase()),
      )
      .sort()
      .map((partner) => ({ partner, ...largest(partner) }))
      .sort((a, b) => Number(!a.size) - Number(!b.size) || a.currency.localeCompare(b.currency) || b.size - a.size)
      .map(({ partner }) => partner);
  }

  return {
    controls: h("div", { class: "own inline" }, field("Find an account", search), field("Sort by", order)),
    arrange,
  };
}
