// Agreements and offers with each partner, and the form that proposes one.

import { emptyCell, field, muted, pageHeading } from "../lib/components.js";
import { dateInput, setZone, zoneSelect } from "../lib/controls.js";
import { h, link, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { allows } from "../lib/navigation.js";
import { displayName } from "../lib/service_menu.js";
import { reloadPage } from "../lib/sign_in.js";
import {
  readOnlyNote,
  readUpload,
  runForm,
  select,
  signingForm,
  submitStep,
  textInput,
  UPLOAD_BYTES_MAX,
} from "./forms.js";
import { settlementPage } from "./frame.js";
import { keyField, submitGoverned } from "./governance_key.js";
import { chosenPartner, offerPanels, readAgreement, termsList } from "./offer.js";
import { listing, offerPath, offerTag, section, tag } from "./parts.js";
import { isZero, requestSettlement } from "./settlement_api.js";

const NUMBER_TERMS = ["talk_tolerance", "clock_tolerance", "answer_days", "valid_days", "notice_days"];

export const showAgreements = settlementPage("Agreements", async (page, { query, session }, signal) => {
  const { partners, has_mailbox: hasMailbox, has_key: hasKey } = await requestSettlement("/agreements", { signal });
  const offers = allows("offer") ? partners.flatMap((partner) => partner.offers) : [];
  const reachable = partners.filter((partner) => partner.has_mailbox);
  const [preview, chosen] = [h("div"), chosenPartner(partners, query)];
  const latest = await readAgreement(chosen, signal);
  setContent(
    page,
    pageHeading("Agreements"),
    section(
      "Partners",
      null,
      listing(
        "Agreements by partner",
        [["Partner"], ["Agreement"], ["First day"], ["State", "long"]],
        partners.map(partnerRow),
        "This chain has no other members yet.",
      ),
    ),
    latest &&
      section(
        `Terms of agreement ${latest.offer.number}`,
        link(offerPath(latest.offer), "Rates and history"),
        termsList(latest),
      ),
    offers.length
      ? section(
          "Offers",
          null,
          listing(
            "Offers",
            [["Offer"], ["From"], ["To"], ["First day"], ["Expires, UTC"], ["State"]],
            offers.map((offer) => [
              link(offerPath(offer), h("code", null, offer.id.slice(0, 16))),
              displayName(offer.sender),
              offer.sender === offer.partner ? session.member_id : displayName(offer.partner),
              f.dayName(offer.first_day),
              offer.state === "open" ? f.utcHour(offer.expires_ms) : emptyCell(),
              offerTag(offer),
            ]),
          ),
        )
      : null,
    session.maySign
      ? [
          hasMailbox ? null : mailboxForm(hasKey),
          reachable.length ? offerForm(reachable, { hasKey, preview, latest }) : null,
        ]
      : readOnlyNote(),
    preview,
  );
  return "Agreements";
});

function partnerRow({ partner, agreement, has_mailbox: hasMailbox }) {
  if (!agreement)
    return [
      displayName(partner),
      emptyCell(),
      emptyCell(),
      [
        tag("no agreement"),
        hasMailbox ? null : muted(` Ask ${displayName(partner)} to enable offers on their Agreements page.`),
      ],
    ];
  const upcoming = agreement.number > 1 ? "earlier terms apply until then" : "not started";
  const state = agreement.last_day
    ? tag(`last day ${f.dayName(agreement.last_day)}`)
    : tag(agreement.first_day > f.utcDay(Date.now()) ? upcoming : "in effect", "good");
  return [
    displayName(partner),
    link(offerPath({ partner, id: agreement.id }), `Agreement ${agreement.number}`),
    f.dayName(agreement.first_day),
    state,
  ];
}

function mailboxForm(hasKey) {
  const submit = (values, form) => runForm(form, () => submitGoverned("/mailbox", {}, values.key).then(reloadPage));
  return signingForm(
    "Receive offers",
    submit,
    h(
      "p",
      { class: "soft" },
      "Partners cannot send you offers yet. When " +
        "you enable offers, you publish the key that partners use to encrypt their terms and rates.",
    ),
    keyField(hasKey),
    h("p", { class: "filter-end" }, h("button", { class: "primary" }, "Enable offers")),
  );
}

const numberInput = (name, value, min, max) =>
  h("input", { type: "number", name, value, min, max, required: value !== "" });
const fileInput = (name) => h("input", { type: "file", name });

/** Return the form that previews an offer in `preview`. The offer is sent from there. `latest`: the agreement that the page shows. */
function offerForm(partners, { hasKey, preview, latest }) {
  const heldSince = (name) => partners.find(({ partner }) => partner === name)?.held_since;
  const firstDayOf = (name) => heldSince(name) ?? f.utcDay(Date.now());
  const partnerChoice = select(
    "partner",
    partners.map(({ partner }) => [partner, displayName(partner)]),
    latest?.offer.partner,
  );
  const firstDay = dateInput("first_day", { value: firstDayOf(partnerChoice.value), required: true });
  let isDayChosen = false;
  firstDay.addEventListener("input", () => {
    isDayChosen = true;
  });
  const replacement = h("p", { class: "note" });
  const startFrom = (details) => {
    fillTerms(form, details?.terms);
    setContent(
      replacement,
      details &&
        `The form has the terms of agreement ${details.offer.number}. A new agreement also replaces its rates, so upload the rate decks even if they are unchanged.`,
    );
  };
  const readChosen = async () => {
    const name = partnerChoice.value;
    const details = await readAgreement(partners.find(({ partner }) => partner === name));
    if (name === partnerChoice.value) startFrom(details);
  };
  partnerChoice.addEventListener("change", () => {
    firstDay.setAttribute("value", firstDayOf(partnerChoice.value));
    readChosen();
  });
  const showPreview = (values, form) =>
    runForm(form, async () => {
      setContent(preview);
      // The service knows on which day the oldest held call falls in the agreement's time zone.
      const isDefault = !isDayChosen && heldSince(values.partner);
      const body = await readOffer({ ...values, first_day: isDefault ? "" : values.first_day });
      const details = await submitStep("/agreements", { ...body, is_preview: true });
      // The form shows the day that was previewed, and that day is sent.
      body.terms.first_day = details.offer.first_day;
      firstDay.setAttribute("value", details.offer.first_day);
      const heading = h(
        "h2",
        { class: "preview", tabindex: "-1" },
        `Preview of your offer to ${displayName(body.partner)}`,
      );
      setContent(preview, heading, offerPanels(details), sendForm(body, hasKey));
      heading.focus();
    });
  const form = signingForm(
    "Propose an agreement",
    showPreview,
    replacement,
    h(
      "div",
      { class: "fields-grid wide" },
      field("Partner", partnerChoice),
      field("First day (may be in the past)", firstDay),
      field(
        "Currency (if not specified in the decks)",
        textInput("currency", { placeholder: "e.g. EUR", maxlength: 3 }),
      ),
      field("Your rate deck (CSV or Excel)", fileInput("prices")),
      field("The partner's rate deck (CSV or Excel)", fileInput("their_prices")),
      field(
        "Billing cycle",
        select("cycle", [
          ["", "Monthly"],
          ["half-month", "Twice a month"],
          ["week", "Weekly"],
          ["day", "Daily"],
        ]),
      ),
    ),
    h("details", null, h("summary", null, "More terms"), h("div", { class: "fields-grid wide" }, moreFields())),
    h(
      "p",
      { class: "filter-end" },
      h("button", { class: "primary" }, "Preview"),
      muted("If only one side charges " + "for calls, one rate deck is enough. Nothing is sent until you confirm."),
    ),
  );
  form.addEventListener("input", () => setContent(preview));
  if (latest) startFrom(latest);
  else readChosen();
  return form;
}

/** For each form, the values that an agreement's terms have replaced. */
const replacedValues = new WeakMap();

/** Fill in the terms of an agreement, so that changing one of them keeps the others. Without any, restore what they replaced. */
function fillTerms(form, terms) {
  for (const [name, value] of Object.entries(replacedValues.get(form) ?? {})) form.elements[name].value = value;
  const values = terms ? formValuesOf(terms) : {};
  replacedValues.set(form, Object.fromEntries(Object.keys(values).map((name) => [name, form.elements[name].value])));
  if (terms) setZone(form.elements.billing_timezone, terms.billing_timezone);
  for (const [name, value] of Object.entries(values)) form.elements[name].value = value;
}

function formValuesOf(terms) {
  const rounding = `${terms.call_decimals}${terms.call_rounding === "up" ? "-up" : ""}`;
  const unlessZero = (amount) => (isZero(amount) ? "" : amount);
  return {
    cycle: terms.cycle === "month" ? "" : terms.cycle,
    billing_timezone: terms.billing_timezone,
    call_rounding: rounding === "4" ? "" : rounding,
    notice_days: terms.notice_days ?? "",
    talk_tolerance: terms.talk_tolerance_ms / 1000,
    clock_tolerance: terms.clock_tolerance_ms / 1000,
    dispute_threshold: unlessZero(terms.dispute_threshold),
    dispute_threshold_percent: unlessZero(terms.dispute_threshold_percent),
    answer_days: terms.answer_days,
    unanswered: terms.unanswered,
    arbiter: terms.arbiter ?? "",
  };
}

const moreFields = () => [
  field("Billing time zone", zoneSelect("billing_timezone")),
  field("Partner's currency", textInput("their_currency", { placeholder: "same as yours", maxlength: 3 })),
  field(
    "Rounding per call",
    select("call_rounding", [
      ["", "As in the decks, or 4 decimal places"],
      ...[4, 3, 2].flatMap((places) => [
        [places, `${places} decimal places`],
        [`${places}-up`, `${places} decimal places, rounded up`],
      ]),
    ]),
  ),
  field(
    "Notice period for rate increases, days",
    Object.assign(numberInput("notice_days", "", 0, 366), { placeholder: "no rate notices" }),
  ),
  field("Duration tolerance, seconds", numberInput("talk_tolerance", 2, 0, 60)),
  field("Clock tolerance, seconds", numberInput("clock_tolerance", 300, 0, 3600)),
  field("Dispute threshold, amount", textInput("dispute_threshold", { placeholder: "none", inputmode: "decimal" })),
  field(
    "Dispute threshold, percent",
    textInput("dispute_threshold_percent", { placeholder: "none", inputmode: "decimal" }),
  ),
  field("Days allowed for each dispute response", numberInput("answer_days", 30, 1, 366)),
  field(
    "An unanswered claim is",
    select("unanswered", [
      ["dropped", "dropped"],
      ["accepted", "accepted"],
    ]),
  ),
  field("Arbiter's public key", textInput("arbiter", { placeholder: "no arbiter" })),
  field("Time zone for time-of-day rates", zoneSelect("timezone", { blank: "Inferred from the currency" })),
  field("Holidays (billed at weekend rates)", textInput("holidays", { placeholder: "e.g. 2027-01-01, 2027-12-25" })),
  field("Days until the offer expires", numberInput("valid_days", 14, 1, 365)),
];

/** Return the request for the values of the form. Empty fields are left out, and get their defaults. */
async function readOffer({ partner, prices, their_prices: theirPrices, holidays, ...fields }) {
  if (prices.size + theirPrices.size > UPLOAD_BYTES_MAX)
    throw new Error(
      `The rate decks exceed the combined limit of ${UPLOAD_BYTES_MAX >> 20} MiB. Upload them as ZIP or Excel files.`,
    );
  const given = Object.entries(fields)
    .map(([name, text]) => [name, text.trim()])
    .filter(([, text]) => text);
  const terms = Object.fromEntries(
    given.map(([name, text]) => [name, NUMBER_TERMS.includes(name) ? Number(text) : text]),
  );
  const upload = (file) => (file.name ? readUpload(file) : null);
  return {
    partner,
    terms: { ...terms, holidays: holidays.split(/[\s,;]+/).filter(Boolean) },
    prices: await upload(prices),
    their_prices: await upload(theirPrices),
  };
}

function sendForm(body, hasKey) {
  const send = (values, form) =>
    runForm(form, async () => {
      const { offer } = await submitGoverned("/agreements", body, values.key);
      location.hash = `#/${offerPath(offer)}`;
    });
  return signingForm(
    "Confirm",
    send,
    keyField(hasKey),
    h(
      "p",
      { class: "filter-end" },
      h("button", { class: "primary" }, `Send the offer to ${displayName(body.partner)}`),
      muted(`An offer cannot be withdrawn: ${displayName(body.partner)} can accept it until it expires.`),
    ),
  );
}
