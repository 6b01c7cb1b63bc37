// "My number": creates a key, reads its certificate, shows calls as they arrive, and stores a receipt of each.
// Source: docs/connect/own-number.md.

import { fetchText, readStored, store } from "../lib/api.js";
import { BlockList, readBlockList } from "./block_list.js";
import { loadKeys, replaceKeys, saveKeys } from "./browser_storage.js";
import { showHistory } from "./call_history.js";
import { field } from "../lib/components.js";
import { factList, h, setContent, update } from "../lib/dom.js";
import { readGenesis } from "../protocol/genesis.js";
import { FollowedCalls } from "./followed_calls.js";
import { liveCallRows } from "./number_calls.js";
import { digitsOf, isLasting, OwnNumber, readCertificate, wait } from "./own_number.js";
import { generateKey, publicKeyOf } from "../protocol/p256.js";
import { loadAccount, lockName } from "./phone_account.js";
import { completeSoftphoneAddress } from "./softphone_address.js";
import { addStyle, whyNotSecure } from "../chain/proof.js";
import { toHex } from "../protocol/wire.js";

const RETRY_MS = 3_000;
/** Set while this tab listens, so that it goes on after a reload. */
const LISTENING_KEY = "ledgerd-listening";

/** Show the steps from creating a key to calls and their receipts in `container`. */
export async function mountNumber(container) {
  addStyle();
  const insecure = whyNotSecure();
  if (insecure) {
    setContent(container, insecure);
    return;
  }
  const { chainId } = await readGenesis(await fetchText("v1/genesis"));
  await new NumberPage(container, chainId).show();
}

class NumberPage {
  constructor(container, chainId) {
    this.container = container;
    this.chainId = chainId;
    // Beside the key of "My call", which signs records.
    this.place = `number/${toHex(chainId)}`;
    this.chain = toHex(chainId);
    this.list = h("ul", { class: "kept live-calls", "aria-label": "Calls in progress", "data-calls": true });
    this.said = h("div", { role: "status", "data-said": true });
  }

  async show() {
    this.keys = await loadKeys(this.place) ?? await saveKeys(this.place, { pair: await generateKey() });
    const typed = await loadKeys(`${this.place}/typed`) ?? {};
    this.account = await loadAccount(this.chain);
    this.publicKey = toHex(await publicKeyOf(this.keys.pair));
    const number = h("input", {
      name: "number", type: "tel", required: true, value: typed.number ?? this.account?.number ?? "", placeholder: "+442071838750",
      oninput: () => this.showNumber(),
    });
    this.linkNote = h("p", { class: "note" });
    const onsubmit = (event) => {
      event.preventDefault();
      this.listen();
    };
    const history = h("div", { class: "below" });
    this.button = h("button", { type: "submit", class: "primary" }, "Listen for calls");
    setContent(this.container,
      this.list,
      h("p", null, "Get notified of calls to your number before your phone rings, decline unwanted calls, and keep a " +
        "tamper-proof receipt for each call."),
      this.form = h("form", { onsubmit },
        h("div", { class: "call-form" }, field("My number", number),
          field("My SIP address", h("input", {
            name: "address", required: true, maxlength: 200, value: typed.address ?? "",
            placeholder: "sip:anna@192.0.2.7",
          })),
          field("Block numbers starting with", h("input", { name: "refuse", placeholder: "+4470, withheld", autocomplete: "off" }))),
        this.linkNote,
        this.certificateStep = h("div", null,
          factList(["Public key", h("code", { "data-public-key": true }, this.publicKey)]),
          h("p", null, "Send your number and this public key to your carrier, and paste the number certificate that you receive."),
          h("div", { class: "call-form" }, field("Number certificate",
            h("textarea", { name: "certificate", rows: 4 }, typed.certificate ?? typed.card ?? "")))),
        this.button),
      this.said, history);
    showHistory(history);
    await this.showNumber();
    if (readStored("sessionStorage", LISTENING_KEY)) this.listen();
  }

  /** Show what this browser has stored for the number in the form. */
  async showNumber() {
    const { number: input, refuse, certificate } = this.form.elements;
    const typed = input.value;
    let number = "";
    try {
      number = `+${digitsOf(typed)}`;
    } catch {
      // The number is not complete yet.
    }
    const isFromLink = number === this.account?.number;
    certificate.required = !isFromLink;
    // A certificate that was pasted earlier is still used, so it stays visible.
    this.certificateStep.hidden = isFromLink && !certificate.value.trim();
    setContent(this.linkNote, isFromLink ? `This browser has the key and certificate of ${number} from your carrier's link. ` +
      "While this page listens, the Phone page does not ring." : null);
    const text = number ? (await new BlockList(this.chain, number).load()).text : "";
    // What the user has typed into the list stays.
    if (input.value === typed && refuse.value === refuse.defaultValue) refuse.value = refuse.defaultValue = text;
  }

  /** Return the user's number with the key that fits its certificate. Throws Error. */
  ownNumber({ number, address, certificate: text }) {
    const { account, chainId } = this;
    const certificate = text.trim() || !account ? readCertificate(text) : account.certificate;
    const pair = certificate.public_key === account?.certificate.public_key ? account.pair : this.keys.pair;
    return new OwnNumber({ chainId, pair, number, certificate, address: completeSoftphoneAddress(address, `+${digitsOf(number)}`) });
  }

  /** Listen with the values of the form, instead of any earlier ones. */
  async listen() {
    const { refuse, ...typed } = Object.fromEntries(new FormData(this.form));
    let own;
    try {
      own = this.ownNumber(typed);
      readBlockList(refuse);
      setContent(this.said, h("p", null, "Connecting…"));
      // An address that the node refuses must not end the listening. `follow` retries if the node does not respond.
      await own.register().catch((error) => {
        if (isLasting(error)) throw error;
      });
    } catch (error) {
      const isListening = this.stop?.signal.aborted === false;
      this.showError(isListening ? `${error.message.replace(/\.$/, "")}. The earlier settings still apply.` : error.message);
      return;
    }
    // The user may have left the page while the node was responding.
    if (!this.form.isConnected) return;
    const earlier = this.stop;
    const stop = this.stop = new AbortController();
    // Calls are only shown in this view.
    const leave = () => {
      stop.abort();
      store("sessionStorage", LISTENING_KEY, "");
    };
    addEventListener("hashchange", leave, { signal: stop.signal });
    try {
      const blockList = new BlockList(this.chain, `+${own.digits}`);
      await blockList.save(refuse);
      this.form.elements.refuse.value = this.form.elements.refuse.defaultValue = blockList.text;
      this.form.elements.address.value = own.address;
      await replaceKeys(`${this.place}/typed`, { ...typed, address: own.address });
      // Only one page may record a number's calls. The Phone page takes over again when this one stops.
      await navigator.locks.request(lockName(this.chain, blockList.number), { steal: true }, () => {
        earlier?.abort();
        return this.follow(own, blockList, stop.signal);
      });
    } catch (error) {
      earlier?.abort();
      if (stop.signal.aborted || this.stop !== stop) return;
      leave();
      this.showError(error.name === "AbortError" ? "Not listening: this number is now in use in another tab or window." : error.message);
    }
  }

  async follow(own, blockList, signal) {
    const calls = new FollowedCalls({
      chain: this.chain, own, blockList, signal, hasSoftphone: true,
      onChange: () => update(this.list, liveCallRows(calls)), onError: (text) => this.showError(text),
    });
    const onInterrupted = () => {
      calls.interrupt();
      this.showError("Not listening: the node is not responding. Calls are neither shown nor blocked. Retrying automatically.");
    };
    blockList.follow(signal);
    while (!signal.aborted) {
      try {
        for await (const event of own.calls({ screens: blockList.entries.length > 0, states: true, signal, onInterrupted })) {
          if (event.event !== "listening") calls.handle(event);
          else {
            store("sessionStorage", LISTENING_KEY, "yes");
            setContent(this.said, h("p", null, `Listening while this page is open. ${blockList.summary}`));
          }
        }
      } catch (error) {
        if (isLasting(error)) throw error;
        onInterrupted();
        await wait(RETRY_MS);
      }
    }
  }

  showError(text) {
    if (this.said.textContent !== text) setContent(this.said, h("p", { class: "warn", role: "alert" }, text));
  }
}
