// Stores data in this browser's IndexedDB: the signing key, the key of call commitments, the private part of each record,
// and the call history. Keys are stored so that no script, including this one, can read them.

/** Each database with its stores. The call history is apart, because pages of earlier releases open the first one only in
 * the version that they know. */
const DATABASES = { "ledgerd-call": ["keys", "calls"], "ledgerd-history": ["chains", "history", "receipts"] };

function open(name) {
  return new Promise((resolve, reject) => {
    const request = indexedDB.open(name, 1);
    request.onupgradeneeded = () => DATABASES[name].forEach((store) => request.result.createObjectStore(store));
    request.onsuccess = () => resolve(request.result);
    request.onerror = () => reject(request.error);
  });
}

/**
 * Run `work(...stores)` in a transaction on stores of one database. Return the result of the request that it returns, if
 * any, once all is on disk.
 */
export async function transact(names, mode, work) {
  const database = await open(Object.keys(DATABASES).find((name) => DATABASES[name].includes(names[0])));
  try {
    return await new Promise((resolve, reject) => {
      const transaction = database.transaction(names, mode, { durability: "strict" });
      const request = work(...names.map((name) => transaction.objectStore(name)));
      transaction.oncomplete = () => resolve(request?.result);
      transaction.onabort = () => reject(transaction.error);
    });
  } finally {
    database.close();
  }
}

const within = (store, mode, work) => transact([store], mode, work);

/** Return the keys {pair, recordKey} for a chain, undefined if there are none. */
export function loadKeys(chainId) {
  return within("keys", "readonly", (store) => store.get(chainId));
}

/** Store the keys for a chain. Existing keys are never replaced, even if two pages create keys at the same time. */
export async function saveKeys(chainId, keys) {
  await within("keys", "readwrite", (store) => store.add(keys, chainId)).catch(() => {});
  return loadKeys(chainId);
}

/** Store the keys for a chain in the place of earlier ones. */
export function replaceKeys(chainId, keys) {
  return within("keys", "readwrite", (store) => store.put(keys, chainId));
}

/** Delete the keys for a chain. */
export function dropKeys(chainId) {
  return within("keys", "readwrite", (store) => store.delete(chainId));
}

/** Store the data of a record: {chainId, memberId, record, private, raw, expiresMs}. */
export function saveCall(txId, call) {
  return within("calls", "readwrite", (store) => store.put(call, txId));
}

export function dropCall(txId) {
  return within("calls", "readwrite", (store) => store.delete(txId));
}

/** Return the stored calls of a chain: [[tx id, call]]. */
export async function loadCalls(chainId) {
  const keys = await within("calls", "readonly", (store) => store.getAllKeys());
  const calls = await within("calls", "readonly", (store) => store.getAll());
  return keys.map((key, i) => [key, calls[i]]).filter(([, call]) => call?.chainId === chainId);
}
