// Has the node record the calls of this browser, each signed by one or both ends. A call is saved here before that, so that
// it is recorded at the next visit if the page is closed, or the node cannot be reached.

import { ApiError } from "../lib/api.js";
import { signJointCall } from "../protocol/joint_call.js";
import { SigningExchange } from "./signing_exchange.js";

const WAITING_MAX = 50;
/** A receipt that cannot be had for so long is given up. */
const LIFETIME_MS = 30 * 86_400_000;

/** Return whether the node may accept the same record later: it is busy, or has not heard yet that the call is over. */
const isTemporary = ({ status, document }) => status >= 500 || status === 429 || (status !== 404 && document.field === "id");

export class CallRecorder {
  /**
   * chain: hex. own: the OwnNumber that signs.
   * keep(entry, receipt): puts a call into the user's list, first without a receipt (null).
   */
  constructor({ chainId, chain, own, keep }) {
    Object.assign(this, { chainId, own, keep, key: `ledgerd-phone/${chain}/${own.digits}` });
    /** Ids of the calls that are being recorded. */
    this.submitted = new Set();
  }

  load() {
    try {
      return JSON.parse(localStorage.getItem(this.key) ?? "[]");
    } catch {
      return [];
    }
  }

  store(entries) {
    try {
      // The key has the user's number, so it goes with the last call.
      if (entries.length) localStorage.setItem(this.key, JSON.stringify(entries.slice(-WAITING_MAX)));
      else localStorage.removeItem(this.key);
    } catch {
      // Without storage the record is made now or never.
    }
  }

  /**
   * Save a call: {id, leg, seen, stats}, {call, signatures} once it is signed, and `made` of `proveCall`. This is
   * synchronous, because a page that is being closed has no time for anything else.
   */
  save(entry) {
    // The last report has all sums.
    this.store([...this.load().filter((one) => one.id !== entry.id), { ...entry, stats: entry.stats.slice(-1) }]);
  }

  remove({ id }) {
    this.store(this.load().filter((one) => one.id !== id));
  }

  /** Have a saved call recorded; return its receipt. Throws Error, saying whether this page tries again. */
  async submit(entry, onState = () => {}) {
    this.submitted.add(entry.id);
    // A list that is full keeps no call from being recorded; that it is full is said at the end.
    await this.keep(entry, null).catch(() => {});
    let receipt;
    try {
      receipt = await this.own.proveCall({ ...entry, onState, onMade: (made) => this.save({ ...entry, made }) });
    } catch (error) {
      if (!(error instanceof ApiError) || isTemporary(error)) {
        throw new Error(`The call has not been recorded yet: ${error.message} Recording will be retried the next ` +
          "time you open this page.");
      }
      this.remove(entry);
      throw new Error(`Your carrier did not record this call: ${error.message}`);
    } finally {
      this.submitted.delete(entry.id);
    }
    await this.keep(entry, receipt);
    this.remove(entry);
    return receipt;
  }

  /** Have the calls recorded that earlier visits left. Of a call that the page was closed in, only this end signs. */
  async submitWaiting() {
    for (const entry of this.load().filter(({ id }) => !this.submitted.has(id))) {
      if (Date.now() - entry.seen.end_ms > LIFETIME_MS) this.remove(entry);
      else await this.submit(entry.call ? entry : { ...entry, ...await this.signAlone(entry) }).catch(() => {});
    }
  }

  signAlone({ leg, seen }) {
    const side = leg === "terminating" ? "callee" : "caller";
    const { pair, certificate } = this.own;
    return new SigningExchange({
      side,
      observe: async () => seen,
      sign: (call) => signJointCall(call, { side, pair, certificate, chainId: this.chainId }),
    }).result();
  }
}
