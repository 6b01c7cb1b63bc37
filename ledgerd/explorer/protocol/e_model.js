// Calculates R and MOS by ITU-T G.107 (06/2015), narrowband, and G.107.2, fullband. It uses only integers, so that every
// node gets the same result.
// Source: docs/spec/rules.md, "Models".

const R0_MILLI = 93_206n;
const R_MILLI_MAX = 100_000n;
const R_MILLI_OF_MOS_1 = 6_515n;
const IE_MILLI_MAX = 95_000n;
export const ONE_WAY_US_MAX = 2_000_000;
const FULLBAND = { r0Milli: 148_000n, ieMilliMax: 132_000n, percent: 148n };
const PPM = 1_000_000n;

const divideHalfUp = (numerator, denominator) => (numerator + denominator / 2n) / denominator;
const clamp = (value, least, greatest) => (value < least ? least : value > greatest ? greatest : value);

/** Return Idd of G.107 (equation 7-28) in thousandths of R: 0 up to 100 ms. */
function iddAtMs(ms) {
  const x = Math.log2(Math.max(ms, 100) / 100);
  return BigInt(Math.round(25_000 * ((1 + x ** 6) ** (1 / 6) - 3 * (1 + (x / 3) ** 6) ** (1 / 6) + 2)));
}

/** Return the delay impairment in thousandths of R, interpolated between whole milliseconds. */
function iddMilli(oneWayUs) {
  const ms = Math.floor(oneWayUs / 1000);
  const below = iddAtMs(ms);
  const above = ms < ONE_WAY_US_MAX / 1000 ? iddAtMs(ms + 1) : below;
  return below + divideHalfUp((above - below) * BigInt(oneWayUs % 1000), 1000n);
}

function ieEffMilli(ieMilli, bplMilli, lost, expected, lossEvents) {
  if (!lost) return ieMilli;
  const spread = divideHalfUp(1000n * lost * (expected - lost), lossEvents * expected);
  const burst = spread < 1000n ? 1000n : spread;
  return ieMilli + divideHalfUp(
    1000n * (IE_MILLI_MAX - ieMilli) * 100n * lost * burst,
    100_000_000n * lost + bplMilli * expected * burst,
  );
}

function mosMicro(rMilli) {
  if (rMilli <= 0n) return 1_000_000n;
  const r = clamp(rMilli, 0n, R_MILLI_MAX);
  const cubic = 10n ** 15n + 35n * 10n ** 9n * r + 7n * r * (r - 60_000n) * (100_000n - r);
  return clamp(divideHalfUp(cubic, 10n ** 9n), 1_000_000n, 4_500_000n);
}

const mosMilli = (rMilli) => divideHalfUp(mosMicro(rMilli), 1000n);
const fullbandMosMilli = (rMilli) => mosMilli(divideHalfUp(100n * rMilli, FULLBAND.percent));

/** Return the least narrowband R that gives at least a MOS. Below R 6.5, the MOS is always 1. */
function leastRMilli(targetMosMilli) {
  let [low, high] = [R_MILLI_OF_MOS_1, R_MILLI_MAX];
  while (low < high) {
    const middle = (low + high) / 2n;
    if (mosMicro(middle) < 1000n * targetMosMilli) low = middle + 1n;
    else high = middle;
  }
  return low;
}

/**
 * Return {r_milli, mos_milli} of a fullband call with random loss, as `rate_r_milli` of the agent does.
 *
 * The arguments are those of `rate`, with packets expected and a delay of at most ONE_WAY_US_MAX.
 */
export function rateFullband(ieMilli, bplMilli, { lost, expected, oneWayUs }) {
  const [ie, bpl, missing, all] = [ieMilli, bplMilli, lost, expected].map(BigInt);
  const ieEff = ie + divideHalfUp((FULLBAND.ieMilliMax - ie) * 100_000n * missing, 100_000n * missing + bpl * all);
  const idd = divideHalfUp(iddMilli(oneWayUs) * FULLBAND.percent, 100n);
  let r = clamp(FULLBAND.r0Milli - idd - ieEff, 0n, FULLBAND.r0Milli);
  // The model stays above MOS 1 even if nothing arrives, which the chain's limits do not allow.
  const limitMilli = 1000n + (3500n * (PPM - divideHalfUp(PPM * missing, all))) / PPM;
  if (fullbandMosMilli(r) > limitMilli) r = (leastRMilli(limitMilli) * FULLBAND.percent) / 100n;
  return { r_milli: Number(r), mos_milli: Number(fullbandMosMilli(r)) };
}

/**
 * Return {r_milli, mos_milli} of a call, null if it cannot be rated: no packets were expected, the delay is more than
 * two seconds one way, or the counters contradict each other.
 *
 * ieMilli, bplMilli: the codec's. lost, expected: packets. lossEvents: runs of lost packets. oneWayUs: mouth to ear.
 */
export function rate(ieMilli, bplMilli, { lost, expected, lossEvents, oneWayUs }) {
  if (!expected || lost < 0 || lost > expected || oneWayUs < 0 || oneWayUs > ONE_WAY_US_MAX) return null;
  if (lost ? lossEvents < 1 || lossEvents > lost : lossEvents) return null;
  const impairment = ieEffMilli(BigInt(ieMilli), BigInt(bplMilli), BigInt(lost), BigInt(expected), BigInt(lossEvents));
  const r = R0_MILLI - iddMilli(oneWayUs) - impairment;
  return { r_milli: Number(clamp(r, 0n, R_MILLI_MAX)), mos_milli: Number(mosMilli(r)) };
}
