// Shows how calls with partners sounded, day by day: by partner, trunk and destination.

import { serviceUrl, viewUrl } from "../lib/api.js";
import { lineChart } from "../lib/charts.js";
import { h, table } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { BAD_MOS } from "../traffic/parts.js";

const GROUPS = [["partner", "Partner"], ["trunk", "Your trunk"], ["destination", "Destination"]];

/** Return the panel, null if no call of the period has a MOS. MOS of different scales are in rows of their own. */
export function qualityPanel(quality, { partner }) {
  const scales = new Set(quality.map((one) => one.scale));
  const hasFaults = quality.some((one) => one.one_way || one.dead_air);
  const faults = (one) => (hasFaults ? [toCalls(one, one.one_way, f.count(one.one_way), BAD_MOS), toCalls(one, one.dead_air, f.count(one.dead_air), "")] : []);
  const shown = GROUPS.map(([by, title]) => [title, quality.filter((one) => one.by === by)]).filter(([, rows]) => rows.length);
  return shown.length ? h("section", { class: "panel owed", "aria-label": "Voice quality" }, h("h2", null, "Voice quality"),
    shown.map(([title, rows]) => table(`Voice quality by ${title.toLowerCase()}`,
      [[title, "long"], ["Rated", "n"], ["Mean MOS", "n"], ["Below 3.6", "n"], ["Whole call", "n"],
        ...(hasFaults ? [["One-way audio", "n"], ["Dead air", "n"]] : []), ["Daily trend", "wide"]],
      rows.map((one) => [nameOf(one, partner, scales.size > 1), f.count(one.calls), f.milli(one.mos_milli),
        toCalls(one, one.poor, f.percent(one.poor, one.calls), BAD_MOS), f.percent(one.whole_call, one.calls), ...faults(one), trend(one)]), { hidden: true })),
    h("p", { class: "note" }, "Based on your own records. The MOS is that of the partner's own side, except for the share under “Whole call”. MOS values are comparable only if they have the same estimation method, MOS type and audio band.")) : null;
}

/** Return a partner's figure as a link to its calls on the Traffic page, which only a carrier's service has. */
function toCalls({ by, partner, scale, days }, count, text, below) {
  if (!count || by !== "partner" || !serviceUrl()) return text;
  const list = { view: "calls", from: days[0].day, until: days.at(-1).day, mos_partner: partner, mos_scale: scale, mos_below: below, order: "worst" };
  return h("a", { href: serviceUrl() + viewUrl("traffic", list), title: `List the ${below ? "bad" : "rated"} calls of these days in UTC with their causes, the worst first` }, text);
}

function nameOf({ by, partner, name, scale }, chosen, hasScales) {
  const [method, kind, band] = scale.split(",");
  const more = [by === "partner" || chosen ? "" : partner, hasScales ? `${f.kindName(kind)} by ${f.methodName(method)}, ${f.words(band)}` : ""].filter(Boolean);
  return [name, more.length ? h("span", { class: "soft" }, ` ${more.join(", ")}`) : null];
}

function trend({ name, days }) {
  const points = days.map((day) => day.mos_milli / 1000);
  return days.length < 2 ? f.dayName(days[0].day) : lineChart({
    points, least: 1, most: 5, height: 30, label: `Mean MOS of ${name}, ${days[0].day} to ${days.at(-1).day}`,
    ticks: [days[0], days.at(-1)].map((day) => f.dayName(day.day)),
    titles: days.map((day) => `${f.dayName(day.day)}: mean ${f.milli(day.mos_milli)} of ${f.count(day.calls)}`),
  });
}
