// The page for customers: the views that need no other data of the node.

import { pageHeading } from "./lib/components.js";
import { h, setContent } from "./lib/dom.js";
import { rereadChosenFiles } from "./lib/file_inputs.js";
import { loadModule } from "./lib/modules.js";
import { mountNumber } from "./phone/my_number.js";
import { mountProof } from "./chain/proof.js";

const VIEWS = {
  "#/phone": ["Phone", async (box) => (await loadModule("phone/phone.js")).mountPhone(box)],
  "#/number": ["My number", mountNumber],
  "#/verify": ["Verify a receipt", (box) => mountProof(box, {})],
};

const RETRY_MS = 3_000;
let retryTimer = 0;

async function show() {
  clearTimeout(retryTimer);
  // A carrier's link for a telephone number has more behind the name of the view.
  const address = location.hash.startsWith("#/phone/") ? "#/phone" : location.hash;
  const hash = address in VIEWS ? address : "#/number";
  const [name, mount] = VIEWS[hash];
  document.title = name;
  for (const link of document.querySelectorAll("nav a")) {
    if (link.hash === hash) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  const box = h("div", { class: "panel" });
  setContent(document.getElementById("main"), pageHeading(name), box);
  try {
    await mount(box);
  } catch (error) {
    setContent(box, h("p", { class: "banner warn", role: "alert" }, error.message, " Retrying automatically."));
    if (box.isConnected) retryTimer = setTimeout(show, RETRY_MS);
  }
}

rereadChosenFiles();
addEventListener("hashchange", show);
show();
