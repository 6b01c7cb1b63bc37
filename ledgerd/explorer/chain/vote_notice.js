// On a node that runs on its own, the notice of votes that await its member. A service lists them among its tasks.

import { fetchJson } from "../lib/api.js";
import { h, link, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";

/** Show the notice in `place` if there are such votes. @param {Element} place @param {AbortSignal} signal */
export async function showVoteNotice(place, signal) {
  const { member_id: member, votes } = await fetchJson("v1/governance", { signal });
  const { length } = votes.filter((vote) => vote.awaits.includes(member));
  setContent(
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
