// The Team page: who has access, and who changed or saw what.

import { fetchJson } from "../lib/api.js";
import { emptyCell, field, pageHeading } from "../lib/components.js";
import { ask, h, notify, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { ADMIN_ROLES, LEVELS } from "../lib/sign_in.js";
import { runForm, select, signingForm, textInput } from "../settlement/forms.js";
import { listing, section, tag } from "../settlement/parts.js";
import { errorText } from "../settlement/settlement_api.js";

/** @param {string[]} roles */
const isAdmin = (roles) => ADMIN_ROLES.every((role) => roles.includes(role));
/** @param {string[]} roles */
const levelOf = (roles) =>
  isAdmin(roles) ? "Administrator" : (LEVELS.find(([names]) => names === roles.join(" "))?.[1] ?? roles.join(", "));
/** @param {unknown} error */
const report = (error) => notify(errorText(error));

/** @param {string} ownName @param {() => Promise<void>} onChanged */
async function accessSections(ownName, onChanged) {
  const [list, created] = [h("div"), h("div", { role: "status" })];

  async function draw() {
    const rows = (await fetchJson("v1/tokens")).tokens.map((/** @type {any} */ { name, roles, ends_ms: endsMs }) => [
      name,
      levelOf(roles),
      endsMs ? [f.utcHour(endsMs), endsMs <= Date.now() ? [" ", tag("expired", "bad")] : null] : "never",
      name === ownName
        ? emptyCell()
        : h(
            "button",
            {
              type: "button",
              class: "plain",
              "aria-label": `Revoke ${name}`,
              onclick: () => revoke(name).catch(report),
            },
            "Revoke",
          ),
    ]);
    setContent(
      list,
      listing(
        "Tokens",
        [["Name", "long"], ["Permissions", "long"], ["Expires, UTC"], ["Action", "n"]],
        rows,
        "There are no tokens.",
      ),
    );
  }

  /** @param {string} name */
  async function revoke(name) {
    if (!(await ask(`Revoke ${name}? Any person or platform that uses this token loses access at once.`, "Revoke")))
      return;
    await fetchJson(`v1/tokens/${encodeURIComponent(name)}`, { method: "DELETE" });
    setContent(created);
    await Promise.all([draw(), onChanged()]);
  }

  /** @param {Record<string, string>} values @param {HTMLFormElement} form */
  const create = ({ name, roles, days }, form) =>
    runForm(form, async () => {
      const { token } = await fetchJson("v1/tokens", { body: { name, roles: roles.split(" "), days: Number(days) } });
      form.reset();
      setContent(
        created,
        h("p", { class: "banner" }, `Give this token to ${name}. It is shown only once: `, h("code", null, token)),
      );
      await Promise.all([draw(), onChanged()]);
    });

  await draw();
  return [
    section("Access", null, list),
    signingForm(
      "Give access",
      create,
      created,
      h(
        "div",
        { class: "fields-grid wide" },
        field("Name", textInput("name", { required: true, maxlength: 64 })),
        field("Permissions", select("roles", LEVELS)),
        field("Days of validity (optional)", textInput("days", { type: "number", min: 1, max: 3_660 })),
      ),
      h("p", { class: "filter-end" }, h("button", null, "Create token")),
    ),
  ];
}

/** @param {HTMLElement} page @param {{name: string, roles: string[]} | null} session */
export async function mountTeam(page, session) {
  const list = h("div");
  const search = h("input", {
    type: "search",
    "aria-label": "Search the activity",
    placeholder: "Search",
    onchange: () => drawActivity().catch(report),
  });

  /** @param {number} [untilMs] */
  async function drawActivity(untilMs) {
    const { activity, has_more: hasMore } = await fetchJson(
      `v1/activity?${new URLSearchParams({ search: search.value, ...(untilMs && { until_ms: `${untilMs}` }) })}`,
    );
    const rows = activity.map((/** @type {any} */ each) => [
      f.utcSecond(each.time_ms),
      each.actor,
      tag(each.subject),
      each.partner || emptyCell(),
      each.text,
    ]);
    setContent(
      list,
      listing(
        "Changes and views of numbers",
        [["Time, UTC"], ["Who"], ["Subject"], ["Partner"], ["What", "long"]],
        rows,
        "No activity was found.",
      ),
      hasMore
        ? h(
            "p",
            null,
            h(
              "button",
              { type: "button", onclick: () => drawActivity(activity.at(-1).time_ms).catch(report) },
              "Show earlier activity",
            ),
          )
        : null,
    );
  }

  await drawActivity();
  setContent(
    page,
    pageHeading("Team"),
    session && isAdmin(session.roles) ? await accessSections(session.name, drawActivity) : null,
    section("Activity", h("span", null, search), list),
  );
}
