// The Traffic page: its period, its filters, and the choice of view.

import { fetchJson, queryString, viewUrl } from "../lib/api.js";
import { choiceLinks, errorBanner, field, pageHeading } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h, link, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName, partnerNamed } from "../lib/service_menu.js";
import { textInput } from "../settlement/forms.js";
import { callsView } from "./calls.js";
import { figuresView } from "./figures.js";
import { lossesView } from "./losses.js";
import { ANY_MOS, changed, DAY_MS, FILTERS, NONE } from "./parts.js";

const FIGURES = { title: "Figures", load: figuresView };
const VIEWS = new Map([
  ["", FIGURES],
  ["losses", { title: "Losses", load: lossesView }],
  ["calls", { title: "Calls", load: callsView }],
]);

const isPartner = (filter) => filter === "customer" || filter === "supplier";
const shownValue = (filter, value) => (isPartner(filter) ? displayName(value) : value);
const requestedValue = (filter, text) => (isPartner(filter) ? partnerNamed(text) : text);

function periods() {
  const now = new Date();
  const ago = (days) => f.utcDay(now.getTime() - days * DAY_MS);
  const inMonth = (months, day) => f.utcDay(Date.UTC(now.getUTCFullYear(), now.getUTCMonth() + months, day));
  return [
    ["Today", ago(0), ago(0)],
    ["Yesterday", ago(1), ago(1)],
    ["Last 7 days", ago(6), ago(0)],
    ["This week", ago((now.getUTCDay() + 6) % 7), ago(0)],
    ["This month", inMonth(0, 1), ago(0)],
    ["Last month", inMonth(-1, 1), inMonth(0, 0)],
  ];
}

export async function mountTraffic(page, written, signal) {
  const query = {
    ...written,
    from: written.from || f.utcDay(Date.now() - 6 * DAY_MS),
    until: written.until || f.utcDay(Date.now()),
  };
  const view = VIEWS.get(query.view) ?? FIGURES;
  // The previous view stays while this one loads, and a second click must not undo the first.
  document.querySelector(".traffic > .tools")?.replaceWith(toolbar(query, view));
  const content = await view.load(query, signal).catch((error) => {
    if (error.status !== 400) throw error;
    return errorBanner(error);
  });
  page.classList.add("traffic");
  setContent(
    page,
    pageHeading("Traffic"),
    toolbar(query, view),
    filterForm(query, signal),
    activeFilters(query),
    content,
  );
}

function toolbar(query, view) {
  const [current] = periods().find(([, from, until]) => from === query.from && until === query.until) ?? [];
  return h(
    "div",
    { class: "tools" },
    choiceLinks("View", [
      ...[...VIEWS].map(([name, each]) => [each.title, changed(query, { ...ANY_MOS, view: name }), each === view]),
      ["Energy report", viewUrl("energy", { month: query.until.slice(0, 7) }), false],
    ]),
    choiceLinks(
      "Period, UTC",
      periods().map(([title, from, until]) => [title, changed(query, { from, until }), title === current]),
    ),
  );
}

function activeFilters(query) {
  const links = Object.entries(FILTERS)
    .filter(([name]) => query[name])
    .map(([name, title]) =>
      h(
        "a",
        { class: "tag", href: changed(query, { [name]: "" }), title: "Remove this filter" },
        `${title}: ${query[name] === NONE ? "none" : shownValue(name, query[name])} ×`,
      ),
    );
  return links.length ? h("nav", { class: "active-filters", "aria-label": "Active filters" }, links) : null;
}

function filterForm(query, signal) {
  const lists = h("div");
  const suggest = async () => {
    const { names } = await fetchJson(
      `v1/traffic/names${queryString({ first_day: query.from, last_day: query.until })}`,
      { signal },
    );
    setContent(
      lists,
      Object.entries(names).map(([name, values]) =>
        h(
          "datalist",
          { id: `traffic-${name}` },
          values.map((value) => h("option", { value: shownValue(name, value) })),
        ),
      ),
    );
  };
  const onsubmit = (event) => {
    event.preventDefault();
    const typed = [...new FormData(form)].map(([name, value]) => [name, String(value).trim()]);
    // Two partners may have the same display name, so a field that was not edited keeps its value.
    const edited = typed.filter(([name, text]) => text !== shownValue(name, query[name]));
    location.hash = changed(
      query,
      Object.fromEntries(edited.map(([name, text]) => [name, requestedValue(name, text)])),
    );
  };
  const day = (title, name) => field(title, dateInput(name, { value: query[name], required: true }));
  const [destination, customer, supplier, ...others] = Object.entries(FILTERS).map(([name, title]) =>
    field(
      title,
      textInput(name, { value: shownValue(name, query[name] ?? ""), list: `traffic-${name}`, placeholder: "All" }),
    ),
  );
  const form = h(
    "form",
    { class: "panel", "aria-label": "Filters", onsubmit },
    h(
      "div",
      { class: "filter-row" },
      day("First day (UTC)", "from"),
      day("Last day", "until"),
      destination,
      customer,
      supplier,
      h("button", { class: "primary" }, "Apply"),
    ),
    h(
      "details",
      null,
      h("summary", null, "Trunks, products, prefix and currency"),
      h(
        "div",
        { class: "filter-row" },
        others,
        field(
          "Currency",
          textInput("currency", { value: query.currency ?? "", maxlength: 3, placeholder: "Automatic" }),
        ),
      ),
      h(
        "p",
        { class: "note" },
        "Other currencies are converted at your ",
        link("exchange-rates", "exchange rates"),
        ".",
      ),
    ),
    lists,
  );
  // The filters work without suggestions too.
  form.addEventListener("focusin", () => suggest().catch(() => null), { once: true });
  return form;
}
