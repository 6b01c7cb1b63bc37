// Leads a new installation to its first checked invoice.

import { section } from "../settlement/parts.js";
import { isZero } from "../settlement/settlement_api.js";
import { itemList } from "../settlement/todo.js";

export const COUNTRY_TASK = {
  title: "Say where your servers are",
  href: "#/energy",
  action: "Set the country",
  detail: "Until then, calls are recorded without energy and CO₂e, which cannot be added later.",
};

/**
 * Return the steps until an invoice has been checked or an amount booked; null afterwards.
 * @param {any} status the response to v1/chains
 * @param {any} money the response to v1/money; null while it is unknown
 * @param {boolean} lacksChecks whether it is known that no invoice has been checked
 */
export function firstSteps(
  { calls, chains, without_trunks: withoutTrunks, has_country: hasCountry },
  money,
  lacksChecks,
) {
  const partners = new Set(chains.flatMap((chain) => chain.partners));
  const isUnbooked = money?.partners.every(({ balance }) => isZero(balance.payable) && isZero(balance.receivable));
  const supplier = lacksChecks && isUnbooked && money.partners.find(({ running }) => !isZero(running.payable))?.partner;
  const account = chains.findLast((chain) => chain.partners.includes(supplier));
  if ((calls.delivered && !account) || chains.some((chain) => chain.kind !== "own")) return null;
  const steps = [
    // Once calls arrive, this is among the tasks.
    ...(calls.delivered ? [] : [{ isDone: hasCountry, ...COUNTRY_TASK }]),
    {
      isDone: Object.values(calls).some(Boolean),
      title: "Load your calls",
      href: "#/import",
      action: "Load calls",
      detail: "Drop an export from your switch, up to a year old. Calls are held until their partner is known.",
    },
    {
      isDone: partners.size > 0,
      title: "Set up a customer or supplier",
      href: "#/add-partner",
      action: "Set up",
      detail: "You need its rate deck. The partner does not have to install anything.",
    },
    {
      isDone: partners.size > withoutTrunks.length,
      title: "Say which calls are that partner's",
      href: "#/trunks",
      action: "Choose",
      detail: "Trunks are proposed from your calls.",
    },
    {
      isDone: false,
      title: "Check your first invoice",
      href: account && `chains/${account.name}/#/settlement/invoices`,
      action: "Start",
      detail: account
        ? `Drop an invoice from ${supplier}. For another supplier, open its account.`
        : "Once a supplier's calls are priced, drop its invoice to compare the two.",
    },
  ];
  return section(
    "First steps",
    null,
    itemList(
      steps.map((step, place) =>
        step.isDone ? { kind: "Done", title: step.title } : { ...step, kind: `Step ${place + 1}` },
      ),
    ),
  );
}
