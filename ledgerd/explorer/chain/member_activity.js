// On a member's page: its calls, answer ratio, MOS and energy by day, and the slots that it has missed.

import { energyElsewhere, energyMj, hasEnergy, perMinute } from "../calls/energy_figures.js";
import { energyChart, periodBars, periodLine, PERIODS } from "../calls/period_charts.js";
import { ALL_TIME, callsUrl, fetchJson, queryString, viewUrl } from "../lib/api.js";
import { choiceLinks, muted, panel, syncNotices, userRecordsNote } from "../lib/components.js";
import { h, table } from "../lib/dom.js";
import * as f from "../lib/format.js";

const DAYS_SHOWN = 30;
const DAY_MS = PERIODS.day.widthMs;

const mosText = (mos) => (mos === null ? "–" : f.milli(1000 * mos));
const scaleKey = (mos) => `${mos.method},${mos.kind},${mos.band}`;
const scaleName = (mos) => `${f.kindName(mos.kind)} (${f.methodName(mos.method)}), ${f.words(mos.band)}`;

/** Return in words how many of its recent slots a member has missed. @param {string} member @param {AbortSignal} signal */
export async function missedSlots(member, signal) {
  const { turns } = await fetchJson("v1/explore", { signal });
  // A member that has replaced its node key has an entry for each key.
  const own = turns.producers.filter((producer) => producer.member_id === member);
  const sum = (name) => own.reduce((total, producer) => total + producer[name], 0);
  const missed = sum("missed");
  const since = muted(` since ${f.utcShort(turns.since_ms)} UTC`);
  if (!own.length) return ["none: it has had no seat", since];
  return [
    h("span", { class: missed > 0 && "warn" }, `${f.count(missed)} of ${f.count(missed + sum("sealed"))}`),
    since,
  ];
}

/**
 * Return the panel of a member's latest days with calls. MOS of different scales cannot be compared, so it has one:
 * that in `query.scale`, or else the most used. @param {string} member @param {any} query @param {AbortSignal} signal
 */
export async function activityPanel(member, query, signal) {
  const title = "Calls by day";
  let found;
  try {
    found = await fetchJson(`v1/records/figures${queryString({ carrier: member, by: "day" })}`, { signal });
  } catch (error) {
    signal.throwIfAborted();
    // A node may run without its records table, and the rest of the page does not need it.
    const reason = /** @type {Error} */ (error).message;
    return panel(title, h("p", { class: "banner warn" }, `Call statistics are not available: ${reason}`));
  }
  const days = found.groups.day.rows;
  const userNote = userRecordsNote(found.total.user_records);
  if (!days.length) {
    const emptyNote = userNote ?? h("p", { class: "empty-note" }, "This member has no final records.");
    return panel(title, syncNotices(found), emptyNote);
  }
  const rows = days.filter((row) => row.start_ms > days.at(-1).start_ms - DAYS_SHOWN * DAY_MS);
  const shownScales = new Set(rows.flatMap((row) => row.mos.map(scaleKey)));
  const scales = found.total.mos
    .filter((mos) => shownScales.has(scaleKey(mos)))
    .sort((one, other) => other.count - one.count);
  const scale = scales.find((mos) => scaleKey(mos) === query.scale) ?? scales[0];
  const meanMos = (row) => {
    const mos = row.mos.find((each) => scaleKey(each) === scaleKey(scale));
    return mos ? mos.sum_milli / mos.count / 1000 : null;
  };
  const scaleLink = (mos) => [scaleName(mos), viewUrl(`member/${member}`, { scale: scaleKey(mos) }), mos === scale];
  const allDays = (path, text, more) =>
    h("a", { href: viewUrl(path, { from: ALL_TIME, carrier: member, ...more }) }, text);
  return panel(
    title,
    syncNotices(found),
    scales.length > 1 && choiceLinks("MOS scale", scales.map(scaleLink)),
    chartsView(rows, scale && meanMos),
    dayTable(member, rows, meanMos),
    userNote,
    !rows.some(hasEnergy) && h("p", { class: "note" }, energyElsewhere()),
    h(
      "p",
      { class: "note" },
      `Up to ${DAYS_SHOWN} days, ending with the member's latest call. `,
      scale && `The MOS is ${scaleName(scale)}. `,
      "Energy and CO₂e are estimates. All days: ",
      allDays("quality", "quality", { by: "day" }),
      ", ",
      allDays("energy", "energy"),
      ".",
    ),
  );
}

function chartsView(rows, meanMos) {
  const calls = { title: "Calls", value: (row) => row.records, format: f.count };
  const answered = {
    title: "Answer ratio in %",
    value: (row) => (100 * row.answered) / row.records,
    format: (value) => f.percent(value, 100),
  };
  return h(
    "div",
    { class: "grid two period-charts" },
    periodBars(rows, "day", calls),
    periodLine(rows, "day", answered, [0, 100]),
    meanMos && periodLine(rows, "day", { title: "Mean MOS", value: meanMos, format: mosText }, [1, 5]),
    rows.some(hasEnergy) && energyChart(rows, "day"),
  );
}

function dayTable(member, rows, meanMos) {
  const figures = ["Calls", "Answer ratio", "Mean MOS", "Energy", "CO₂e", "Energy per minute"];
  const cells = (row) => {
    const day = { from: f.utcDay(row.start_ms), until: f.utcDay(row.start_ms + DAY_MS) };
    const minuteMj = perMinute(row, energyMj(row));
    return [
      h("a", { href: callsUrl({ ...day, carrier: member }) }, day.from),
      f.count(row.records),
      f.percent(row.answered, row.records, 0),
      mosText(meanMos(row)),
      ...(hasEnergy(row) ? [f.energy(energyMj(row)), f.mass(row.co2_ug)] : ["–", "–"]),
      minuteMj === null ? "–" : f.energy(minuteMj),
    ];
  };
  const columns = [["Day, UTC", "long"], ...figures.map((heading) => [heading, "n"])];
  return table("Calls by day", columns, rows.toReversed().map(cells), { hidden: true });
}
