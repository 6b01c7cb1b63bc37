// Downloads the closed statements of all partners as one archive.

import { fetchFile, fetchJson, queryString } from "../lib/api.js";
import { field, save } from "../lib/components.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { writeZip } from "../lib/zip_writer.js";
import { namesFor, readContacts } from "../settlement/addresses.js";
import { runForm, select, signingForm } from "../settlement/forms.js";
import { periodName } from "../settlement/settlement_api.js";
import { buttons, grid } from "./book_forms.js";
import { endingFields } from "./ending_days.js";

const FORMATS = [
  ["pdf", "PDF"],
  ["proof", "With every call and the proof (ZIP)"],
];

/** @param {any[]} chains As in the response to v1/chains. @param {AbortSignal} signal */
export function allStatementsForm(chains, signal) {
  const result = h("div", { role: "status" });
  const download = (choice, form) =>
    runForm(form, async () => {
      const accounts = chains.flatMap((chain) => chain.partners.map((partner) => ({ chain, partner })));
      const [files, contacts] = [new Map(), await readContacts()];
      const omissions = [];
      for (const [done, account] of accounts.entries()) {
        setContent(
          result,
          h("p", { class: "note" }, `Reading account ${done + 1} of ${accounts.length}. Keep this page open.`),
        );
        try {
          omissions.push(...(await addStatements(files, account, { ...choice, contacts }, signal)));
        } catch (/** @type {any} */ error) {
          signal.throwIfAborted();
          omissions.push(`${displayName(account.partner)}: ${error.message}`);
        }
      }
      setContent(
        result,
        h(
          "p",
          { class: files.size ? "banner done" : "note" },
          files.size
            ? `The archive has ${f.plural(files.size, "statement")}.`
            : "No statements were found for these days.",
        ),
        omissions.length
          ? h(
              "div",
              { class: "banner warn" },
              h("p", null, "Not included:"),
              h(
                "ul",
                null,
                omissions.map((text) => h("li", null, text)),
              ),
            )
          : null,
      );
      if (files.size) save(`statements-${choice.first}-to-${choice.last}.zip`, await writeZip(files));
    });
  return signingForm(
    "Download all statements",
    download,
    grid(...endingFields(), field("Format", select("format", FORMATS))),
    buttons(
      h("button", null, "Download the statements"),
      h("a", { href: "#/details" }, "Your name, address and bank details"),
    ),
    result,
  );
}

/** Add an account's closed statements to `files`, and return a text for each period that is still open. */
async function addStatements(files, { chain, partner }, { first, last, format, contacts }, signal) {
  const path = `chains/${chain.name}/v1/settlement`;
  const { accounts, problems } = await fetchJson(`${path}/accounts${queryString({ partner })}`, { signal });
  const periods = accounts
    .flatMap((account) => account.periods)
    .filter((row) => first <= row.last_day && row.last_day <= last && row.state !== "superseded");
  // A partner on a chain has the proof already.
  const [kind, ending] = format === "proof" && chain.kind === "own" ? ["proof", "zip"] : ["pdf", "pdf"];
  const names = queryString(namesFor(contacts, partner));
  for (const { period } of periods.filter((row) => row.state === "agreed")) {
    // A partner that has begun to run ledgerd may have two statements for one period.
    const name = `statement-${partner}-${period}${chain.kind === "own" ? "" : `-${chain.name}`}.${ending}`;
    files.set(name, await fetchFile(`${path}/statements/${partner}/${period}/${kind}${names}`, { signal }));
  }
  return [
    ...problems.map((problem) => `${displayName(partner)}: ${problem.text}`),
    ...periods
      .filter((row) => row.state !== "agreed")
      .map((row) => `${displayName(partner)}: ${periodName(row.period)} is not closed`),
  ];
}
