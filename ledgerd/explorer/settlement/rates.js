// The agreed rates, and rate notices: those sent and received, what each changes and would have cost last month, and the form to send one.

import { emptyCell, field, muted, pageHeading, tile } from "../lib/components.js";
import { dateInput } from "../lib/controls.js";
import { h, link, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { displayName } from "../lib/service_menu.js";
import { isZero, money, periodName, requestSettlement, signedMoney } from "./settlement_api.js";
import { readOnlyNote, readUpload, select, signingForm, submitForm, textInput } from "./forms.js";
import { settlementPage } from "./frame.js";
import { chosenPartner, ratePanels, readAgreement } from "./offer.js";
import { capitalised, listing, minutes, offerPath, section, signer, tag, utcMinute } from "./parts.js";

const DAY_MS = 86_400_000;
/** The suggested date allows this long to fill in the form and to deliver the notice, for which the service adds 10 minutes. */
const SENDING_MS = 3_600_000;
const CHANGE_TAGS = { increase: "bad", removed: "bad", decrease: "good" };

const stateTag = (notice) =>
  notice.problem
    ? tag("void", "bad")
    : notice.effective_ms > Date.now()
      ? tag("announced", "warn-tag")
      : tag("in effect", "good");

export const showRates = settlementPage("Rates", async (page, { query, session }, signal) => {
  const [{ notices, notice_days: noticeDays }, { partners }] = await Promise.all(
    ["/rates", "/agreements"].map((path) => requestSettlement(path, { signal })),
  );
  const latest = await readAgreement(chosenPartner(partners, query), signal);
  const preview = h("div");
  const form = Object.keys(noticeDays).length
    ? noticeForm(noticeDays, preview)
    : h(
        "p",
        { class: "panel empty-note" },
        "You cannot send rate notices, because none of your agreements specifies a notice period.",
      );
  setContent(
    page,
    pageHeading("Rates"),
    section(
      "Rate notices",
      null,
      listing(
        "Rate notices",
        [
          ["Sent, UTC"],
          ["From"],
          ["To"],
          ["Product"],
          ["Effective, UTC"],
          ["Increases", "n"],
          ["Decreases", "n"],
          ["New", "n"],
          ["Removed", "n"],
          ["State"],
        ],
        notices.map((notice) => [
          link(`settlement/rates/${notice.id}`, f.utcHour(notice.sent_ms)),
          notice.sender,
          notice.sender === notice.partner ? session.member_id : notice.partner,
          notice.product || muted("default"),
          f.utcHour(notice.effective_ms),
          ...[notice.increases, notice.decreases, notice.added, notice.removed].map(f.count),
          stateTag(notice),
        ]),
        "No rate notices.",
      ),
    ),
    session.maySign ? form : readOnlyNote(),
    preview,
    latest && [
      h(
        "p",
        { class: "note" },
        "These are the rates of ",
        link(offerPath(latest.offer), `agreement ${latest.offer.number}`),
        `, from ${f.dayName(latest.offer.first_day)}, without the changes in any rate notices.`,
      ),
      ratePanels(latest),
    ],
  );
  return "Rates";
});

/** Return the form that previews a notice in `preview`. The notice is sent from there. */
function noticeForm(noticeDays, preview) {
  const partner = select(
    "partner",
    Object.entries(noticeDays).map(([name, days]) => [name, `${name} (${f.plural(days, "day")} of notice)`]),
  );
  const effective = dateInput("effective", { required: true, min: f.utcDay(Date.now()) });
  const suggest = () => {
    effective.value = f.utcDay(Date.now() + SENDING_MS + (noticeDays[partner.value] + 1) * DAY_MS);
  };
  partner.addEventListener("change", suggest);
  suggest();
  const showPreview = (values, form) => {
    const body = readUpload(values.file).then((file) => ({
      partner: values.partner,
      product: values.product.trim(),
      effective: values.effective,
      is_complete: values.scope === "complete",
      file,
    }));
    submitForm(
      form,
      "/rates",
      body.then((request) => ({ ...request, is_preview: true })),
      async (detail) => setContent(preview, detailView(detail), sendForm(detail, await body)),
    );
  };
  const form = signingForm(
    "Send a rate notice",
    showPreview,
    h(
      "div",
      { class: "fields-grid" },
      field("Partner", partner),
      field("Effective from (at 00:00 UTC)", effective),
      field("Product", textInput("product", { placeholder: "default", maxlength: 32 })),
      field(
        "Prefixes not in the file",
        select("scope", [
          ["changes", "keep their rates"],
          ["complete", "are removed"],
        ]),
      ),
      field("Your rates (CSV or Excel)", h("input", { type: "file", name: "file", required: true })),
    ),
    h(
      "p",
      { class: "filter-end" },
      h("button", null, "Preview"),
      muted("Decreases and new prefixes can take effect immediately. Nothing is sent until you confirm."),
    ),
  );
  form.addEventListener("change", () => setContent(preview));
  return form;
}

function sendForm({ notice }, body) {
  if (notice.problem) return null;
  const send = (_, form) =>
    submitForm(form, "/rates", body, (sent) => {
      location.hash = `#/settlement/rates/${sent.notice.id}`;
    });
  return signingForm(
    "Confirm",
    send,
    h(
      "p",
      { class: "filter-end" },
      h("button", { class: "primary" }, `Send the notice to ${notice.partner}`),
      muted("The rates take effect without the partner's approval. A later notice can replace them."),
    ),
  );
}

export const showRateNotice = settlementPage("Rates", async (page, { id }, signal) => {
  const detail = await requestSettlement(`/rates/${id}`, { signal });
  const { notice } = detail;
  setContent(
    page,
    pageHeading(
      notice.sender === notice.partner
        ? `Rate notice from ${displayName(notice.sender)}`
        : `Rate notice to ${displayName(notice.partner)}`,
    ),
    h(
      "p",
      { class: "lead" },
      stateTag(notice),
      " Sent by ",
      h("span", { class: "signer" }, signer(notice.sender, notice.actor)),
      ` on ${utcMinute(notice.sent_ms)}${notice.product ? ` for the ${notice.product} product` : ""}.`,
    ),
    detailView(detail),
  );
  return "Rate notice";
});

function detailView({ notice, changes, impact, notes }) {
  const total = notice.increases + notice.decreases + notice.added + notice.removed;
  const rate = (price) => (!price ? emptyCell() : [price.rate, h("span", { class: "second" }, price.terms)]);
  const month = periodName(impact.month);
  return [
    notice.problem
      ? h("p", { class: "banner warn", role: "alert" }, `${capitalised(notice.problem)}. This notice has no effect.`)
      : null,
    notes.map((note) => h("p", { class: "banner" }, `${capitalised(note)}.`)),
    h(
      "section",
      { class: "tiles three", "aria-label": "Summary" },
      tile(
        "Effective",
        f.dayName(f.utcDay(notice.effective_ms)),
        `from ${f.utcMinute(notice.effective_ms)} UTC${notice.last_change_ms > notice.effective_ms ? `; last change on ${f.dayName(f.utcDay(notice.last_change_ms))}` : ""}`,
      ),
      tile(
        "Changes",
        f.count(total),
        `${f.count(notice.increases)} up, ${f.count(notice.decreases)} down, ${f.count(notice.added)} new, ${f.count(notice.removed)} removed`,
      ),
      tile(
        `Effect on ${month}`,
        impact.calls ? signedMoney(impact.difference, notice.currency) : "–",
        impact.calls
          ? `${f.plural(impact.calls, "call")}: ${money(impact.after, "")} instead of ${money(impact.before, notice.currency)}`
          : "no calls in that month",
      ),
    ),
    section(
      "Changes by prefix",
      changes.length < total
        ? muted(`Showing ${f.count(changes.length)} of ${f.count(total)}, largest effect first`)
        : null,
      listing(
        "Rate changes",
        [
          ["Prefix"],
          ["Destination", "long"],
          ["Change"],
          ["From, UTC"],
          [`Old, ${notice.currency}/min`, "n"],
          [`New, ${notice.currency}/min`, "n"],
          [`Minutes in ${month}`, "n"],
          ["Effect", "n"],
        ],
        changes.map((change) => [
          `+${change.prefix}`,
          [
            change.destination || emptyCell(),
            change.condition ? h("span", { class: "second" }, change.condition) : null,
          ],
          tag(change.kind, CHANGE_TAGS[change.kind]),
          f.utcHour(change.from_ms),
          rate(change.old),
          rate(change.new),
          change.seconds ? minutes(change.seconds) : emptyCell(),
          isZero(change.effect) ? emptyCell() : signedMoney(change.effect),
        ]),
        "This notice does not change any rates.",
      ),
      impact.unpriced
        ? h(
            "p",
            { class: "note" },
            `${f.plural(impact.unpriced, "call")} from that month would have no price and ${impact.unpriced === 1 ? "is" : "are"} counted as zero.`,
          )
        : null,
    ),
  ];
}
