// On the Overview page, the notice of members that are in breach of a service level this month.

import { h, link, update } from "../lib/dom.js";

/** Show the notice in `place` if the answer of /v1/governance has breaches. @param {Element} place */
export function showBreachNotice(place, { breaches }) {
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
