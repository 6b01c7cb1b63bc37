// Finds partners, statements, disputes, notes and corrections for the explorer's search field.

import { periodName, requestSettlement } from "./settlement_api.js";
import { statementPath } from "./parts.js";

/** Minimum length of a text that is compared with digests and ids. */
const DIGITS_MIN = 4;

/** Return what begins with `text`, as {kind, id, path, about}. */
export async function searchSettlement(text, signal) {
  const request = (path) => requestSettlement(path, { signal }).catch(() => ({}));
  const start = text.replace(/^0x/, "");
  const isDigest = start.length >= DIGITS_MIN && /^[0-9a-f]+$/.test(start);
  const [{ accounts = [] }, { disputes = [] }, { statements = [] }] = await Promise.all([
    request("/accounts"),
    request("/disputes"),
    isDigest ? request(`/statements?digest=${start}`) : { statements: [] },
  ]);
  const partners = accounts.map((account) => account.partner).filter((name) => name.startsWith(text));
  const hasId = (item) => isDigest && item.id.startsWith(start);
  const inAccounts = (list, kind) =>
    accounts
      .flatMap((account) => account[list])
      .filter(hasId)
      .map(({ id, partner }) => ({ kind, id, path: `settlement/${kind}/${id}`, about: `with ${partner}` }));
  return [
    ...partners.map((id) => ({
      kind: "partner",
      id,
      path: `settlement/statements?partner=${id}`,
      about: "settlement",
    })),
    ...statements.map(({ digest, partner, period }) => ({
      kind: "statement",
      id: digest,
      path: `${statementPath(partner, period)}?digest=${digest}`,
      about: `with ${partner}, ${periodName(period)}`,
    })),
    ...disputes
      .filter((dispute) => hasId(dispute) || partners.includes(dispute.partner))
      .map(({ id, partner, reason, stage }) => ({
        kind: "dispute",
        id,
        path: `settlement/dispute/${id}`,
        about: `with ${partner}, ${reason}, ${stage}`,
      })),
    ...inAccounts("notes", "note"),
    ...inAccounts("corrections", "correction"),
  ];
}
