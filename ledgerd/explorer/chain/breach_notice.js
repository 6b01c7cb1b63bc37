// On the Overview page, the notice of members that are in breach of a service level this month.

import { h, link, update } from "../lib/dom.js";

/** More would fill a phone's first screen. */
const LISTED_MAX = 2;
const NAMED_MAX = 3;

/** Show the notice in `place` if the answer of /v1/governance has breaches. @param {Element} place */
export function showBreachNotice(place, { breaches }) {
  const texts = breaches.length > LISTED_MAX ? [summary(breaches)] : breaches.map(({ text }) => text);
  update(
    place,
    breaches.length > 0 &&
      h(
        "div",
        { class: "banner" },
        h(
          "ul",
          null,
          texts.map((text) => h("li", null, `${text}.`)),
        ),
        h("p", null, link("governance?view=levels", "Show service levels")),
      ),
  );
}

function summary(breaches) {
  const members = [...new Set(breaches.map((breach) => breach.member_id))];
  const who = members.length > NAMED_MAX ? `${members.length} members` : members.join(", ");
  return `${breaches.length} breaches of service levels in ${breaches[0].month}, by ${who}`;
}
