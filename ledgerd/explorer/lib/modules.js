// Loads a module of a view on demand.

const RETRY_DELAY_MS = 3_000;

/**
 * Return the module at a path below explorer/. A browser never repeats a failed import, so if the node is back
 * shortly after a failure, the page is reloaded. The caller retries until then.
 * @param {string} path
 */
export async function loadModule(path) {
  const url = new URL(`../${path}`, import.meta.url);
  try {
    return await import(url.href);
  } catch (error) {
    if (!(error instanceof TypeError)) throw error;
    const { hash } = location;
    setTimeout(async () => {
      const response = await fetch(url, { cache: "no-store" }).catch(() => null);
      if (response?.ok && location.hash === hash) location.reload();
    }, RETRY_DELAY_MS);
    throw new Error("The node is not responding.", { cause: error });
  }
}
