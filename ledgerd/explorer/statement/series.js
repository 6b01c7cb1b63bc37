// Checks a statement against earlier ones: none is missing or replaced, and nothing is billed twice.
// Source: docs/spec/statement-file.md, "Earlier statements".

import { ProofError } from "../protocol/wire.js";

const DAY_MS = 86_400_000;

const pairwise = (items) => items.slice(1).map((item, index) => [items[index], item]);
const addDays = (day, count) => new Date(Date.parse(day) + count * DAY_MS).toISOString().slice(0, 10);
const numberOf = (facts) => facts.statement?.number ?? 0;

/** Return the days between the periods, and how many earlier calls the latest statement has as corrections. */
export function checkSeries(latest, earlier) {
  const series = [...earlier.toSorted((a, b) => numberOf(a) - numberOf(b) || a.recordedMs - b.recordedMs), latest];
  for (const [before, after] of pairwise(series)) checkLink(before, after);
  const seen = new Set();
  let billedAgain = 0;
  for (const facts of series) {
    for (const [record, isCorrection] of facts.billed) {
      if (seen.has(record) && !isCorrection)
        throw new ProofError("a call is billed on two statements", { where: `record ${record}` });
      if (seen.has(record) && facts === latest) billedAgain++;
      seen.add(record);
    }
  }
  return {
    earlier: earlier.length,
    billedAgain,
    uncoveredDays: findUncoveredDays(series.map((facts) => facts.statement).filter(Boolean)),
  };
}

function checkLink(before, after) {
  if (before.chainId !== after.chainId)
    throw new ProofError("the statement is from another chain", { expected: before.chainId, actual: after.chainId });
  if (!after.statement) {
    if (before.statement) throw new ProofError("the statement is not signed, although an earlier one is");
    return;
  }
  const { number, previous } = after.statement;
  if (numberOf(before) >= number)
    throw new ProofError(`statement ${numberOf(before)} is not earlier than statement ${number}`);
  const isNext = before.statement ? numberOf(before) === number - 1 : !previous;
  if (!isNext) throw new ProofError(`there is a gap: statement ${number - 1} is missing`);
  if (previous !== before.digest)
    throw new ProofError(`statement ${number} follows a different version of statement ${number - 1}`);
}

function findUncoveredDays(statements) {
  return pairwise(statements.toSorted((a, b) => a.first_day.localeCompare(b.first_day))).flatMap(([before, after]) => {
    if (after.first_day <= before.last_day) throw new ProofError(`two statements cover ${after.first_day}`);
    const [first, last] = [addDays(before.last_day, 1), addDays(after.first_day, -1)];
    return first <= last ? [`${first} to ${last}`] : [];
  });
}
