// Previews rate decks, asks their open questions, and offers to store them once all are answered.

import { fetchJson } from "../lib/api.js";
import { h, setContent } from "../lib/dom.js";
import { withDisplayNames } from "../lib/service_menu.js";
import { runForm, signingForm, statusArea } from "../settlement/forms.js";
import { capitalised } from "../settlement/parts.js";
import { previewDetails, previewSummary } from "./deck_preview.js";
import { settingsForm, withAnswer } from "./deck_settings.js";

const FILE_FIELDS = { incoming: "prices", outgoing: "their_prices" };

const isAnswered = ({ review }) => !review.questions.length && !review.mode_question;

/**
 * Show the previews of decks in `area`. Emptying `area` discards them, even while they are loading.
 * @param {HTMLElement} area
 * @param {{partner: string, requests: any[], label: string, save: (fields: any) => Promise<void>, onAnswer?: (changes: any) => void,
 *   earliestDay?: string, followsFile?: boolean, cautions?: unknown}} job
 *   `requests` are those for the previews, and `save` gets the fields with which the decks are stored as they were previewed.
 *   With `earliestDay`, a deck can start on an earlier day that its file states. With `followsFile`, an amendment does so by itself.
 *   `cautions` are shown above the button that confirms.
 */
export async function reviewDecks(
  area,
  { partner, requests, label, save, onAnswer, earliestDay, followsFile, cautions },
) {
  const content = h("div", { class: "deck-review" });
  async function load(request) {
    const review = await fetchJson(`v1/partners/${encodeURIComponent(partner)}/rates/preview`, { body: request });
    const stated = review.preview?.changes.postponed_from.slice(0, 10);
    const statedDay = earliestDay && stated >= earliestDay && stated < request.first_day ? stated : "";
    // A full deck may have dates of years ago, from which it would also close the codes that it lacks.
    if (!statedDay || !followsFile || review.preview.mode !== "amend" || !isAnswered({ review }))
      return { request, review, statedDay };
    if (content.isConnected) onAnswer?.({ first_day: statedDay });
    return load({ ...request, first_day: statedDay });
  }
  setContent(area, content);
  const decks = await Promise.all(requests.map(load));
  const show = (focused) => {
    const revise = (index) => async (changes) => {
      decks[index] = await load({ ...decks[index].request, ...changes });
      onAnswer?.({ ...changes, first_day: changes.first_day && decks[index].request.first_day });
      show(index);
    };
    setContent(
      content,
      decks.map((deck, index) => [
        questionPanel(deck, revise(index)),
        deck.review.preview && previewSummary(deck.review.preview),
      ]),
      decks.every(isAnswered) ? saveForm(decks, { label, save, cautions }) : null,
      decks
        .filter(({ review }) => review.preview)
        .map(({ request, review }) => [
          decks.length > 1 ? h("h2", null, `Details of ${request.file.name}`) : null,
          previewDetails(review.preview),
        ]),
    );
    const heading = content.querySelectorAll("h2[tabindex]")[focused];
    heading.focus({ preventScroll: true });
    // From the top of the window, the summary and the button below it are in view.
    heading.parentElement.scrollIntoView({ block: "start" });
  };
  show(0);
}

function questionPanel(deck, revise) {
  const { settings, questions, preview, mode_question: modeQuestion } = deck.review;
  const change = (changes) => runForm(panel, () => revise(changes));
  const button = (text, changes) => h("button", { type: "button", onclick: () => change(changes) }, text);
  const question = (text, buttons) =>
    h(
      "div",
      { class: "banner warn", role: "group", "aria-label": "Question" },
      h("p", null, withDisplayNames(text)),
      h("p", { class: "filter-end" }, buttons),
    );
  const title = `Preview of ${deck.request.file.name}`;
  const panel = h(
    "section",
    { class: "panel", "aria-label": title },
    h("h2", { tabindex: "-1" }, title),
    h(
      "p",
      { class: "soft" },
      isAnswered(deck)
        ? "Nothing changes until you confirm below."
        : "Resolve the following to continue. Your answers are saved for this partner's next deck.",
    ),
    questions.map(({ text, answers }) =>
      question(
        text,
        answers.map((answer) => button(answer.label, { settings: withAnswer(settings, answer.settings) })),
      ),
    ),
    modeQuestion
      ? question(`${modeQuestion}.`, [
          button("Keep the other codes", { mode: "amend" }),
          button("Close the other codes", { mode: "replace" }),
        ])
      : null,
    deck.statedDay
      ? question(
          `The file has changes from ${deck.statedDay}.`,
          button(`Start on ${deck.statedDay}`, { first_day: deck.statedDay }),
        )
      : null,
    settingsForm(
      settings,
      preview?.columns.map((column) => column.text),
      (changed) => change({ settings: changed }),
    ),
    statusArea(),
  );
  return panel;
}

const postponement = ({ start, changes: { postponed_from: stated } }) =>
  stated
    ? [
        `The file has changes from ${stated}, but calls before ${start} would keep their old rates. To follow the file, set the effective day to ${stated.slice(0, 10)}`,
      ]
    : [];

function saveForm(decks, { label, save, cautions }) {
  const warnings = decks.flatMap(({ review }) => [...postponement(review.preview), ...review.preview.warnings]);
  const fields = {
    ...Object.fromEntries(decks.map(({ request }) => [FILE_FIELDS[request.direction], request.file])),
    settings: Object.fromEntries(decks.map(({ request, review }) => [request.direction, review.settings])),
    mode: decks[0].review.preview.mode,
    is_confirmed: warnings.length > 0,
  };
  return signingForm(
    "Confirm",
    (_, form) => runForm(form, () => save(fields)),
    cautions,
    warnings.map((warning) =>
      h("p", { class: "banner warn", role: "alert" }, capitalised(withDisplayNames(`${warning}.`))),
    ),
    warnings.length
      ? h(
          "label",
          { class: "accept" },
          h("input", { type: "checkbox", required: true }),
          h("span", null, "I have checked these warnings, and the deck is correct"),
        )
      : null,
    h("p", { class: "filter-end" }, h("button", { class: "primary" }, label)),
  );
}
