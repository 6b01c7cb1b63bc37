// One offer of an agreement: its terms and rate decks, and the forms that accept or decline it.

import { downloadButton, emptyCell, fullId, muted, pageHeading } from "../lib/components.js";
import { ask, factList, h, link, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { allows } from "../lib/navigation.js";
import { displayName } from "../lib/service_menu.js";
import { reloadPage } from "../lib/sign_in.js";
import { commentField, readOnlyNote, runForm, signingForm, submitForm } from "./forms.js";
import { settlementPage } from "./frame.js";
import { keyField, submitGoverned } from "./governance_key.js";
import { CYCLES, capitalised, listing, offerTag, section, signer, utcMinute } from "./parts.js";
import { isZero, requestFile, requestSettlement } from "./settlement_api.js";

/** Every offer contains this term, but only the command line sets it. */
const DEFAULT_DISPUTE_DAYS = 30;
const STEPS = { propose: "proposed", accept: "accepted", decline: "declined" };

export const showOffer = settlementPage("Agreements", async (page, { partner, id, session }, signal) => {
  const [details, { partners, has_key: hasKey }] = await Promise.all(
    [`/agreements/${partner}/${id}`, "/agreements"].map((path) => requestSettlement(path, { signal })),
  );
  const { offer, problem } = details;
  const { agreement } = partners.find((each) => each.partner === partner);
  const title =
    offer.state === "agreed"
      ? `Agreement ${offer.number} with ${displayName(partner)}`
      : `Offer ${offer.sender === partner ? "from" : "to"} ${displayName(partner)}`;
  const isAnswerable = offer.state === "open" && offer.sender === partner;
  const isInForce = offer.state === "agreed" && !agreement.last_day;
  setContent(
    page,
    pageHeading(title),
    h("p", { class: "lead" }, offerTag(offer), " ", stateText(offer, agreement)),
    problem ? h("p", { class: "banner warn", role: "alert" }, `This offer cannot be accepted: ${problem}.`) : null,
    offer.steps.length ? section("History", null, history(offer.steps)) : null,
    offerPanels(details),
    isAnswerable && !session.maySign ? readOnlyNote() : null,
    isAnswerable && session.maySign
      ? h("div", { class: "grid two" }, problem ? null : acceptForm(offer, hasKey), declineForm(offer))
      : null,
    isInForce && session.maySign ? endForm(offer, hasKey) : null,
  );
  return title;
});

function stateText({ state, partner, sender, first_day: firstDay, expires_ms: expiresMs }, agreement) {
  if (state === "open")
    return `${sender === partner ? "You" : displayName(partner)} can accept this offer until ${utcMinute(expiresMs)}.`;
  if (state === "declined" || state === "expired")
    return ["Either party can ", link("settlement/agreements", "make a new offer"), "."];
  if (state !== "agreed")
    return ["See the ", link(`settlement/offer/${partner}/${agreement.id}`, "latest agreement"), "."];
  if (agreement.last_day)
    return (
      "This agreement has been ended. It applies to calls from " +
      `${f.dayName(firstDay)} to ${f.dayName(agreement.last_day)}.`
    );
  return [
    `Applies to calls from ${f.dayName(firstDay)}. `,
    link("settlement/trunks", `Check the trunks assigned to ${displayName(partner)}`),
    ".",
  ];
}

const history = (steps) =>
  h(
    "ol",
    { class: "course" },
    steps.map((step) =>
      h(
        "li",
        null,
        h(
          "p",
          null,
          signer(step.member, step.actor),
          ` ${STEPS[step.step]}`,
          muted(` · ${f.utcSecond(step.time_ms)} UTC`),
        ),
        step.words ? h("blockquote", null, step.words) : null,
      ),
    ),
  );

/** Return the details of the latest agreement with an entry of /agreements; null if it has none, or they cannot be read. */
export const readAgreement = (entry, signal) =>
  entry?.agreement && allows("offer")
    ? requestSettlement(`/agreements/${entry.partner}/${entry.agreement.id}`, { signal }).catch(() => null)
    : null;

/** Return the entry of /agreements that a page is about: the one in its address, or the only one. */
export const chosenPartner = (partners, query) =>
  partners.length === 1 ? partners[0] : partners.find((each) => each.partner === query.partner);

/** Return the terms and the rate decks of an offer or of a preview. */
export const offerPanels = (details) => [
  details.notes.map((note) => h("p", { class: "banner" }, `${note}.`)),
  section("Terms", null, termsList(details)),
  ratePanels(details),
];

/** Return the rate decks of an offer, in both directions. */
export function ratePanels({ offer, decks }) {
  const theirs = decks.filter((deck) => deck.charged_by === offer.partner);
  const ours = decks.filter((deck) => !theirs.includes(deck));
  const deckPanels = (title, listed) =>
    (listed.length ? listed : [null]).map((deck) =>
      deckPanel(deck?.product ? `${title} for ${deck.product}` : title, deck, offer),
    );
  return [
    deckPanels(`Rates that ${displayName(offer.partner)} charges you`, theirs),
    deckPanels(`Rates that you charge ${displayName(offer.partner)}`, ours),
  ];
}

export function termsList({ offer, terms }) {
  const thresholds = [
    !isZero(terms.dispute_threshold) && terms.dispute_threshold,
    !isZero(terms.dispute_threshold_percent) && `${terms.dispute_threshold_percent}% of the charges`,
  ].filter(Boolean);
  return factList(
    [
      "First day",
      `${f.dayName(offer.first_day)}, 00:00 ${terms.start_timezone}${offer.number > 1 ? `. Replaces agreement ${offer.number - 1} from that day.` : ""}`,
    ],
    ["Billing cycle", `${CYCLES[terms.cycle]}, time zone ${terms.billing_timezone}`],
    [
      "Rounding",
      `Each call is rounded ${terms.call_rounding === "up" ? "up" : "half up"} to ${f.plural(terms.call_decimals, "decimal place")}`,
    ],
    [
      "Tolerances",
      `Durations may differ by ${terms.talk_tolerance_ms / 1000} s, and clocks by ${terms.clock_tolerance_ms / 1000} s`,
    ],
    [
      "Disputes",
      `${f.plural(terms.answer_days, "day")} for each response. An unanswered claim is ${terms.unanswered}.`,
    ],
    [
      "Time to dispute",
      terms.dispute_days === DEFAULT_DISPUTE_DAYS
        ? null
        : `${f.plural(terms.dispute_days, "day")} after a statement (not enforced)`,
    ],
    ["Dispute threshold", thresholds.length ? `A difference must exceed ${thresholds.join(" and ")}` : "None"],
    [
      "Rate notices",
      terms.notice_days === null
        ? "Not allowed"
        : "Allowed, with " + `${f.plural(terms.notice_days, "day")} of notice required for increases`,
    ],
    ["Arbiter", terms.arbiter ? fullId(terms.arbiter) : "None"],
    ["Offer ID", offer.id ? fullId(offer.id.slice(0, 16)) : null],
  );
}

function deckPanel(title, deck, offer) {
  if (!deck)
    return section(
      title,
      null,
      h("p", { class: "empty-note" }, "No rate deck. Calls in this direction will have no price."),
    );
  const validity = (rate) =>
    [rate.from_ms ? `from ${f.utcHour(rate.from_ms)}` : "", rate.until_ms ? `until ${f.utcHour(rate.until_ms)}` : ""]
      .join(" ")
      .trim() || emptyCell();
  const download = () =>
    requestFile(
      `/agreements/${offer.partner}/${offer.id}/rates/${deck.charged_by}${deck.product ? `?product=${deck.product}` : ""}`,
    );
  return section(
    title,
    muted(
      deck.rates.length < deck.count
        ? `Showing the ${f.count(deck.rates.length)} highest of ${f.count(deck.count)} rates`
        : f.plural(deck.count, "rate"),
    ),
    deck.conditions ? h("p", null, `${capitalised(deck.conditions)}.`) : null,
    listing(
      title,
      [
        ["Prefix"],
        ["Destination", "long"],
        [`Rate, ${deck.currency}/min`, "n"],
        ["Increments and fees"],
        ["Valid, UTC"],
      ],
      deck.rates.map((rate) => [
        `+${rate.prefix}`,
        [rate.destination || emptyCell(), rate.condition ? h("span", { class: "second" }, rate.condition) : null],
        rate.price.rate,
        rate.price.terms,
        validity(rate),
      ]),
      "The rates have not been received yet.",
    ),
    offer.id
      ? h(
          "p",
          { class: "downloads" },
          downloadButton("Download all rates (CSV)", `${deck.charged_by}-${offer.id.slice(0, 16)}.csv`, download),
        )
      : null,
  );
}

/** Return a form for a step that the governance key signs, after the user has confirmed `question`. */
function governedForm({ offer, hasKey, step, title, action, note, question }) {
  const submit = async (values, form) => {
    if (await ask(question, action))
      await runForm(form, () =>
        submitGoverned(`/agreements/${offer.partner}/${offer.id}`, { step }, values.key).then(reloadPage),
      );
  };
  return signingForm(
    title,
    submit,
    h("p", { class: "soft" }, note),
    keyField(hasKey),
    h("p", { class: "filter-end" }, h("button", { class: step === "accept" && "primary" }, action)),
  );
}

const acceptForm = (offer, hasKey) =>
  governedForm({
    offer,
    hasKey,
    step: "accept",
    title: "Accept",
    action: "Accept the offer",
    note: `These terms will apply to all calls from ${f.dayName(offer.first_day)}${offer.first_day <= f.utcDay(Date.now()) ? ", including calls that have already been made" : ""}.`,
    question: `Accept ${displayName(offer.partner)}'s terms and rates from ${f.dayName(offer.first_day)} on behalf of your company?`,
  });

const endForm = (offer, hasKey) =>
  governedForm({
    offer,
    hasKey,
    step: "end",
    title: "End this agreement",
    action: "End the agreement",
    note: "Today will be the last day of the agreement. To change the terms or rates instead, propose a new agreement.",
    question: `End the agreement with ${displayName(offer.partner)}? Calls made after today will not be settled.`,
  });

function declineForm({ partner, id }) {
  const submit = async ({ words }, form) => {
    if (
      await ask(
        `Decline the offer from ${displayName(partner)}? You will not be able to accept it later.`,
        "Decline the offer",
      )
    )
      await submitForm(form, `/agreements/${partner}/${id}`, { step: "decline", words }, reloadPage);
  };
  return signingForm(
    "Decline",
    submit,
    commentField(),
    h("p", { class: "filter-end" }, h("button", null, "Decline the offer")),
  );
}
