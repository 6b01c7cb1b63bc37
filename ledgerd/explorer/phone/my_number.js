// "My number": creates a key, reads its certificate, shows calls as they arrive, and stores a receipt of each.
// Source: docs/connect/own-number.md.

import { fetchText } from "../lib/api.js";
import { loadKeys, replaceKeys, saveKeys } from "./browser_storage.js";
import { field } from "../lib/components.js";
import { factList, h, setContent } from "../lib/dom.js";
import { readGenesis } from "../protocol/genesis.js";
import { OwnNumber, readCertificate } from "./own_number.js";
import { generateKey, publicKeyOf } from "../protocol/p256.js";
import { addStyle, whyNotSecure } from "../chain/proof.js";
import { toHex } from "../protocol/wire.js";

const CALLS_MAX = 50;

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
    this.calls = new Map();
    this.list = h("ul", { class: "kept", "data-calls": true });
    this.said = h("div", { role: "status", "data-said": true });
  }

  async show() {
    this.keys = await loadKeys(this.place) ?? await saveKeys(this.place, { pair: await generateKey() });
    const typed = await loadKeys(`${this.place}/typed`) ?? {};
    this.publicKey = toHex(await publicKeyOf(this.keys.pair));
    const number = h("input", {
      name: "number", type: "tel", required: true, value: typed.number ?? "", placeholder: "+442071838750",
    });
    const onsubmit = (event) => {
      event.preventDefault();
      this.listen(Object.fromEntries(new FormData(event.target)));
    };
    this.button = h("button", { type: "submit", class: "primary" }, "Listen for calls");
    setContent(this.container,
      h("p", null, "Get notified of calls to your number before your phone rings, decline unwanted calls, and keep a " +
        "tamper-proof receipt for each call."),
      factList(["Public key", h("code", { "data-public-key": true }, this.publicKey)]),
      h("form", { onsubmit },
        h("div", { class: "call-form" }, field("My number", number),
          field("My SIP address", h("input", {
            name: "address", required: true, maxlength: 200, value: typed.address ?? "",
            placeholder: "sip:anna@192.0.2.7",
          })),
          field("Block numbers starting with", h("input", { name: "refuse", placeholder: "+4470, withheld" }))),
        h("p", null, "Send your number and the public key above to your carrier, and paste the number certificate that you receive."),
        h("div", { class: "call-form" }, field("Number certificate",
          h("textarea", { name: "certificate", rows: 4, required: true }, typed.certificate ?? typed.card ?? ""))),
        this.button),
      this.said, h("h2", { class: "below" }, "Calls"), this.list);
  }

  async listen({ number, address, refuse, certificate }) {
    this.button.disabled = true;
    // Stop listening when the user opens another view, because the calls are only shown in this one.
    const stop = new AbortController();
    const watch = setInterval(() => this.container.isConnected || stop.abort(), 1_000);
    try {
      const isRefused = parseRefusalRule(refuse);
      const given = { number, address, certificate: readCertificate(certificate) };
      this.own = new OwnNumber({ chainId: this.chainId, pair: this.keys.pair, ...given });
      // For the next visit.
      await replaceKeys(`${this.place}/typed`, { number, address, certificate });
      for await (const event of this.own.calls({ screens: Boolean(refuse.trim()), signal: stop.signal })) {
        // The next call does not wait until this one is dealt with.
        this.handle(event, isRefused).catch((error) => this.showError(error.message));
      }
    } catch (error) {
      this.showError(error.message);
    } finally {
      clearInterval(watch);
      this.button.disabled = false;
    }
  }

  showError(text) {
    setContent(this.said, h("p", { class: "warn", role: "alert" }, text));
  }

  async handle(event, isRefused) {
    if (event.event === "listening") {
      setContent(this.said, h("p", null, "Listening. Calls are shown while this page is open."));
      return;
    }
    if (event.event === "call") this.add(event);
    const call = this.calls.get(event.id);
    if (!call) return;
    if (event.event === "call" && isRefused) await this.answer(call, isRefused(event.caller));
    if (event.event === "arrived") {
      setContent(call.state, event.refused ? "declined" : "ringing", " \u00b7 ", h("span", { class: "tag" }, event.verdict));
      if (event.refused) setContent(call.buttons);
    }
    if (event.event === "ended") {
      setContent(call.buttons);
      await this.prove(call, event);
    }
  }

  add(event) {
    const call = { event, state: h("span", { "data-state": true }, "incoming"), buttons: h("span") };
    setContent(call.buttons, h("button", { type: "button", onclick: () => this.answer(call, true) }, "Decline"));
    call.row = h("li", { "data-call": event.id }, h("strong", null, event.caller || "withheld"),
      ` \u00b7 announced by ${event.carrier} \u00b7 `, call.state, " ", call.buttons);
    this.calls.set(event.id, call);
    this.list.prepend(call.row);
    if (this.calls.size > CALLS_MAX) {
      const [oldest, { row }] = this.calls.entries().next().value;
      this.calls.delete(oldest);
      row.remove();
    }
  }

  async answer(call, isRefused) {
    setContent(call.buttons);
    const isInTime = await this.own.answer(call.event.id, isRefused);
    if (isRefused) setContent(call.state, isInTime ? "declined by you" : "declined too late");
  }

  async prove(call, ended) {
    setContent(call.state, "ended, creating the receipt");
    const receipt = await this.own.prove(call.event, ended);
    const href = URL.createObjectURL(new Blob([receipt], { type: "application/json" }));
    setContent(call.state, "ended \u00b7 ", h("a", { href, download: `receipt-${call.event.id}.json` }, "receipt"));
  }
}

/** Return a function that refuses callers whose number begins with a prefix in `text`; null if there are none. */
export function parseRefusalRule(text) {
  const parts = text.split(",").map((part) => part.trim()).filter(Boolean);
  if (!parts.length) return null;
  const beginnings = parts.filter((part) => part !== "withheld").map((part) => part.replace(/[^\d]/g, ""));
  // In international form no number begins with 0.
  if (beginnings.some((one) => !one || one.startsWith("0"))) throw new Error("Enter number prefixes such as +4470, or the word withheld.");
  return (caller) => (caller ? beginnings.some((one) => caller.slice(1).startsWith(one)) : parts.includes("withheld"));
}
