// Makes every file input of a page read its file again when the same path is chosen again.

/** @param {EventTarget | null} target @returns {target is HTMLInputElement} */
const hasFiles = (target) => target instanceof HTMLInputElement && Boolean(target.files?.length);

/** Tell the page that an input has other files now. @param {HTMLInputElement} input */
export function reportChange(input) {
  for (const name of ["input", "change"]) input.dispatchEvent(new Event(name, { bubbles: true }));
}

/** Browsers report no change for the same path, even if the file was edited, so the old result would stay. */
export function rereadChosenFiles() {
  const onclick = ({ target }) => {
    if (!hasFiles(target)) return;
    target.value = "";
    reportChange(target);
  };
  addEventListener("click", onclick, { capture: true });
  // This is what a browser reports if the same file arrives without a click, as by dropping it on the input.
  addEventListener("cancel", ({ target }) => hasFiles(target) && reportChange(target), { capture: true });
}
