// Creates elements from text only: data from the chain is never interpreted as markup.

const SVG = "http://www.w3.org/2000/svg";

/** Set attributes and listeners: `class`, `onclick: function`, any attribute; null and false are skipped. */
function setAttributes(node, attributes) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (value === null || value === undefined || value === false) continue;
    if (typeof value === "function") node.addEventListener(name.slice(2), value);
    else node.setAttribute(name, value === true ? "" : String(value));
  }
  return node;
}

/** Append children: nodes, text, numbers, or arrays of these; null is skipped. */
function appendChildren(node, children) {
  for (const child of children.flat(Infinity)) {
    if (child === null || child === undefined || child === false) continue;
    node.append(child instanceof Node ? child : document.createTextNode(String(child)));
  }
  return node;
}

/** Return an HTML element. */
export function h(tag, attributes, ...children) {
  return appendChildren(setAttributes(document.createElement(tag), attributes), children);
}

/** Return an SVG element. */
export function s(tag, attributes, ...children) {
  return appendChildren(setAttributes(document.createElementNS(SVG, tag), attributes), children);
}

/** Replace the contents of `node`. */
export function setContent(node, ...children) {
  node.replaceChildren(appendChildren(document.createDocumentFragment(), children));
  return node;
}

/**
 * Change the contents of `node` to `children` by updating only the differences, so that focus, selection, scroll
 * position and opened details stay. Only buttons may have listeners. One that has changed is replaced, and an equal one
 * keeps its earlier listener.
 */
export function update(node, ...children) {
  syncChildren(node, appendChildren(document.createDocumentFragment(), children));
  return node;
}

function syncChildren(node, fresh) {
  const now = [...node.childNodes];
  const next = [...fresh.childNodes];
  next.forEach((child, place) => {
    const old = now[place];
    if (!old) node.append(child);
    else if (old.isEqualNode(child)) return;
    else if (old.nodeName !== child.nodeName || old.nodeName === "BUTTON") old.replaceWith(child);
    else if (old.nodeType === Node.TEXT_NODE) old.data = child.data;
    else {
      syncAttributes(old, child);
      syncChildren(old, child);
    }
  });
  for (const old of now.slice(next.length)) old.remove();
}

function syncAttributes(old, child) {
  for (const { name } of [...old.attributes]) {
    // Details that the reader opened stay open.
    if (!child.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  }
  for (const { name, value } of child.attributes) {
    // Styles are set as properties, because the page's security policy forbids style attributes.
    if (name === "style") old.style.cssText = child.style.cssText;
    else if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
}

/**
 * Give the focus to the first of `places` that is on the page, if it was lost with a control that was disabled or removed.
 * A user who has moved on meanwhile keeps it.
 */
export function resumeFocus(...places) {
  const active = document.activeElement;
  if (active && active !== document.body && !active.matches(":disabled")) return;
  const place = places.find((each) => each?.isConnected && each !== document.body && !each.matches(":disabled"));
  if (!place) return;
  if (place.tabIndex < 0) place.tabIndex = -1;
  place.focus({ preventScroll: true });
  // Only the keyboard's user needs to see where the focus is.
  if (place.matches(":focus-visible")) place.scrollIntoView({ block: "nearest" });
}

/** Return a link to a view of this page. */
export function link(path, ...children) {
  return h("a", { href: `#/${path}` }, ...children);
}

/** Maximum number of columns on a phone. With more, each row becomes a block in which each cell has a label. */
const COLUMNS_BESIDE = 4;

/**
 * Return a table: `columns` are [title, class, sort], `rows` arrays of cells. `sort` makes the title a link that sorts by
 * the column: {href, order}, where the order is "ascending", "descending" or null.
 */
export function table(caption, columns, rows, { hidden = false } = {}) {
  const isWide = columns.length > COLUMNS_BESIDE;
  // Some browsers do not tell screen readers that this is a table if CSS changes its layout, unless it has these roles.
  const role = (name) => isWide && name;
  return h("div", { class: "scroll", role: "region", "aria-label": caption, tabindex: "0" },
    h("table", { class: isWide && "stacks", role: role("table") },
      h("caption", { class: hidden ? "unseen" : null }, caption),
      h("thead", { role: role("rowgroup") }, h("tr", { role: role("row") },
        columns.map(([title, kind, sort]) => h("th", { scope: "col", class: kind, role: role("columnheader"), "aria-sort": sort?.order },
          sort ? h("a", { href: sort.href }, title) : title)))),
      h("tbody", { role: role("rowgroup") }, rows.map((cells) => h("tr", { role: role("row") },
        cells.map((cell, place) => h("td", {
          class: columns[place][1], role: role("cell"), "data-column": isWide && columns[place][0],
        }, cell)))))));
}

/** Return a list of facts: [term, description] pairs; a null description leaves its pair out. */
export function factList(...pairs) {
  return h("dl", { class: "facts" }, pairs.filter(([, value]) => value !== null && value !== undefined)
    .map(([term, value]) => h("div", null, h("dt", null, term), h("dd", null, value))));
}

/**
 * Ask a question in a dialog; return whether the user chose `action`. The browser's own `confirm` would stop a call that is
 * under way. Opening another page cancels the question.
 */
export async function ask(question, action) {
  const cancel = h("button", { value: "", autofocus: true }, "Cancel");
  const dismiss = () => cancel.click();
  addEventListener("hashchange", dismiss);
  const isConfirmed = await showDialog(question, cancel, " ", h("button", { value: "yes", class: "primary" }, action));
  removeEventListener("hashchange", dismiss);
  return isConfirmed;
}

/** Show a message in a dialog, until the user closes it. */
export const notify = (message) => showDialog(message, h("button", { class: "primary" }, "Close"));

function showDialog(text, ...buttons) {
  return new Promise((resolve) => {
    const dialog = h("dialog", { "aria-labelledby": "question", onclose: () => {
      dialog.remove();
      resolve(dialog.returnValue === "yes");
    } }, h("form", { method: "dialog" }, h("p", { id: "question" }, text), h("p", { class: "answers" }, buttons)));
    document.body.append(dialog);
    dialog.showModal();
  });
}
