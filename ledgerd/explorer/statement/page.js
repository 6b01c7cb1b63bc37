// The offline page that verifies a statement. ledgerd/audit/statements/page.py builds it into one file.

import { rereadChosenFiles } from "../lib/file_inputs.js";
import { ProofError } from "../protocol/wire.js";
import { Unreadable } from "./archive.js";
import { checkSeries } from "./series.js";
import { verifyStatement } from "./verify.js";

const [statementInput, earlierInput] = document.querySelectorAll("input");
const [result] = document.querySelectorAll("section");
let latestRun = 0;

const count = (number) => number.toLocaleString("en-GB");

function show({ tone, lines }) {
  result.className = tone;
  result.replaceChildren(
    ...lines.map((textContent, index) => Object.assign(document.createElement(index ? "p" : "h2"), { textContent })),
  );
}

function* describeAmount({ statement, titles, notRecomputed }) {
  if (!statement) {
    yield "Amount not proven: only the start and duration of the listed calls were checked";
    yield "This statement has the unsigned format of ledgerd 1.2.0. Anyone could have changed its prices, totals, parties and PDF, or removed calls.";
    return;
  }
  const { number, issuer, recipient, first_day, last_day, time_zone, payments } = statement;
  // The keys belong to the short name. The other name is the issuer's own choice.
  const nameOf = (party) => {
    const title = Object.hasOwn(titles, party) ? titles[party] : party;
    return title && title !== party && !/\p{C}/u.test(title) ? `${title} (${party})` : party;
  };
  yield `Valid: statement ${recipient}-${String(number).padStart(4, "0")}, signed by ${nameOf(issuer)}`;
  yield `It is for ${nameOf(recipient)}, and covers ${first_day} to ${last_day} (${time_zone}).`;
  for (const { to, amount, currency } of payments)
    yield `The calls total ${amount} ${currency} in favour of ${to}, before fees and credit.`;
  for (const charge of notRecomputed)
    yield `Signed, but not recomputed (adjustments and calls without a rate): ${charge}`;
  yield `All ${notRecomputed.length ? "other " : ""}prices match the rates in rates.csv.`;
  yield "The PDF has the amount to pay, with any fees, notes and credit on the account.";
}

function* describe(facts, series, isPinned) {
  yield* describeAmount(facts);
  if (!isPinned)
    yield "The issuer's identity is not verified. Confirm the chain ID below with it, or add an earlier statement.";
  yield `Calls that match the issuer's own records: ${count(facts.billed.size)}. The issuer's chain ID is ${facts.chainId}`;
  if (facts.billed.size)
    yield "No verified time stamp shows that the issuer has not rewritten these records since the calls.";
  if (facts.corrected) yield `Calls with a corrected duration, which is not proven: ${count(facts.corrected)}`;
  if (series.earlier) yield `Earlier statements checked for gaps and double billing: ${count(series.earlier)}`;
  if (series.billedAgain)
    yield `Calls billed again as corrections, which the adjustments should credit: ${count(series.billedAgain)}`;
  for (const days of series.uncoveredDays) yield `None of these statements covers ${days}.`;
  yield facts.statement
    ? `Closed at ${facts.statement.closed_utc} UTC. This time is the issuer's own claim.`
    : "All times are the issuer's own claim.";
  if (facts.hasTimestamps)
    yield "The file has time stamps, which this page does not verify. See README.txt in the file.";
  yield "The proof does not show that the calls took place, that they went to the stated destinations, or that the rates are those that you agreed. Keep this file to check the next statement against it.";
}

function describeFailure(error, name) {
  if (error instanceof Unreadable) return { tone: "warn", lines: [`Not checked: ${error.message}`, name] };
  // Malformed contents surface as the errors of JSON.parse, DataView and the like.
  const { what, where, expected, actual } =
    error instanceof ProofError
      ? error
      : new ProofError("a part of the statement is missing or unreadable", { actual: error.message });
  const details = [
    where ? `${name}: ${where}` : name,
    expected && `Expected: ${expected}`,
    actual && `Found: ${actual}`,
  ].filter(Boolean);
  return {
    tone: "bad",
    lines: [`Not valid: ${what}`, ...details, "Do not rely on this statement. Contact its issuer."],
  };
}

/** Statements in the wrong boxes are the user's mistake, and say nothing about the issuer. */
function checkOrder({ statement, chainId }, earlier) {
  for (const other of earlier.filter((facts) => statement && facts.statement && facts.chainId === chainId)) {
    if (other.statement.number > statement.number)
      throw new Unreadable(
        `statement ${other.statement.number} is later than statement ${statement.number}. Put the latest one in the first box, and the earlier ones in the second`,
      );
  }
}

async function judge(files, trusted) {
  const [file, ...surplus] = files;
  let current = file;
  try {
    if (!crypto.subtle) throw new Unreadable("open this page from a saved file, or over HTTPS");
    if (surplus.length) throw new Unreadable("drop one statement at a time, and the earlier ones in the second box");
    if (file.name.endsWith(".json"))
      throw new Unreadable("put the statement's ZIP file in the first box, and genesis.json in the second");
    const genesisFile = trusted.find(({ name }) => name.endsWith(".json"));
    const genesis = await genesisFile?.text();
    const earlier = [];
    for (current of trusted.filter((other) => other !== genesisFile))
      earlier.push(await verifyStatement(current, genesis));
    current = file;
    const facts = await verifyStatement(file, genesis);
    const isPinned = trusted.length > 0;
    checkOrder(facts, earlier);
    return {
      tone: facts.statement && isPinned ? "good" : "warn",
      lines: [...describe(facts, checkSeries(facts, earlier), isPinned)],
    };
  } catch (error) {
    return describeFailure(error, current.name);
  }
}

async function update() {
  const run = ++latestRun;
  const [files, trusted] = [statementInput, earlierInput].map((input) => [...(input.files ?? [])]);
  show({ tone: "", lines: files.length ? ["Checking…"] : [] });
  if (!files.length) return;
  const verdict = await judge(files, trusted);
  if (run === latestRun) show(verdict);
}

rereadChosenFiles();
addEventListener("change", update);
addEventListener("dragover", (event) => event.preventDefault());
addEventListener("drop", (event) => {
  event.preventDefault();
  const isEarlier = event.composedPath().some((target) => target === earlierInput.parentElement);
  (isEarlier ? earlierInput : statementInput).files = event.dataTransfer?.files ?? null;
  update();
});
