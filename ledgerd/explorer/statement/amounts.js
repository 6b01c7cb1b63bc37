// Recomputes a statement's prices, totals and amounts due. Amounts are BigInts, in 10^-4 of the currency.
// Source: docs/spec/statement-file.md, "Amounts".

import { ProofError } from "../protocol/wire.js";

const PRICE_PLACES = 4;
const RATE_PLACES = 8;
const MINUTE_S = 60n;

const larger = (a, b) => (a > b ? a : b);
const power = (exponent) => 10n ** BigInt(exponent);

/** Return a plain decimal number times 10^places. */
export function parseUnits(text, places = 0) {
  const [, whole, decimals = ""] = /^(-?[0-9]{1,18})(?:\.([0-9]+))?$/.exec(text) ?? [];
  if (whole === undefined || decimals.length > places) throw new RangeError(`invalid number ${text}`);
  return BigInt(whole + decimals.padEnd(places, "0"));
}

export const priceOf = (row) => parseUnits(row.price || "0", PRICE_PLACES);

function formatPrice(units) {
  const digits = String(larger(units, -units)).padStart(PRICE_PLACES + 1, "0");
  return `${units < 0n ? "-" : ""}${digits.slice(0, -PRICE_PLACES)}.${digits.slice(-PRICE_PLACES)}`;
}

/** Return the price of an answered call by a row of the rates. */
export function computePrice(rate, seconds) {
  const [perMinute, firstPerMinute, fee, minimumCharge] = ["rate", "first_rate", "fee", "minimum_charge"].map((name) =>
    parseUnits(rate[name], RATE_PLACES),
  );
  const [minimumS, incrementS, graceS, includedS] = ["minimum_s", "increment_s", "grace_s", "included_s"].map((name) =>
    parseUnits(rate[name]),
  );
  const decimals = Number(parseUnits(rate.decimals));
  if (incrementS < 1n || decimals < 0 || decimals > PRICE_PLACES) throw new RangeError("invalid increment or rounding");
  if (seconds < graceS) return 0n;
  const remainingS = BigInt(larger(seconds - includedS - minimumS, 0n));
  const billedRemainingS = ((remainingS + incrementS - 1n) / incrementS) * incrementS;
  const isIncluded = includedS > 0n && seconds <= includedS;
  // These amounts are 60 times too large, so that there is only one division.
  const usage = isIncluded ? 0n : firstPerMinute * minimumS + perMinute * billedRemainingS;
  const charge = larger(usage + fee * MINUTE_S, minimumCharge * MINUTE_S);
  const divisor = MINUTE_S * power(RATE_PLACES - decimals);
  const bias = rate.rounding === "up" ? divisor - 1n : divisor / 2n;
  return ((charge + bias) / divisor) * power(PRICE_PLACES - decimals);
}

/** Check that a rate applies to a call and gives its price. */
export function checkPrice(row, call, rate, where) {
  const isSameTariff = rate.charged_by === row.charged_by && rate.currency === row.currency;
  const isSameDestination = ["", row.destination].includes(rate.destination);
  const isInForce = rate.from_utc <= call.answer && (!rate.until_utc || call.start < rate.until_utc);
  if (!(isSameTariff && isSameDestination && isInForce))
    throw new ProofError("the rate does not apply to the call", { where });
  const price = computePrice(rate, parseUnits(row.seconds));
  if (price !== priceOf(row))
    throw new ProofError("the price does not match the rate", {
      where,
      expected: formatPrice(price),
      actual: row.price,
    });
}

/** Sums of prices, by the party that charges and the currency. */
export class Charges {
  sums = new Map();

  add(row) {
    const key = JSON.stringify([row.charged_by, row.currency]);
    this.sums.set(key, (this.sums.get(key) ?? 0n) + priceOf(row));
  }

  /** Remove a sum, and return it rounded half away from zero. */
  takeRounded(party, currency, places) {
    const key = JSON.stringify([party, currency]);
    const sum = BigInt(this.sums.get(key) ?? 0n);
    this.sums.delete(key);
    const unit = power(PRICE_PLACES - places);
    const half = (sum < 0n ? -unit : unit) / 2n;
    return ((sum + half) / unit) * unit;
  }

  describe() {
    return [...this.sums].map(([key, sum]) => JSON.parse(key).join(` charges ${formatPrice(sum)} `));
  }
}

/** Check the totals by destination against the calls. */
export function checkDestinations(calls, stated) {
  const totals = new Map();
  for (const row of calls) {
    const isCall = row.kind !== "adjustment";
    const key = JSON.stringify([row.charged_by, row.currency, isCall ? row.destination : "(adjustments)"]);
    const [count, seconds, amount] = totals.get(key) ?? [0, 0n, 0n];
    totals.set(key, [count + Number(isCall), seconds + parseUnits(row.seconds), amount + priceOf(row)]);
  }
  const expected = [...totals].map(([key, [count, seconds, amount]]) => [
    ...JSON.parse(key),
    String(count),
    String(seconds),
    formatPrice(amount),
  ]);
  const actual = [...stated].map((row) => [
    row.charged_by,
    row.currency,
    row.destination,
    row.calls,
    row.seconds,
    row.amount,
  ]);
  const canonical = (rows) =>
    rows
      .map((row) => JSON.stringify(row))
      .sort()
      .join();
  if (canonical(expected) !== canonical(actual))
    throw new ProofError("the totals are not the sums of the calls", { where: "destinations.csv" });
}

/** Check that each amount due is the difference of the parties' rounded charges. */
export function checkPayments({ issuer, recipient, payments }, calls) {
  const charges = new Charges();
  for (const row of calls) charges.add(row);
  const isRight = ({ pays, to, amount, currency }) => {
    const stated = parseUnits(amount, PRICE_PLACES);
    const places = amount.split(".")[1]?.length ?? 0;
    const isBetweenParties = (pays === issuer && to === recipient) || (pays === recipient && to === issuer);
    return (
      isBetweenParties &&
      stated === charges.takeRounded(to, currency, places) - charges.takeRounded(pays, currency, places)
    );
  };
  if (!payments.every(isRight) || [...charges.sums.values()].some(Boolean)) {
    throw new ProofError("the amount due does not match the calls", { where: "statement.json" });
  }
}
