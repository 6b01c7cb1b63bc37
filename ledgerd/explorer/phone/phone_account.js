// The telephone number of this browser, stored with its key and number certificate, which a link of the carrier contains.

import { dropKeys, loadKeys, replaceKeys } from "./browser_storage.js";
import { readPhoneLink } from "./phone_link.js";

/** Return {number, pair, certificate} of a link that was pasted, maybe with text around it. Throws Error. */
export async function readPastedLink(text) {
  const find = (where) => /#\/phone\/take\/[\w-]+/.exec(where)?.[0];
  const fragment = find(text);
  if (!fragment) throw new Error("Invalid link. Paste the complete link that your carrier gave you.");
  // Mail programs break long lines.
  return readPhoneLink(fragment).catch(() => readPhoneLink(find(text.replace(/\s/g, ""))));
}

/** Return the name of the lock that the one page holds which receives and records the calls of a number. */
export const lockName = (chain, number) => `ledgerd-phone/${chain}/${number}`;

const storageName = (chain) => `phone/${chain}`;

/** Return the account {number, pair, certificate} of a chain (hex), undefined if there is none. */
export const loadAccount = (chain) => loadKeys(storageName(chain));

/** Store an account in the place of an earlier one. */
export const saveAccount = (chain, account) => replaceKeys(storageName(chain), account);

export const dropAccount = (chain) => dropKeys(storageName(chain));
