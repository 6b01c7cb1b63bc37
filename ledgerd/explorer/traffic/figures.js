// The totals of the selected calls, their groups, and their energy.

import { fetchFile, fetchJson, queryString } from "../lib/api.js";
import { choiceLinks, downloadButton, emptyCell, muted, tile } from "../lib/components.js";
import { h, link } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { listing, minutes, section } from "../settlement/parts.js";
import { methodTable } from "./energy_methods.js";
import {
  amount,
  BAD_MOS,
  changed,
  delay,
  DIMENSIONS,
  energy,
  hasPrices,
  mass,
  NONE,
  omissionBanner,
  percent,
  scaleName,
  second,
  selectionOf,
} from "./parts.js";
import { seriesCharts } from "./series.js";

const GROUPINGS = { ...DIMENSIONS, day: "Day" };

/** Return the grouping that says most about calls with these filters; undefined if only single calls are left. */
const nextGrouping = (query) =>
  ["destination", "supplier", "customer"].find((name) => !query[name] && !query[`${name}_trunk`]);

export async function figuresView(query, signal) {
  const by = Object.hasOwn(GROUPINGS, query.by) ? query.by : (nextGrouping(query) ?? "day");
  const sort = query.sort || (by === "day" ? "name" : "-attempts");
  const request = { ...selectionOf(query), by, sort, currency: query.currency };
  const report = await fetchJson(`v1/traffic${queryString(request)}`, { signal });
  const banner = omissionBanner(report.left_out.filter(({ kind }) => kind !== "energy"));
  if (!report.total.attempts)
    return [banner, h("p", { class: "panel empty-note" }, "No calls match these days and filters.")];
  const download = (label, format) =>
    downloadButton(label, `traffic-${query.from}-${query.until}.${format}`, () =>
      fetchFile(`v1/traffic/export${queryString({ ...request, format })}`),
    );
  return [
    banner,
    totals(report, query),
    seriesCharts(report),
    section(
      `By ${GROUPINGS[by].toLowerCase()}`,
      h("p", { class: "downloads" }, "Download ", download("CSV", "csv"), " ", download("Excel", "xlsx")),
      choiceLinks(
        "Group by",
        Object.entries(GROUPINGS).map(([name, title]) => [title, changed(query, { by: name, sort: "" }), name === by]),
      ),
      groupTable(report, { ...query, by, sort }),
      h(
        "p",
        { class: "note" },
        report.group_count > report.groups.length
          ? `Showing ${report.groups.length} of ${f.count(report.group_count)} rows; the downloads have all. `
          : "",
        `Amounts are in ${report.currency}, from your own records, before disputes and notes. `,
        report.counts_failovers ? "Attempts include those that failed before another route was tried. " : "",
        "ASR is the share of answered attempts; NER adds those that were busy, unanswered or declined. ACD is the average duration, PDD the post-dial delay. A MOS below 3.6 is bad. ",
        report.mos_side
          ? `The MOS is that of the ${report.mos_side}'s own side of your relay. “Whole call” marks calls whose records do not show the side.`
          : "The MOS is that of the whole call, in its worse direction.",
      ),
    ),
    energySection(report),
  ];
}

/** Return the share of bad calls on a scale, as a link to those calls, the worst first. */
function badShare({ scale, bad_percent: share, bad_calls: calls }, query, side) {
  const text = `${percent(share)} bad`;
  const list = { view: "calls", mos_below: BAD_MOS, mos_scale: scale, mos_side: side, order: "worst" };
  return calls ? h("a", { href: changed(query, list), title: `List ${f.plural(calls, "bad call")}` }, text) : text;
}

function totals({ total, currency, energy: methods, mos_side: side }, query) {
  const withoutEnergy = total.answered - methods.reduce((sum, each) => sum + each.answered, 0);
  const energyGap = withoutEnergy
    ? `; excludes ${f.count(withoutEnergy)} of ${f.count(total.answered)} answered calls`
    : "";
  const partly = total.lacks_exchange_rate ? "incomplete: exchange rates are missing" : null;
  const perMinute = (price) => partly ?? (price === null ? "no priced calls" : `${price} per minute`);
  const [main, ...otherScales] = total.mos;
  return h(
    "section",
    { class: "tiles", "aria-label": "Totals" },
    hasPrices(total)
      ? [
          tile("Revenue", tileAmount(total.revenue, currency), perMinute(total.revenue_per_minute)),
          tile("Cost", tileAmount(total.cost, currency), perMinute(total.cost_per_minute)),
          tile(
            "Margin",
            tileAmount(total.margin, currency),
            total.calls_without_margin
              ? `excludes ${f.count(total.calls_without_margin)} of ${f.plural(total.answered, "answered call")}`
              : `${percent(total.margin_percent)} of revenue`,
          ),
        ]
      : null,
    tile(
      "Attempts",
      f.count(total.attempts),
      `ASR ${percent(total.asr_percent)}, NER ${percent(total.ner_percent)}, ${minutes(total.seconds)} minutes`,
    ),
    !main
      ? null
      : tile(side ? `MOS, ${side}s' side` : "MOS", main.mean.toFixed(2), [
          [`${scaleName(main.scale)}: `, badShare(main, query, side), ". "],
          otherScales.map((each) => [
            `${scaleName(each.scale)}: ${each.mean.toFixed(2)}, `,
            badShare(each, query, side),
            ". ",
          ]),
          side && total.whole_call_percent ? `${percent(total.whole_call_percent)} whole call, ` : "",
          `${percent(total.unmeasured_percent)} unmeasured`,
        ]),
    !total.energy_wh
      ? null
      : tile("Energy, estimated", energy(total.energy_wh), `${mass(total.co2e_g)} CO₂e${energyGap}`),
  );
}

function groupTable({ groups, total, mos_side: side }, query) {
  const column = (title, name, first = `-${name}`, kind = "n") => {
    const order = { [name]: "ascending", [`-${name}`]: "descending" }[query.sort] ?? null;
    return [
      title,
      kind,
      { order, href: changed(query, { sort: { ascending: `-${name}`, descending: name }[order] ?? first }) },
    ];
  };
  const columns = [
    column(GROUPINGS[query.by], "name", "name", "long"),
    column("Attempts", "attempts"),
    column("ASR", "asr"),
    column("NER", "ner"),
    column("ACD", "acd"),
    column("PDD", "post_dial"),
    column("MOS", "mos", "mos"),
    column("Revenue", "revenue"),
    column("Cost", "cost"),
    column("Cost/min", "cost_per_minute", "cost_per_minute"),
    column("Margin", "margin", "margin"),
    column("Energy", "energy"),
  ];
  return listing(
    "Figures by group",
    columns,
    groups.map((group) => groupRow(group, query, total.mos.length > 1, side)),
    "",
  );
}

function groupRow(group, query, namesScales, side) {
  const value = group.key[query.by];
  const narrowed = {
    ...query,
    by: "",
    sort: "",
    ...(query.by === "day" ? { from: value, until: value } : { [query.by]: value || NONE }),
  };
  const name =
    (["customer", "supplier"].includes(query.by) ? displayName(value) : value) ||
    muted(query.by.endsWith("product") ? "default" : "none");
  const excluded = group.lacks_exchange_rate
    ? "no exchange rate"
    : group.calls_without_margin && `excludes ${f.plural(group.calls_without_margin, "call")}`;
  return [
    h("a", { href: changed(narrowed, { view: nextGrouping(narrowed) ? "" : "calls" }) }, name),
    [
      h("a", { href: changed(narrowed, { view: "calls" }), title: "List these calls" }, f.count(group.attempts)),
      second(`${minutes(group.seconds)} min`),
    ],
    percent(group.asr_percent),
    percent(group.ner_percent),
    group.acd_seconds === null ? emptyCell() : `${Math.round(group.acd_seconds)}\u00a0s`,
    delay(group.post_dial_ms),
    [
      group.mos.length
        ? group.mos.map((each) => [
            each.mean.toFixed(2),
            namesScales ? second(scaleName(each.scale)) : null,
            second(badShare(each, narrowed, side)),
          ])
        : emptyCell(),
      side && group.whole_call_percent ? second(`${percent(group.whole_call_percent)} whole call`) : null,
      group.unmeasured_percent && group.mos.length ? second(`${percent(group.unmeasured_percent)} unmeasured`) : null,
    ],
    amount(group.revenue),
    amount(group.cost),
    group.cost_per_minute ?? emptyCell(),
    [
      amount(group.margin),
      excluded
        ? h("span", { class: "second warn" }, excluded)
        : group.margin_percent !== null && second(percent(group.margin_percent)),
    ],
    group.energy_wh ? [energy(group.energy_wh), second(`${mass(group.co2e_g)} CO₂e`)] : emptyCell(),
  ];
}

function energySection({ energy: methods, left_out: omissions }) {
  return section(
    "Energy by method",
    link("energy", "Monthly report and assumptions"),
    methodTable(methods),
    methods.length
      ? h(
          "p",
          { class: "note" },
          "All energy and CO₂e on this page are estimates; a transit call counts once. ",
          omissions.find(({ kind }) => kind === "energy")?.text,
        )
      : null,
  );
}

/** In a narrow tile, the currency moves to the next line instead of being split. */
function tileAmount(text, currency) {
  const element = amount(text, currency);
  element.textContent = element.textContent.replace("\u00a0", " ");
  return element;
}
