// The boxes into which files are dropped.

import { h, setContent } from "./explorer/lib/dom.js";

const HINTS = {
  invoice: "The supplier's invoice, as PDF, XML, Excel or CSV",
  ours: "The call export from your switch or PBX",
  price: "The supplier's rate deck. Add any amendments after it",
  theirs: "Optional if you add an invoice. Shows which calls differ",
};

/** @param {number} bytes @returns {string} */
export function formatSize(bytes) {
  const [unit, size] = bytes >= 2 ** 30 ? ["GB", 2 ** 30] : bytes >= 2 ** 20 ? ["MB", 2 ** 20] : ["kB", 2 ** 10];
  return `${Math.ceil((bytes / size) * 10) / 10} ${unit}`;
}

/**
 * Return the box for the files of one role.
 * @param {string} role @param {string} title
 * @param {(files: File[]) => boolean} accept Called with the box's new list; returns whether the list is allowed.
 * @returns {HTMLElement}
 */
export function fileBox(role, title, accept) {
  let files = [];
  const list = h("ul");
  const change = (next) => {
    if (box.closest("fieldset").disabled || !accept(next)) return;
    files = next;
    box.classList.toggle("filled", files.length > 0);
    setContent(
      list,
      files.map((file) =>
        h(
          "li",
          null,
          h("span", null, file.name),
          h("span", { class: "soft" }, formatSize(file.size)),
          h(
            "button",
            {
              type: "button",
              class: "plain",
              "aria-label": `Remove ${file.name}`,
              onclick: () => change(files.filter((other) => other !== file)),
            },
            "×",
          ),
        ),
      ),
    );
  };
  // A file of the same name replaces the earlier one: both together would count every call twice.
  const add = (added) => change([...files.filter(({ name }) => !added.some((file) => file.name === name)), ...added]);
  const input = h("input", {
    type: "file",
    multiple: true,
    hidden: true,
    id: `file-${role}`,
    onchange: () => {
      add([...input.files]);
      input.value = "";
    },
  });
  const box = h(
    "div",
    {
      class: "box",
      role: "group",
      "aria-label": title,
      ondragover: () => box.classList.add("over"),
      ondragleave: () => box.classList.remove("over"),
      ondrop: (event) => {
        box.classList.remove("over");
        if (event.dataTransfer.files.length) add([...event.dataTransfer.files]);
      },
    },
    h("h2", null, title),
    h("p", { class: "note" }, HINTS[role]),
    list,
    input,
    h(
      "p",
      null,
      "Drop files here or ",
      h("button", { type: "button", class: "plain", onclick: () => input.click() }, "browse"),
    ),
  );
  return box;
}
