// The Energy page: the site's country, and the energy of some months by customer, estimated and metered.

import { fetchFile, fetchJson, queryString, viewUrl } from "../lib/api.js";
import { choiceLinks, downloadButton, emptyCell, field, muted, pageHeading, tile } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h, setContent } from "../lib/dom.js";
import { readOnlyNote, runForm, signingForm, textInput } from "../settlement/forms.js";
import { listing, minutes, section } from "../settlement/parts.js";
import { methodTable } from "./energy_methods.js";
import { energy, mass, omissionBanner, second } from "./parts.js";

const PARTS = {
  own_servers_metered: "Own servers, metered",
  own_servers: "Own servers, estimated",
  networks_and_devices: "Networks and devices, estimated",
  undivided: "Undivided, estimated",
};
const REGIONS = new Intl.DisplayNames("en", { type: "region" });

export async function mountEnergy(page, { month, mayEdit }, notice = "") {
  const report = await fetchJson(`v1/energy${queryString({ month })}`);
  const save = (path, text) => (body, form) =>
    runForm(form, async () => {
      await fetchJson(path, { body });
      await mountEnergy(page, { month, mayEdit }, text);
    });
  const site = mayEdit
    ? countryForm(
        report.site,
        save("v1/energy/country", "The country was saved. New calls are recorded with energy and CO₂e."),
      )
    : [section("Assumptions for new calls", null, assumptions(report.site)), readOnlyNote()];
  const meter =
    mayEdit && report.site.country && isOneMonth(report)
      ? meterForm(report, save("v1/energy/metered", "The meter reading was updated."))
      : null;
  page.classList.add("traffic");
  setContent(
    page,
    pageHeading("Energy"),
    notice ? h("p", { class: "banner", role: "status" }, notice) : null,
    report.site.country ? [figures(report), meter, site] : [site, report.total.answered ? figures(report) : null],
  );
}

const isOneMonth = ({ month, months }) => month === months[0].month;

function countryName(zone) {
  const [country, state] = zone.split("-");
  return state ? `${REGIONS.of(country)}, ${state}` : REGIONS.of(country);
}

const assumptions = (site) =>
  site.country
    ? h(
        "ul",
        null,
        site.assumptions.map((text) => h("li", null, text)),
      )
    : h(
        "p",
        null,
        "Calls are recorded without energy and CO₂e until the country of your servers is set. The figures cannot be added to earlier calls.",
      );

function countryForm(site, onSubmit) {
  const zones = site.countries.map((zone) => [zone, countryName(zone)]).toSorted((a, b) => a[1].localeCompare(b[1]));
  const choice = h(
    "select",
    { name: "country", required: true },
    h("option", { value: "" }, "Choose a country"),
    zones.map(([zone, name]) => h("option", { value: zone, selected: zone === site.country }, name)),
  );
  return signingForm(
    site.country ? "Assumptions for new calls" : "Where are your servers?",
    onSubmit,
    assumptions(site),
    h(
      "div",
      { class: "filter-row wide" },
      field("Country", choice),
      h("button", { class: site.country ? null : "primary" }, "Save the country"),
    ),
  );
}

function meterForm({ month, reading }, onSubmit) {
  const kwh = textInput("kwh", {
    inputmode: "decimal",
    placeholder: "e.g. 1250.5",
    value: reading ? String(reading.wh / 1000) : "",
  });
  return signingForm(
    "Meter reading",
    (values, form) => onSubmit({ month, kwh: values.kwh.trim() }, form),
    h(
      "p",
      null,
      "Enter the electricity that your own servers used, including cooling. It is allocated to customers by minutes. To remove a reading, leave the field empty.",
    ),
    h(
      "div",
      { class: "filter-row wide" },
      field(`Kilowatt-hours in ${month}`, kwh),
      h("button", null, "Save the reading"),
    ),
  );
}

/** Return the form that chooses a month or a range, and links to the last years. */
function periodForm(report) {
  const { month, months } = report;
  const onsubmit = (event) => {
    event.preventDefault();
    const [first, last] = [event.target.month.value, event.target.until.value].filter(Boolean).sort();
    location.hash = viewUrl("energy", { month: last && last !== first ? `${first}..${last}` : first });
  };
  const year = new Date().getUTCFullYear();
  const years = [year - 2, year - 1, year].map(String);
  return h(
    "form",
    { class: "panel", "aria-label": "Month", onsubmit },
    h(
      "div",
      { class: "filter-row wide" },
      field("Month (UTC)", dateInput("month", { unit: "month", value: months[0].month, required: true })),
      field(
        "Until (optional)",
        dateInput("until", { unit: "month", value: isOneMonth(report) ? "" : months.at(-1).month }),
      ),
      h("button", { class: "primary" }, "Show"),
      choiceLinks(
        "Year",
        years.map((each) => [each, viewUrl("energy", { month: each }), each === month]),
      ),
    ),
  );
}

const cell = (part) => (part ? [energy(part.energy_wh), second(`${mass(part.co2e_g)} CO₂e`)] : emptyCell());

function monthTable(months, parts) {
  const rows = months.map(({ month, reading, total }) => [
    h("a", { href: viewUrl("energy", { month }) }, month),
    minutes(total.seconds),
    ...parts.map(([name]) => (name === "own_servers_metered" && !reading ? muted("no reading") : cell(total[name]))),
  ]);
  const columns = [["Month", "long"], ["Minutes", "n"], ...parts.map(([, title]) => [title, "n"])];
  return section("By month", null, listing("Energy by month", columns, rows, ""));
}

function figures(report) {
  const { month, total, customers, methods, estimates, left_out: omissions } = report;
  const parts = Object.entries(PARTS).filter(([name]) => name !== "undivided" || total.undivided);
  const download = (label, format) =>
    downloadButton(label, `${report.member_id}-energy-${month.replace("..", "-to-")}.${format}`, () =>
      fetchFile(`v1/energy/export${queryString({ month, format })}`),
    );
  const rows = customers.map((each) => [
    each.customer || muted("none"),
    minutes(each.seconds),
    ...parts.map(([name]) => cell(each[name])),
  ]);
  return [
    periodForm(report),
    omissionBanner(omissions),
    h(
      "section",
      { class: "tiles", "aria-label": "Totals" },
      parts.map(([name, title]) =>
        tile(
          title,
          total[name] ? energy(total[name].energy_wh) : "–",
          total[name] ? `${mass(total[name].co2e_g)} CO₂e` : "not recorded",
        ),
      ),
    ),
    isOneMonth(report) ? null : monthTable(report.months, parts),
    section(
      "By customer",
      h("p", { class: "downloads" }, "Download ", download("CSV", "csv"), " ", download("Excel", "xlsx")),
      listing(
        "Energy by customer",
        [["Customer", "long"], ["Minutes", "n"], ...parts.map(([, title]) => [title, "n"])],
        rows,
        `This ${isOneMonth(report) ? "month" : "period"} has no answered calls.`,
      ),
      h(
        "p",
        { class: "note" },
        estimates,
        total.undivided ? " Calls recorded by release 1.3 are not divided between servers and the rest." : "",
      ),
    ),
    methods.length ? section("Estimates by method", null, methodTable(methods)) : null,
  ];
}
