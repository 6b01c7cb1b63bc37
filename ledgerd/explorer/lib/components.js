// Components that several views use.

import { h, resumeFocus, setContent } from "./dom.js";
import * as f from "./format.js";

/** Return a page heading, which gets the focus when the view changes. */
export function pageHeading(...text) {
  return h("h1", { tabindex: "-1" }, ...text);
}

/** Return a complete id that can break at any place. */
export const fullId = (text) => h("code", { class: "id" }, text);

/** Return the first characters of an id as a link. */
export const shortIdLink = (path, text) => h("a", { href: `#/${path}`, title: text }, h("code", null, `${text.slice(0, 12)}…`));

/** Return a section of a view with its heading, which may be null. */
export const panel = (heading, ...content) => h("section", { class: "panel" }, heading ? h("h2", null, heading) : null, ...content);

/** Return text in a muted colour. */
export const muted = (...text) => h("span", { class: "soft" }, ...text);

/** Return a figure with its title and a note. */
export const tile = (name, value, note) => h("div", { class: "tile" }, h("h2", null, name), h("p", { class: "value" }, value), h("p", { class: "note" }, note));

/** Return a group of links, one of them selected: `options` are [text, href, isSelected]. */
export const choiceLinks = (label, options) => h("nav", { class: "choice", "aria-label": label },
  options.map(([text, href, isSelected]) => h("a", { href, "aria-current": isSelected && "true" }, text)));

/** Return an input with its label. */
export const field = (label, input) => h("label", null, h("span", null, label), input);

/** Return a dash for a missing value, which is hidden on phones. */
export const emptyCell = () => h("span", { class: "none" }, "–");

/** Return an error with the node's hint, unless the message already contains it. */
export function errorBanner(error, hint = error.document?.hint) {
  return h("div", { class: "banner warn", role: "alert" }, h("p", null, error.message),
    hint && !error.message.includes(hint) ? h("p", { class: "note" }, hint) : null);
}

/** Return a time in the reader's time zone and in UTC. */
export function localAndUtcTime(ms) {
  return h("time", { datetime: new Date(ms).toISOString() }, f.localTime(ms), muted(` · ${f.utcBeside(ms)}`));
}

/** Return a time for a table whose column says UTC; the reader's local time is in its title. */
export function utcTimeCell(ms) {
  return h("time", { datetime: new Date(ms).toISOString(), title: `${f.localTime(ms)} in your time zone` }, f.utcShort(ms));
}

/** Return the status of a transaction, coloured. */
export function stateTag(state) {
  const kind = { final: "good", void: "bad", expired: "bad" }[state] ?? "";
  return h("span", { class: `tag ${kind}`, "data-unsettled": !kind }, state);
}

/** Blocks without a vote after which a producer counts as silent: votes arrive later than their block. */
const SILENT_BLOCKS = 3;

/** Return whether a producer has voted recently. Being allowed to vote is not enough. */
export function voteStatus({ votes, is_connected: isConnected, last_vote_height: last }, finalHeight) {
  if (!votes) return "not yet";
  // An idle or stalled chain has no blocks that would show missing votes.
  if (!isConnected) return h("span", { class: "warn" }, "not connected");
  if (last === null) return muted("none seen yet");
  return finalHeight - last > SILENT_BLOCKS ? h("span", { class: "warn" }, `no votes since block ${f.count(last + 1)}`) : "yes";
}

/** Blocks by which the table of records may lag behind the final block. */
const BEHIND_BLOCKS = 10;

/** Return a note on the users' own records that some figures leave out; null if there are none. */
export const userRecordsNote = (count) => (count ? h("p", { class: "note" },
  `These figures leave out ${f.plural(count, "record")} that users made of their own calls, which the carrier has recorded too.`) : null);

/** Return notices if a node lacks the beginning of its chain, or has not read or compared all of it yet. */
export function syncNotices({ from_height: first, to_height: height, final_height: final, unverified_height: unverified }) {
  return [
    first > 1 ? h("p", { class: "banner" }, `This node has no calls from block ${f.count(first - 1)} or earlier, ` +
      "because it joined later or no longer stores them.") : null,
    final - height < BEHIND_BLOCKS ? null : h("p", { class: "banner warn" },
      `This node is still indexing the chain. Showing calls up to block ${f.count(height)} of ${f.count(final)}.`),
    !unverified ? null : h("p", { class: "banner warn" },
      `This node's copy of the calls up to block ${f.count(unverified)} may have been modified and is being ` +
        "verified. Reload this page before using these calls for billing."),
  ];
}

/** Characters with which a spreadsheet formula begins. */
const FORMULA = /^[=+\-@\t\r]/;

/** An amount, which the node sends as text to keep all its decimals: a number in a spreadsheet, and a text in JSON. */
export class Amount {
  constructor(text) {
    this.text = text;
  }

  toString() {
    return this.text;
  }

  toJSON() {
    return this.text;
  }
}

function cell(value) {
  if (value === null || value === undefined) return "";
  // Spreadsheets must not run texts of other members as formulas, not even one that looks like a negative number.
  const text = typeof value === "string" && FORMULA.test(value) ? `'${value}` : String(value);
  return /[",\n\r]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text;
}

/** Return rows (objects with the same keys) as CSV. */
export function toCsv(rows) {
  const names = Object.keys(rows[0] ?? {});
  return [names, ...rows.map((row) => names.map((name) => row[name]))].map((line) => `${line.map(cell).join(",")}\r\n`).join("");
}

/** Return rows as JSON, one on each line. */
const toJsonLines = (rows) => rows.map((row) => `${JSON.stringify(row)}\n`).join("");

/** Save a blob as a file of the reader's. */
export function save(name, blob) {
  const address = URL.createObjectURL(blob);
  h("a", { href: address, download: name }).click();
  // Browsers start to read the file after the click, so its address stays valid for a while.
  setTimeout(() => URL.revokeObjectURL(address), 60_000);
}

/** Return a button that downloads the blob of `load()` as a file. Errors come after it. */
export function downloadButton(label, file, load) {
  const trouble = h("span", { role: "status" });
  const onclick = async ({ currentTarget: pressed }) => {
    pressed.disabled = true;
    setContent(trouble);
    try {
      save(file, await load());
    } catch (error) {
      setContent(trouble, ` ${error.message}`);
    } finally {
      pressed.disabled = false;
      resumeFocus(pressed);
    }
  };
  return [h("button", { type: "button", class: "plain", onclick }, label), trouble];
}

/**
 * Return buttons that download `rows()` as files called `name`. The function is called when a button is pressed, and
 * may return a promise. `more`: further buttons.
 */
export function downloadButtons(name, rows, ...more) {
  const button = (label, ending, type, write) => downloadButton(label, `${name}.${ending}`, async () => new Blob([write(await rows())], { type }));
  return h("p", { class: "downloads" }, "Download ", button("CSV", "csv", "text/csv", toCsv), " ",
    button("JSON lines", "jsonl", "application/jsonl", toJsonLines), more.map((one) => [" ", one]));
}
