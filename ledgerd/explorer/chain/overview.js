// The first page: the present state of the chain, and the totals of the calls on it.

import { energyElsewhere, hasEnergy } from "../calls/energy_figures.js";
import { callsUrl, fetchJson, queryString, serviceUrl } from "../lib/api.js";
import { barChart, fillGaps, lineChart, shareBar } from "../lib/charts.js";
import { muted, syncNotices, tile, userRecordsNote, utcTimeCell, voteStatus } from "../lib/components.js";
import { isoTime } from "../lib/dates.js";
import { h, link, setContent, table, update as change } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { keepFresh } from "../lib/refresh.js";
import { backfillNotice } from "./backfill_notice.js";
import { showBreachNotice } from "./breach_notice.js";
import { showVoteNotice } from "./vote_notice.js";

const MINUTE_MS = 60_000;
/**
 * By period: title, length, and the interval of the chart, in minutes. Calls count by their setup time, not by when
 * they were recorded.
 */
const PERIODS = {
  hour: ["Last hour", 60, "minute", 1],
  day: ["Last 24 hours", 24 * 60, "hour", 60],
  all: ["All", 0, "day", 24 * 60],
};
/** With more producers than this, all slots have the same colour. */
const COLOURS_MAX = 8;
const MOS_LEAST = 1;
const MOS_MOST = 5;

/** Show the overview in `main`, and the votes that await this node's member in `voteNotice`. */
export async function showOverview(main, { announce, voteNotice }, signal) {
  let period = "hour";
  let data = null;
  let askedMs = 0;
  let calls = null;
  const part = (id, title, note) => {
    const body = h("div", { class: "body" });
    const head = h("div", { class: "panel-head" }, h("h2", { id }, title), note ?? null);
    return [h("section", { class: "panel", "aria-labelledby": id }, head, body), body];
  };
  const backfill = h("div");
  const breaches = h("div");
  const now = h("section", { class: "now", "aria-label": "Now" });
  const [rate, rateBody] = part("rate", "Records per minute");
  const [turns, turnsBody] = part("turns", "Producers");
  const choice = h("div", { class: "choice", role: "group", "aria-label": "Period" },
    Object.entries(PERIODS).map(([name, [title]]) => h("button", {
      type: "button", "aria-pressed": String(name === period), "data-period": name, onclick: () => choose(name),
    }, title)));
  const [quality, qualityBody] = part("quality", "Voice quality", link("quality", "By route, codec and hour"));
  const callsLink = link("calls", "Show calls");
  const [sums, callsBody] = part("calls", "Calls", callsLink);
  const [energy, energyBody] = part("energy", "Energy and CO\u2082 by grid zone", link("energy", "By day, member and codec"));
  const [latest, latestBody] = part("latest", "Latest blocks", link("blocks", "All blocks"));
  const whole = [
    h("h1", { class: "unseen", tabindex: "-1" }, "Overview"),
    backfill, breaches, now,
    h("div", { class: "grid two" }, rate, turns),
    h("div", { class: "period" }, h("h2", { class: "eyebrow" }, "Call statistics"), choice),
    sums, quality, energy, latest,
  ];

  async function choose(name) {
    period = name;
    for (const button of choice.children) button.setAttribute("aria-pressed", String(button.dataset.period === name));
    await updateTotals();
    drawCalls();
  }

  /** Request the totals of calls. If that fails, the rest of the page is still shown. */
  async function updateTotals() {
    try {
      await requestTotals();
    } catch (error) {
      calls = { fault: error.message };
    }
  }

  async function requestTotals() {
    const mine = period;
    const [, minutes, by, step] = PERIODS[mine];
    const now = Date.now();
    // Periods begin at whole minutes, so that all users send the same request within a minute.
    const from = minutes ? now - (now % MINUTE_MS) - (minutes - 1) * MINUTE_MS : "";
    const [found, late] = await Promise.all([fetchJson(`v1/records/figures${queryString({ from, by: `zone,${by}` })}`, { signal }),
      fetchJson(`v1/records/figures${queryString({ from, counts: "no" })}`, { signal })]);
    if (mine !== period) return;
    calls = { ...found, period, from, by, trend: fillGaps(found.groups[by].rows, step * MINUTE_MS), void: late.total.records };
  }

  function drawCalls() {
    if (calls.fault) {
      change(callsBody, h("p", { class: "banner warn" }, `Call statistics are not available: ${calls.fault}`));
      for (const body of [qualityBody, energyBody]) change(body, h("p", { class: "empty-note" }, "Not available."));
      return;
    }
    callsLink.href = callsUrl({ from: calls.from && isoTime(calls.from) });
    // The notice of a backfill already says that the first blocks are missing.
    change(callsBody, callsView(data.node.backfill ? { ...calls, from_height: 1 } : calls, data.periods.all.records));
    change(qualityBody, qualityView(calls));
    change(energyBody, energyView(calls));
  }

  function draw() {
    change(backfill, backfillNotice(data.node.backfill));
    change(now, nowView(data));
    change(rateBody, rateView(data));
    change(turnsBody, turnsView(data));
    change(latestBody, blocksTable(data.blocks, "Latest blocks", true));
    drawCalls();
    tick();
  }

  function tick() {
    if (!data) return;
    const passed = Date.now() - askedMs;
    const ages = { head: data.now_ms - data.head.time_ms, final: data.final_age_ms };
    for (const node of now.querySelectorAll("[data-age]")) {
      node.textContent = f.age(Math.max(0, ages[node.dataset.age] + passed));
    }
  }

  async function update() {
    let governance;
    [data, governance] = await Promise.all([fetchJson("v1/explore", { signal }),
      fetchJson("v1/governance", { signal }).catch(() => null), updateTotals()]);
    signal.throwIfAborted();
    askedMs = Date.now();
    draw();
    if (governance) showBreachNotice(breaches, governance);
    if (governance && !serviceUrl()) showVoteNotice(voteNotice, governance);
    announce(`Block ${f.count(data.final.height)} is final.`);
  }

  await update();
  // The panels are added to the page only once they have content: filling them would move the page.
  setContent(main, whole);
  keepFresh(signal, update);
  const timer = setInterval(() => document.hidden || tick(), 1000);
  signal.addEventListener("abort", () => clearInterval(timer));
  return "Overview";
}

function nowView(data) {
  const { head, final, periods } = data;
  const known = final.height > 0;
  return h("div", { class: "tiles" },
    tile("Final block", known ? link(`block/${final.height}`, f.count(final.height)) : "0",
      known ? h("span", { "data-age": "final" }) : "no final block yet"),
    tile("Head", head.height ? link(`block/${head.height}`, f.count(head.height)) : "0",
      head.height ? [h("span", { "data-age": "head" }), ` · ${ahead(head.height - final.height)}`] : "genesis"),
    tile("Records per second", f.significant(data.records_last_minute / 60),
      `${f.count(data.records_last_minute)} in the last minute`),
    tile("Total records", f.abbreviated(periods.all.records),
      data.counted.from_height ? `since height ${f.count(data.counted.from_height)}` : "none yet"));
}

const ahead = (blocks) => blocks === 0 ? "all final" : blocks === 1 ? "1 not final" : `${f.count(blocks)} not final`;

function rateView(data) {
  const values = data.minutes.map((minute) => minute.records);
  const most = Math.max(...values);
  const total = values.reduce((sum, value) => sum + value, 0);
  const hours = data.hours.filter((hour) => hour.records + hour.void > 0).reverse();
  return [
    h("p", { class: "lead" }, h("strong", null, f.count(total)), " in the last hour",
      most ? h("span", { class: "soft" }, ` · peak ${f.count(most)} per minute`) : null),
    !most ? null : barChart({
      values, height: 110, kind: "rate", isGrowing: true, axes: ["Time, UTC", "Records"],
      label: `Records per minute in the last 60 minutes: ${f.count(total)} in total, peak ${f.count(most)}.`,
      titles: data.minutes.map((m, place) => `${f.utcMinute(m.start_ms)} UTC: ${f.plural(m.records, "record")}`
        + (place === data.minutes.length - 1 ? " so far" : "")),
      ticks: [f.utcMinute(data.minutes[0].start_ms), f.utcMinute(data.minutes[30].start_ms),
        f.utcMinute(data.minutes.at(-1).start_ms)],
    }),
    !hours.length ? null : h("details", null, h("summary", null, "By hour"), table("Records in the last 24 hours",
      [["Hour, UTC"], ["Records", "n"], ["Void", "n"]],
      hours.map((hour) => [f.utcMinute(hour.start_ms), f.count(hour.records), f.count(hour.void)]), { hidden: true })),
  ];
}

function turnsView(data) {
  const names = data.producers.map((producer) => producer.member_id);
  const colour = (name) => `p${names.length > COLOURS_MAX || !names.includes(name) ? 0 : names.indexOf(name)}`;
  const width = data.slots.length;
  const sealed = data.slots.filter((slot) => slot.height !== null).length;
  const strip = h("ol", { class: "slots", "aria-label": `${sealed} of the last ${width} slots have a block.` },
    data.slots.map((slot) => {
      const what = slot.height === null ? "no block" : `block ${f.count(slot.height)}`;
      const title = `Slot ${f.count(slot.slot)}, ${slot.member_id}: ${what}`;
      return h("li", { class: slot.height === null ? "empty" : colour(slot.member_id), title },
        h("span", { class: "unseen" }, title));
    }));
  return [
    table("Producers", [["Producer", "long"], ["Votes"], ["Sealed", "n"], ["Missed", "n"]],
      data.turns.producers.map((producer) => [
        [names.length > COLOURS_MAX || !producer.is_seated ? null : h("i", { class: `key ${colour(producer.member_id)}`, "aria-hidden": "true" }),
          link(`member/${producer.member_id}`, producer.member_id), producer.is_seated ? null : muted(" no longer a producer")],
        voteStatus(producer, data.final.height),
        f.count(producer.sealed),
        producer.missed ? h("span", { class: "warn" }, f.count(producer.missed)) : "0",
      ]), { hidden: true }),
    h("p", { class: "note" }, `Counted since ${f.utcShort(data.turns.since_ms)} UTC. Elections do not reset these counts.`),
    !width ? null : [h("h3", null, width === 1 ? "Last slot" : `Last ${width} slots`), strip],
    h("p", { class: "note" }, "Empty slots are normal: an idle chain produces very few blocks."),
  ];
}

function callsView(calls, chainRecords) {
  const { total, period } = calls;
  const stat = (title, value, note) => h("div", { class: "stat" }, h("dt", null, title),
    h("dd", null, value, h("span", { class: "note" }, note)));
  const energy = total.device_mj + total.network_mj + total.server_mj;
  return [
    h("dl", { class: "stats" },
      stat("Records", h("a", { href: callsUrl({ from: calls.from && isoTime(calls.from) }) }, f.count(total.records)),
        { hour: "calls started in the last hour", day: "calls started in the last 24 hours", all: "all calls" }[period]),
      stat(h("abbr", { title: "Answer-seizure ratio" }, "ASR"), f.percent(total.answered, total.records),
        `${f.count(total.answered)} answered of ${f.count(total.records)}`),
      stat(h("abbr", { title: "Average call duration" }, "ACD"),
        total.answered ? f.duration(total.talk_ms / total.answered) : "–", "average call duration"),
      stat("Total duration", f.duration(total.talk_ms), `${f.octets(total.octets)} of media`),
      stat("Void", calls.void ? h("a", { href: callsUrl({ from: calls.from && isoTime(calls.from), counts: "no" }) }, f.count(calls.void)) : "0",
        "duplicates, not counted"),
      hasEnergy(total) ? stat("CO\u2082e", f.mass(total.co2_ug), f.energy(energy)) : stat("CO\u2082e", "–", "not in these records")),
    period !== "all" && !total.records && chainRecords > 0 ? h("p", { class: "note" },
      "No call started in this period. Calls count by their start time, not by when they were recorded. ",
      h("a", { href: callsUrl({}) }, "Show all calls")) : null,
    userRecordsNote(total.user_records),
    syncNotices(calls),
  ];
}

function qualityView(calls) {
  const scales = calls.total.mos;
  if (!scales.length) return h("p", { class: "empty-note" }, "No MOS data for this period.");
  return h("div", { class: "grid methods" }, scales.map((scale) => methodView(scale, calls)));
}

function methodView(scale, { trend, by }) {
  const name = f.methodName(scale.method);
  const same = (mos) => mos.method === scale.method && mos.kind === scale.kind && mos.band === scale.band;
  const mean = f.milli(scale.sum_milli / scale.count);
  const kind = `${f.kindName(scale.kind)}, ${f.words(scale.band)}`;
  const points = trend.map((row) => row.mos.find(same)).map((mos) => (mos ? mos.sum_milli / mos.count / 1000 : null));
  const at = (row) => (by === "day" ? isoTime(row.start_ms) : f.utcMinute(row.start_ms));
  const bins = scale.bins.map((value, place) => [MOS_LEAST + place / 10, value]);
  const span = ([from]) => `${from.toFixed(1)} to ${(from + 0.1).toFixed(1)}`;
  return h("article", { class: "method", "aria-label": `${name}, ${kind}` },
    h("h3", null, h("code", null, name), muted(` ${kind}`)),
    h("p", { class: "lead" }, h("strong", null, mean), " mean",
      muted(` · ${f.percent(scale.poor, scale.count)} below 3.6 · ${f.count(scale.count)} rated`)),
    barChart({
      values: scale.bins, height: 80, kind: "mos", ticks: ["1", "2", "3", "4", "5"], axes: ["MOS", "Calls"],
      label: `MOS distribution: mean ${mean}, ${f.percent(scale.poor, scale.count)} below 3.6.`,
      titles: bins.map((bin) => `MOS ${span(bin)}: ${f.count(bin[1])}`),
    }),
    points.filter((value) => value !== null).length > 1 ? [
      lineChart({
        points, least: MOS_LEAST, most: MOS_MOST, height: 46, label: `Mean MOS by ${by}`, axes: ["Time, UTC", `Mean MOS by ${by}`],
        titles: points.map((value, place) => value === null ? "" : `${at(trend[place])} UTC: mean ${f.milli(1000 * value)}`),
        ticks: [at(trend[0]), at(trend.at(-1))],
      }),
    ] : null,
    h("details", null, h("summary", null, "Table"), table(`MOS by ${name}`, [["MOS"], ["Records", "n"], ["Share", "n"]],
      bins.filter((bin) => bin[1]).map((bin) => [span(bin), f.count(bin[1]), f.percent(bin[1], scale.count)]), { hidden: true })));
}

function energyView({ total, groups }) {
  const energyOf = (row) => row.device_mj + row.network_mj + row.server_mj;
  // Records that state no energy have no zone.
  const zones = groups.zone.rows.filter((row) => row.grid_zone !== null).sort((one, other) => energyOf(other) - energyOf(one));
  if (!zones.length) return h("p", { class: "empty-note" }, "No energy data for this period. ", total.records ? energyElsewhere() : null);
  const all = energyOf(total) || 1;
  return [
    h("p", { class: "lead" }, h("strong", null, f.energy(energyOf(total))), muted(
      ` · devices ${f.percent(total.device_mj, all, 0)} · network ${f.percent(total.network_mj, all, 0)} · `
      + `servers ${f.percent(total.server_mj, all, 0)} · ${f.mass(total.co2_ug)} CO\u2082e`)),
    table("Energy and CO\u2082 by grid zone",
      [["Zone"], ["Share of energy", "wide"], ["Records", "n"], ["Energy", "n"], ["CO\u2082e", "n"], ["CO\u2082e per record", "n"]],
      zones.map((zone) => [
        h("code", null, zone.grid_zone), shareBar(energyOf(zone) / all), f.count(zone.records), f.energy(energyOf(zone)),
        f.mass(zone.co2_ug), f.mass(zone.co2_ug / zone.records),
      ]), { hidden: true }),
  ];
}

/** Return blocks in a table, newest first. */
export function blocksTable(blocks, caption, isHidden = false) {
  if (!blocks.length) return h("p", { class: "empty-note" }, "No blocks yet.");
  return table(caption,
    [["Height"], ["Time, UTC"], ["Producer", "long"], ["Finality"], ["Records", "n"], ["Void", "n"], ["Transactions", "n"]],
    blocks.map((block) => [
      link(`block/${block.height}`, f.count(block.height)),
      utcTimeCell(block.time_ms),
      link(`member/${block.producer}`, block.producer),
      block.is_final ? h("span", { class: "tag good" }, "final") : h("span", { class: "tag", "data-unsettled": true }, "pending"),
      f.count(block.records), f.count(block.void), f.count(block.transactions),
    ]), { hidden: isHidden });
}
