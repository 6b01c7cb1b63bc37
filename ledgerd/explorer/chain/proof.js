// Shows the proof of a record, verified in this page. Receipt and genesis come from the node or from files, and every
// step is computed here.

import { recordPanels } from "../calls/record_panels.js";
import { ApiError, fetchJson, fetchText } from "../lib/api.js";
import { factList, h, setContent, table } from "../lib/dom.js";
import { reportChange } from "../lib/file_inputs.js";
import { isAboutToken, signInForm } from "../lib/sign_in.js";
import { textOf } from "../protocol/json.js";
import { signatureText, verifyReceipt } from "../protocol/receipt.js";
import { toHex } from "../protocol/wire.js";
import { fieldName, fieldValue } from "./record_fields.js";

const GENESIS_PATH = "v1/genesis";
const RETRY_MS = 3_000;
const HASH = /^[0-9a-f]{64}$/;

/** Add a stylesheet to the page, once; without a name that of these components. */
export function addStyle(name = "proof.css") {
  const { href } = new URL(`../styles/${name}`, import.meta.url);
  if ([...document.querySelectorAll("link[rel=stylesheet]")].some((link) => link.href === href)) return;
  document.head.append(h("link", { rel: "stylesheet", href }));
}

/** Return why this page cannot use WebCrypto, null if it can. */
export function whyNotSecure() {
  if (globalThis.isSecureContext && globalThis.crypto?.subtle) return null;
  return h("div", { class: "banner warn", role: "alert" },
    h("p", null, "This page was loaded over plain HTTP, so your browser has disabled the cryptographic functions " +
      "that the page requires."),
    h("p", null, "Open it over HTTPS, or through localhost on the node's own machine. Your operator can set this up."));
}

/**
 * Show the proof of a record in `container` and verify it at once; without `tx_id`, ask for a receipt's file.
 *
 * shown: {record, member_id} as the page shows them, from the node's JSON. A valid receipt of any other record is
 * reported as an error.
 */
export async function mountProof(container, { tx_id: txId = "", index = 0, shown = null } = {}) {
  addStyle();
  const insecure = whyNotSecure();
  if (insecure) {
    setContent(container, insecure);
    return;
  }
  const shownRecord = txId ? { tx_id: txId, index, ...shown } : null;
  const proof = new Proof(container, txId ? `v1/records/${txId}/${index}/receipt` : "", shownRecord);
  await proof.fetch();
}

/** Return the bytes of a file: reading it as text could change them. */
async function bytesOf(file) {
  return new Uint8Array(await file.arrayBuffer());
}

/** Return whether a value in the node's JSON equals the proven value, with no field missing. */
function isProven(value, proven) {
  if (proven instanceof Uint8Array) return value === toHex(proven);
  if (typeof proven === "bigint") return value === Number(proven);
  if (proven === null || typeof proven !== "object") return value === proven;
  return value !== null && typeof value === "object" && Object.keys(value).length === Object.keys(proven).length
    && Object.entries(proven).every(([name, part]) => isProven(value[name], part));
}

/** Return the path of the genesis that this page's account had in release 1.2.0; "" on other pages. */
function formerGenesisPath() {
  const view = /\/chains\/([^/]+-own)\/$/.exec(location.pathname);
  return view ? `../${view[1]}.former/${GENESIS_PATH}` : "";
}

/** Return the unverified chain ID in a receipt or genesis; undefined if the file is malformed. */
function chainIdOf(file) {
  try {
    return JSON.parse(textOf(file)).chain_id;
  } catch {
    return undefined;
  }
}

const isTemporary = (error) => !(error instanceof ApiError) || error.status >= 500;

class Proof {
  constructor(container, receiptPath, shownRecord) {
    this.receiptPath = receiptPath;
    this.shownRecord = shownRecord;
    this.container = container;
    this.nodeReceipt = "";
    this.nodeError = null;
    this.receipt = "";
    this.receiptName = "";
    this.nodeGenesis = "";
    this.formerGenesis = "";
    this.ownGenesis = "";
    this.genesisLink = h("a", { href: GENESIS_PATH, download: "genesis.json" }, "genesis.json");
    this.run = 0;
    this.contents = new WeakMap();
    this.hash = h("input", {
      type: "text", name: "chain_id", maxlength: 80, autocomplete: "off", autocapitalize: "off", spellcheck: "false",
      placeholder: "64 hexadecimal digits", oninput: () => this.verify(),
    });
    this.genesisFile = h("input", { type: "file", name: "genesis", accept: ".json", onchange: () => this.verify() });
    this.receiptFile = h("input", { type: "file", name: "receipt", accept: ".json", onchange: () => this.verify() });
    this.verdict = h("div", { class: "verdict", role: "status" });
    this.steps = h("ol", { class: "steps" });
    this.record = h("div");
    setContent(container, this.form(), this.verdict, this.steps, this.record, this.downloadNote());
    this.acceptDrops(container);
  }

  form() {
    return h("div", { class: "proof-form" },
      h("label", null, h("span", null, "Trusted genesis hash"), this.hash,
        h("span", { class: "note" }, "Get this hash from the chain's founders or from a member you trust, not from " +
          "this page.")),
      h("label", null, h("span", null, "or its genesis file"), this.genesisFile),
      h("label", null, h("span", null, this.receiptPath ? "Another receipt" : "Receipt"), this.receiptFile,
        h("span", { class: "note" }, "You can also drop the file here. It stays in your browser and is not uploaded.")));
  }

  downloadNote() {
    if (!this.receiptPath) return null;
    return h("p", { class: "note offline-files" }, "Download for offline verification: ", h("a", { href: this.receiptPath, download: "receipt.json" }, "receipt.json"),
      " and ", this.genesisLink);
  }

  acceptDrops(container) {
    container.addEventListener("dragover", (event) => event.preventDefault());
    container.addEventListener("drop", (event) => {
      event.preventDefault();
      if (!event.dataTransfer?.files.length) return;
      const input = event.target === this.genesisFile ? this.genesisFile : this.receiptFile;
      input.files = event.dataTransfer.files;
      reportChange(input);
    });
  }

  /** Fetch the genesis from the node, and the receipt if a record was requested. Retry while the node is down. */
  async fetch() {
    const before = this.nodeError?.message;
    try {
      this.nodeGenesis ||= await fetchText(GENESIS_PATH);
      if (this.receiptPath) this.nodeReceipt = await fetchText(this.receiptPath);
      this.nodeError = null;
    } catch (error) {
      this.nodeError = error;
      if (isTemporary(error)) setTimeout(() => this.container.isConnected && this.fetch(), RETRY_MS);
      if (error.message === before) return;
    }
    await this.verify();
  }

  /** Fetch the genesis of the account's former chain, if it has one and the receipt is not from the present chain. */
  async fetchFormerGenesis() {
    if (!this.receipt || !formerGenesisPath() || chainIdOf(this.receipt) === chainIdOf(this.nodeGenesis)) return;
    this.formerGenesis ||= await fetchText(formerGenesisPath()).catch(() => "");
  }

  isOfFormerChain() {
    return Boolean(this.formerGenesis) && chainIdOf(this.receipt) === chainIdOf(this.formerGenesis);
  }

  /** Return the bytes of an input's file as it was when it was chosen; "" if there is none. */
  read({ files: [file] }) {
    if (!file) return "";
    if (!this.contents.has(file)) this.contents.set(file, bytesOf(file));
    return this.contents.get(file);
  }

  /** Say why nothing is verified, if that is because of the node. */
  showNodeError() {
    const error = this.nodeError;
    if (!error) return;
    if (isAboutToken(error)) {
      this.showVerdict("warn", `${this.receiptName ? `${this.receiptName}: ` : ""}Sign in, or choose the chain's genesis file.`, signInForm(error));
      return;
    }
    const headline = this.receiptName ? `${this.receiptName}: Not checked yet.`
      : `The node did not return ${this.receiptPath ? "a proof" : "its genesis file"}.`;
    this.showVerdict("warn", headline, error.message, isTemporary(error) ? "Retrying automatically." : error.document.hint,
      this.receiptName || !this.receiptPath ? "To verify a receipt without the node, choose the chain's genesis file." : "");
  }

  showVerdict(kind, headline, ...sentences) {
    setContent(this.verdict, h("div", { class: `said ${kind}` }, h("strong", null, headline),
      sentences.filter(Boolean).map((sentence) => (sentence instanceof Node ? sentence : h("p", null, sentence)))));
  }

  /** Verify the present files again, and ignore the results of earlier runs. */
  async verify() {
    const mine = ++this.run;
    for (const part of [this.verdict, this.steps, this.record]) setContent(part);
    const files = await Promise.all([this.read(this.receiptFile), this.read(this.genesisFile)]).catch(() => null);
    if (mine !== this.run) return;
    if (!files) {
      this.showVerdict("warn", "The file cannot be read.", "Choose it again.");
      return;
    }
    this.receipt = files[0] || this.nodeReceipt;
    this.receiptName = this.receiptFile.files[0]?.name ?? "";
    this.ownGenesis = files[1];
    await this.fetchFormerGenesis();
    if (mine !== this.run) return;
    if (!this.receiptName && this.isOfFormerChain()) this.genesisLink.setAttribute("href", formerGenesisPath());
    const genesis = this.ownGenesis || (this.isOfFormerChain() ? this.formerGenesis : this.nodeGenesis);
    if (!this.receipt || !genesis) {
      this.showNodeError();
      return;
    }
    const hash = this.hash.value.trim().toLowerCase();
    if (hash && !HASH.test(hash)) {
      this.showVerdict("warn", "Invalid genesis hash.", "Enter 64 hexadecimal digits (0 to 9 and a to f).");
      return;
    }
    const items = new Map();
    const result = await verifyReceipt(this.receipt, genesis, hash, (step) => {
      if (mine !== this.run) return;
      items.set(step.name, stepView(step));
      setContent(this.steps, ...items.values());
    });
    if (mine !== this.run) return;
    this.showResult(result, Boolean(hash || this.ownGenesis));
    if (result.ok && this.receiptName) await this.showRecord(JSON.parse(textOf(this.receipt)).record, mine);
  }

  /** Show the proven record if it came from a file, because the page shows no other. */
  async showRecord(record, mine) {
    // The names of codecs are not proven: they come from the node.
    const { codecs } = await fetchJson("v1/explore/codecs").catch(() => ({ codecs: [] }));
    if (mine === this.run) setContent(this.record, h("h2", null, "Proven record"), ...recordPanels(record, codecs));
  }

  showResult(result, isTrusted) {
    const of = this.receiptName ? `${this.receiptName}: ` : "";
    if (!result.ok) {
      const found = [["Expected", result.expected], ["Found", result.actual]].filter(([, text]) => text);
      this.showVerdict("bad", `${of}Not proven.`, ...explainFailure(result.steps), this.receiptName && chainRecordButton(this.receipt, result.steps),
        h("p", { class: "note" }, `${result.where}: ${result.what}.`, found.map(([label, text]) => [h("br"), `${label}: ${text}`])));
      return;
    }
    const { verdict } = result;
    // Only the node's own receipt must be of the record on the page; a file may prove any other record.
    const isMeant = Object.entries(this.shownRecord ?? {}).every(([name, value]) => isProven(value, verdict[name]));
    if (!this.receiptName && !isMeant) {
      this.showVerdict("bad", "The proof is for a different record.", `The receipt is valid for record ${verdict.index} of `
        + `${verdict.tx_id} by ${verdict.member_id}. It does not match the record on this page, so the node is returning false data.`);
      return;
    }
    const counts = verdict.void
      ? "The record is void: the same call leg was already recorded, so it does not count."
      : "The record is valid: it is the first record of this call leg.";
    const proven = verdict.void ? "Proven, but void" : "Proven";
    this.showVerdict(isTrusted ? "good" : "warn",
      `${of}${proven}${isTrusted ? "." : ", provided that you trust this genesis."}`,
      `Record ${verdict.index} of ${verdict.tx_id} was signed by ${verdict.member_id} and is in block ` +
        `${verdict.height}, dated ${utc(verdict.block_ms)}. It is final: a quorum of voting set ${verdict.set_id} ` +
        `finalised block ${verdict.final_height}, whose history includes it.`,
      counts,
      h("p", null, "Chain ID: ", h("code", null, chainIdOf(this.receipt))),
      signaturesView(verdict.joint_call),
      revealedFieldsView(result.steps),
      isTrusted ? "" : "The chain's identity has only been confirmed by this node. Paste a trusted genesis hash to " +
        "verify it independently.");
  }
}

/** Return who signed a call that its ends stated together, null for other records. */
function signaturesView(joint) {
  if (!joint) return null;
  return h("div", null, h("h3", null, joint.signatures.length === 2 ? "Both ends signed the call" : "Only one end signed the call"),
    factList(["Caller", signatureText(joint.signatures, "caller")], ["Callee", signatureText(joint.signatures, "callee")]));
}

/** Return the revealed private fields of a receipt. */
function revealedFieldsView(steps) {
  const facts = steps.find((step) => step.name === "revealed")?.facts ?? [];
  // What the ends of a call signed is shown above.
  const found = steps.some((step) => step.name === "joint_call") ? facts.filter(([name]) => name !== "raw") : facts;
  return found.length ? h("div", { class: "revealed" }, h("h3", null, "Disclosed call details"),
    factList(...found.map(([name, value]) => [fieldName(name), h("b", null, value)]))) : null;
}

/** Return a link to the chain's record for a false receipt, null if the file names no record. */
function chainRecordButton(receipt, steps) {
  if (!steps.some((step) => step.name === "transaction")) return null;
  try {
    return differencesButton(JSON.parse(textOf(receipt)));
  } catch {
    return null;
  }
}

function utc(ms) {
  const form = { dateStyle: "medium", timeStyle: "medium", timeZone: "UTC" };
  return `${new Date(Number(ms)).toLocaleString("en-GB", form)} UTC`;
}

const STEP_RESULTS = new Map([[null, ["…", ""]], [true, ["passed", "good"]], [false, ["failed", "bad"]]]);

function stepView({ name, title, ok, facts: found }) {
  const [word, kind] = STEP_RESULTS.get(ok);
  return h("li", { class: kind, "data-step": name },
    h("details", { open: ok === false },
      h("summary", null, h("span", { class: `tag ${kind}` }, word), " ", title),
      factList(...found.map(([label, value]) => [label, h("code", null, value)]))));
}

const ASK_FOR_FILE = "Ask the sender for the original file rather than pasted text.";
const DO_NOT_TRUST = "Do not rely on any of the call details in this receipt.";

const MEANINGS = {
  genesis: ["The genesis file is invalid or does not match the trusted hash.", "Get the genesis file from the " +
    "chain's founders or from a member you trust."],
  file: ["This is not a valid receipt: a field is missing, misspelt or of the wrong type.", ASK_FOR_FILE],
  chain_id: ["The receipt and the genesis file belong to different chains.", "To verify the receipt, choose the genesis file of its chain."],
  transaction: ["This receipt does not match the ledger: the record was changed after its carrier signed it.", DO_NOT_TRUST],
  block: ["The record's position, time or status in the receipt does not match the block.", DO_NOT_TRUST],
  key: ["The signing key did not belong to this carrier or was not allowed to sign records.", DO_NOT_TRUST],
  signature: ["The carrier did not sign this record: the signature does not match its key.", DO_NOT_TRUST],
  history: ["The block in the receipt is not part of the chain.", DO_NOT_TRUST],
  voting_sets: ["The receipt is forged: its list of block signers cannot be traced back to the chain's genesis file.", DO_NOT_TRUST],
  final: ["The block was never finalised: too few of the chain's producers signed it.", DO_NOT_TRUST],
  joint_call: ["The record is genuine, but the caller's and callee's signatures are forged or belong to another call.", "Do not treat the call as signed by them."],
  revealed: ["The record is genuine, but the numbers or names shown do not belong to this call.", "Ask for a receipt with the correct details."],
};

/** Return an explanation of a failure, given the steps taken: what is wrong, and what to do. */
export function explainFailure(steps) {
  return MEANINGS[steps.find((step) => step.ok === false)?.name] ?? [];
}

/** Return the values in a JSON object by their paths: {"quality.mean.mos_milli": 4100}. */
function flattenFields(value, path = "") {
  if (value === null || typeof value !== "object") return [[path, value]];
  return Object.entries(value).flatMap(([name, part]) => flattenFields(part, path ? `${path}.${name}` : name));
}

/** Return a button that fetches the record named by a false receipt, and shows the differences. */
function differencesButton(receipt) {
  const { tx_id: txId, index, record, envelope } = receipt;
  if (!/^[0-9a-f]{64}$/.test(txId) || !Number.isInteger(index) || record === null || typeof record !== "object") return null;
  const place = h("div");
  const open = async () => {
    try {
      const found = await fetchJson(`v1/records/${txId}/${index}`);
      const ours = new Map(flattenFields({ member_id: found.member_id, ...found.record }));
      const theirs = new Map(flattenFields({ member_id: envelope?.member_id, ...record }));
      const names = [...new Set([...ours.keys(), ...theirs.keys()])].filter((name) => ours.get(name) !== theirs.get(name));
      setContent(place, names.length
        ? table("Differences", [["Field"], ["In the file"], ["On the chain"]], names.map((name) =>
          [fieldName(name), fieldValue(name, theirs.get(name)), h("b", null, fieldValue(name, ours.get(name)))]))
        : "The call details in the file match the chain. Only the proof was modified.",
      h("p", null, h("a", { href: `#/record/${txId}/${index}` }, "View the record on the chain")));
    } catch (error) {
      setContent(place, `This node could not find the record on the chain: ${error.message}`);
    }
  };
  const button = h("button", { type: "button", onclick: open }, "Compare with the chain");
  return h("div", { class: "instead" }, button, place);
}
