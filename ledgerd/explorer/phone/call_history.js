// The list of calls that this browser keeps: search, proofs, files, and deleting.

import { fetchText } from "../lib/api.js";
import { HistoryRow } from "./history_row.js";
import { downloadButton, errorBanner, field } from "../lib/components.js";
import { ask, factList, h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { exportHistory, importFile } from "./history_file.js";
import {
  deleteCalls, followHistory, loadChains, loadHistory, nameOf, readChain, saveReceipt, trustChain,
} from "./history_store.js";
import { addStyle, whyNotSecure } from "../chain/proof.js";

export { loadHistory, saveReceipt };

const CALLS_SHOWN = 50;
const FAULTS_SHOWN = 10;

/** Show the call history in `container`, up to date until that leaves the page. */
export async function showHistory(container) {
  addStyle();
  const insecure = whyNotSecure();
  try {
    if (insecure) setContent(container, insecure);
    else await new History(container).show();
  } catch (error) {
    // Some browsers let no page store anything, for example in private windows.
    setContent(container, errorBanner(error, "This browser cannot store or show your call history."));
  }
}

/** Return whether the number of a call contains the typed one, written in any common way; "withheld" finds those without. */
function hasNumber({ other }, typed) {
  const digits = typed.replace(/\(\s*0\s*\)/, "").replace(/\D/g, "").replace(/^0+/, ""); // 0044 and the 0 in front of an area code
  if (digits) return other.includes(digits);
  return !typed.trim() || (!other && "withheld".startsWith(typed.trim().toLowerCase()));
}

class History {
  constructor(container) {
    this.container = container;
    this.rows = new Map();
    this.chains = new Map();
    this.calls = [];
    this.limit = CALLS_SHOWN;
    this.warning = h("div");
    this.trusted = h("div");
    this.count = h("p", { class: "note", role: "status" });
    // Safari tells nobody that a list without bullets is one, unless it has the role.
    this.list = h("ul", { class: "history", role: "list", "aria-label": "Calls" });
    this.more = h("button", { type: "button", hidden: true, onclick: () => this.showMore() }, "Show more");
    this.said = h("div", { role: "status" });
    this.search = h("input", { type: "search", autocomplete: "off", placeholder: "+44 20 7183 8750", oninput: () => {
      this.limit = CALLS_SHOWN;
      this.showRows();
    } });
  }

  async show() {
    const file = h("input", { type: "file", accept: ".jsonl,.json", multiple: true, onchange: () => this.importFiles(file) });
    const day = new Date().toISOString().slice(0, 10);
    setContent(this.container, h("h2", null, "Calls"), this.warning,
      h("div", { class: "call-form" }, field("Search by number", this.search)), this.count, this.list, this.more,
      h("details", null, h("summary", null, "Save, import, delete"),
        h("p", null, "These calls are stored only in this browser. Save them to a file to back them up or move them."),
        h("p", null, downloadButton("Save all calls to a file", `calls-${day}.jsonl`, exportHistory)),
        h("div", { class: "call-form" }, field("Import calls or a receipt from a file", file)),
        h("p", null, h("button", { type: "button", onclick: () => this.delete(this.calls, `all ${f.plural(this.calls.length, "call")}`) }, "Delete all calls")),
        this.trusted),
      this.said);
    const stop = followHistory(() => (this.container.isConnected ? this.load() : stop()));
    await this.checkChain();
    await this.load();
  }

  /** Trust the first chain that the node shows, and warn if it shows another one later. */
  async checkChain() {
    const chains = await loadChains();
    // Calls are checked without the node, too.
    const text = await fetchText("v1/genesis").catch(() => "");
    if (!text) return;
    const shown = await readChain(text).catch((error) => {
      setContent(this.warning, errorBanner(error, "This node returned an invalid genesis file. Contact your carrier."));
    });
    if (!shown) return;
    if (!chains.size) await trustChain(shown);
    if (!chains.size || chains.has(shown.id)) return;
    const trust = async () => {
      if (!(await ask(`Trust the chain ${shown.name} with the genesis hash ${shown.id}?`, "Trust this chain"))) return;
      await trustChain(shown);
      setContent(this.warning);
      this.search.focus();
    };
    setContent(this.warning, h("div", { class: "banner warn", role: "alert" },
      h("p", null, h("strong", null, "This node has switched to a different chain."), " Calls on the new chain " +
        "cannot be verified until you trust it. First ask your carrier to confirm this genesis hash:"),
      chainFacts([[shown.id, shown]]), h("button", { type: "button", onclick: trust }, "Trust the new chain as well")));
  }

  /** Show the calls as they are stored now. Changes meanwhile, however many, lead to one further pass. */
  load() {
    this.isStale = true;
    this.loading ??= this.loadWhileStale().finally(() => {
      this.loading = null;
    });
    return this.loading;
  }

  async loadWhileStale() {
    while (this.isStale) {
      this.isStale = false;
      [this.calls, this.chains] = await Promise.all([loadHistory(), loadChains()]);
      this.showRows();
      // The page may stay open for weeks: only rows that are shown are kept.
      for (const [name, { item }] of this.rows) if (item.parentNode !== this.list) this.rows.delete(name);
    }
    setContent(this.trusted, h("p", null, "Receipts are verified in your browser against the genesis file that the node first provided. "
      + "Compare its hash with one from a source you trust:"), chainFacts(this.chains));
  }

  showMore() {
    const next = this.list.children.length;
    this.limit += CALLS_SHOWN;
    this.showRows();
    this.list.children[next]?.querySelector("summary").focus();
  }

  showRows() {
    const found = this.calls.filter((call) => hasNumber(call, this.search.value));
    const rows = found.slice(0, this.limit).map((call) => this.rowOf(call));
    const items = new Set(rows.map((row) => row.item));
    for (const item of [...this.list.children]) if (!items.has(item)) item.remove();
    // Items that stay are not moved, so that they keep the focus.
    rows.forEach(({ item }, place) => this.list.children[place] === item || this.list.insertBefore(item, this.list.children[place] ?? null));
    this.more.hidden = found.length <= this.limit;
    setContent(this.count, !this.calls.length ? "No calls yet."
      : found.length === this.calls.length ? f.plural(found.length, "call") : `${f.count(found.length)} of ${f.plural(this.calls.length, "call")}`);
    this.check(rows);
  }

  rowOf(call) {
    const name = nameOf(call);
    if (!this.rows.has(name)) {
      this.rows.set(name, new HistoryRow(() => this.delete([call], `the call with ${call.other || "a withheld number"}`)));
    }
    return this.rows.get(name).update(call);
  }

  /** Check the receipts of these rows, unless others are shown meanwhile. */
  async check(rows) {
    this.checked = rows;
    for (const row of rows) {
      if (this.checked !== rows || !this.container.isConnected) return;
      await row.check(this.chains.get(row.call.chain));
    }
  }

  async delete(calls, what) {
    if (!calls.length || !(await ask(`Delete ${what}? A call cannot be proven without its receipt.`, "Delete"))) return;
    await deleteCalls(calls);
    await this.load();
    this.search.focus();
  }

  async importFiles(input) {
    const results = [];
    for (const file of input.files) {
      const progress = ({ added, known }) => {
        setContent(this.said, h("p", null, `${file.name}: ${f.plural(added + known, "call")} so far`));
        return this.container.isConnected;
      };
      results.push(h("p", null, `${file.name}: `, await importFile(file, { ask, onProgress: progress }).then(resultText, (error) => error.message)));
    }
    input.value = "";
    setContent(this.said, results);
  }
}

const chainFacts = (chains) => factList(...Array.from(chains, ([id, { name }]) => [name, h("code", { class: "id" }, id)]));

/** Return what an import did. */
function resultText({ added, known, faults }) {
  const rest = faults.length - FAULTS_SHOWN;
  return [`${f.plural(added, "call")} added`, known ? `, ${f.count(known)} already present` : "", ".",
    faults.length ? h("ul", null, faults.slice(0, FAULTS_SHOWN).map((fault) => h("li", null, fault)),
      rest > 0 ? h("li", null, `And ${f.count(rest)} more.`) : null) : null];
}
