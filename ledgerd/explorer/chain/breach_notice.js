// On the Overview page, the notice of members that are in breach of a service level this month.

import { fetchJson } from "../lib/api.js";
import { h, link, update } from "../lib/dom.js";

/** Show the notice in `place` if there are breaches. @param {Element} place @param {AbortSignal} [signal] */
export async function showBreachNotice(place, signal) {
  const { breaches } = await fetchJson("v1/governance", { signal });
  update(
    place,
    breaches.length > 0 &&
      h(
        "div",
        { class: "banner" },
        h(
          "ul",
          null,
          breaches.map(({ text }) => h("li", null, `${text}.`)),
        ),
        h("p", null, link("governance?view=levels", "Show service levels")),
      ),
  );
}
