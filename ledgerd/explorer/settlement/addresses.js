// The names, addresses and bank details for statements, which this browser remembers. The member "" is the carrier itself.

import { readStored, store } from "../lib/api.js";

const STORAGE_KEY = "ledgerd-name-";

/** @param {string} member */
export const storedAddress = (member) => readStored("localStorage", STORAGE_KEY + member);

/** @param {string} member @param {string} text */
export const storeAddress = (member, text) => store("localStorage", STORAGE_KEY + member, text);
