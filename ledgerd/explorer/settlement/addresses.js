// The names, addresses and bank details for statements. A carrier's service stores them; for a node on its own, the browser does.

import { fetchJson, isServed, readStored, serviceUrl, store } from "../lib/api.js";

const STORAGE_KEY = "ledgerd-name-";

/** @param {string} member "" for the carrier itself */
export const storedAddress = (member) => readStored("localStorage", STORAGE_KEY + member);

/** @param {string} member @param {string} text */
export const storeAddress = (member, text) => store("localStorage", STORAGE_KEY + member, text);

/** Return the details of all companies. */
export const readContacts = async () =>
  isServed() ? fetchJson(`${serviceUrl()}v1/contacts`) : { own: {}, partners: {} };

/** Return the parameters for a statement's file. What the browser has stored stands in for details that the service lacks. */
export const namesFor = ({ own, partners }, partner) => ({
  ours: own.postal_address ? "" : storedAddress(""),
  theirs: partners[partner]?.postal_address ? "" : storedAddress(partner),
});
