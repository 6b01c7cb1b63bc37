// On a node that runs on its own, the notice of votes that await its member. A service lists them among its tasks.

import { h, link, update } from "../lib/dom.js";
import * as f from "../lib/format.js";

/** Show the notice in `place` if the answer of /v1/governance has such votes. @param {Element} place */
export function showVoteNotice(place, { member_id: member, votes }) {
  const { length } = votes.filter((vote) => vote.awaits.includes(member));
  update(
    place,
    length > 0 &&
      h(
        "p",
        { class: "banner" },
        `${f.plural(length, "vote")} ${length === 1 ? "awaits" : "await"} the approval of ${member}. `,
        link("governance", "Review"),
      ),
  );
}
