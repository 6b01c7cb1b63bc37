// Derives energy figures from the sums of /v1/records/figures.

import { serviceUrl } from "../lib/api.js";
import { h } from "../lib/dom.js";

export const MJ_PER_WH = 3_600_000;
export const UG_PER_G = 1_000_000;
const MINUTE_MS = 60_000;

/** Return whether any of the records states its energy. */
export const hasEnergy = (sums) => sums.records > sums.records_without_energy;

/** Return a sentence on where the energy of a supplier's calls is, for pages whose records have none. */
export const energyElsewhere = () => [
  "The energy of a call from a customer to a supplier is recorded once, on the customer's account.",
  serviceUrl() ? [" ", h("a", { href: `${serviceUrl()}#/traffic?by=supplier` }, "See the energy by supplier")] : null,
];

export const energyMj = (sums) => sums.device_mj + sums.network_mj + sums.server_mj;

/** Return an amount for each call minute of the records that state their energy; null if they have no talk time. */
export function perMinute(sums, amount) {
  const talkMs = sums.talk_ms - sums.talk_ms_without_energy;
  return talkMs ? (amount * MINUTE_MS) / talkMs : null;
}
