// Has the node record the calls of this browser, each signed by one or both ends. A call is saved here before that, so that
// it is recorded at the next visit if the page is closed, or the node cannot be reached.

import { ApiError } from "../lib/api.js";
import { signJointCall } from "../protocol/joint_call.js";
import { LastingError } from "./own_number.js";
import { SigningExchange } from "./signing_exchange.js";

const WAITING_MAX = 50;
/** A receipt that cannot be had for so long is given up. */
const LIFETIME_MS = 30 * 86_400_000;

export const RETRY_MS = 5_000;
/** How long the node may take to hear that a call is over. */
const END_REPORT_MS = 3_600_000;

/** Return whether the node may accept the same record later: it is down or busy, or has not heard yet that the call is over. */
export function isTemporary(error, endMs) {
  if (!(error instanceof ApiError)) return !(error instanceof LastingError);
  const { status, document } = error;
  return status >= 500 || status === 429 || (status !== 404 && document.field === "id" && Date.now() - endMs < END_REPORT_MS);
}

export class CallRecorder {
  /**
   * chain: hex. own: the OwnNumber that signs.
   * keep(entry, receipt): puts a call into the user's list, first without a receipt (null).
   * onProgress(id, {state, problem}): says how far the record of a call has come. signal: ends all retries.
   */
  constructor({ chainId, chain, own, keep, onProgress, signal }) {
    Object.assign(this, { chainId, own, keep, onProgress, signal, key: `ledgerd-phone/${chain}/${own.digits}` });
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
   * Save a call: {id, ticket, leg, seen, stats}, {call, signatures} once it is signed, and `made` of `proveCall`. This is
   * synchronous, because a page that is being closed has no time for anything else.
   */
  save(entry) {
    // The last report has all sums.
    this.store([...this.load().filter((one) => one.id !== entry.id), { ...entry, stats: entry.stats.slice(-1) }]);
  }

  remove({ id }) {
    this.store(this.load().filter((one) => one.id !== id));
  }

  /** Have a saved call recorded, and keep its receipt. This is retried while the node is down. */
  async submit(entry) {
    const { id } = entry;
    let { made } = entry;
    const onMade = (latest) => {
      made = latest;
      this.save({ ...entry, made });
    };
    this.submitted.add(id);
    try {
      // A list that is full keeps no call from being recorded; that it is full is said at the end.
      await this.keep(entry, null).catch(() => {});
      await this.keep(entry, await this.own.proveCall({ ...entry, onMade, onState: (state) => this.onProgress(id, { state, problem: "" }) }));
    } catch (error) {
      if (isTemporary(error, entry.seen.end_ms)) {
        this.onProgress(id, { problem: `The call has not been recorded yet: ${error.message.replace(/\.?$/, ".")} Retrying automatically.` });
        setTimeout(() => this.signal.aborted || this.submit({ ...entry, made }), RETRY_MS);
        return;
      }
      this.onProgress(id, { problem: `Your carrier did not record this call: ${error.message}` });
    }
    this.submitted.delete(id);
    this.remove(entry);
  }

  /** Have the calls recorded that earlier visits left. Of a call that the page was closed in, only this end signs. */
  async submitWaiting() {
    for (const entry of this.load().filter(({ id }) => !this.submitted.has(id))) {
      if (Date.now() - entry.seen.end_ms > LIFETIME_MS) this.remove(entry);
      else await this.submit(entry.call ? entry : { ...entry, ...await this.signAlone(entry) });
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
