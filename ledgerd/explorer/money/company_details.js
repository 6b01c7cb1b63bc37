// The names, addresses and bank details on statements, and where a partner's statements are sent.

import { fetchJson } from "../lib/api.js";
import { field, pageHeading } from "../lib/components.js";
import { h, setContent } from "../lib/dom.js";
import { readContacts, storeAddress, storedAddress } from "../settlement/addresses.js";
import { readOnlyNote, runForm, signingForm, textInput } from "../settlement/forms.js";
import { buttons, doneBanner, note } from "./book_forms.js";

const CHANGED =
  "These details were changed outside ledgerd, so no statement can use them. Check every line against your own records, especially the bank details, and save them again.";
const warning = (/** @type {string} */ text) => h("p", { class: "banner warn", role: "alert" }, text);

/**
 * Show the carrier's details, and a partner's, in `page`.
 * @param {HTMLElement} page @param {{own: string, partner?: string, mayEdit: boolean}} choice @param {string} message What has just been done. @param {string[]} warnings About that.
 */
export async function mountCompanyDetails(page, choice, message = "", warnings = []) {
  const { own, partner, mayEdit } = choice;
  const contacts = await readContacts();
  const form = (title, member, contact, { addressLabel, emailLabel, hint }) => {
    const inBrowser = member === own ? "" : member;
    const save = (body) =>
      runForm(shown, async () => {
        const saved = await fetchJson(`v1/contacts/${member}`, { method: "PUT", body });
        storeAddress(inBrowser, "");
        await mountCompanyDetails(page, choice, "The details were saved.", saved.warnings);
        /** @type {HTMLElement | null} */ (page.querySelector(".done"))?.focus();
      });
    const shown = signingForm(
      title,
      save,
      contacts.changed?.includes(member) ? warning(CHANGED) : null,
      h(
        "div",
        { class: "fields-grid wide" },
        field(
          addressLabel,
          h(
            "textarea",
            { name: "postal_address", rows: 5, maxlength: 1000, readonly: !mayEdit },
            contact?.postal_address || storedAddress(inBrowser),
          ),
        ),
        field(
          emailLabel,
          textInput("email", {
            value: contact?.email.join(", "),
            placeholder: "e.g. billing@example.net",
            readonly: !mayEdit,
          }),
        ),
      ),
      note(hint),
      mayEdit ? buttons(h("button", null, member === own ? "Save your details" : "Save the partner's details")) : null,
    );
    return shown;
  };
  setContent(
    page,
    pageHeading("Company details"),
    doneBanner(message),
    warnings.map(warning),
    mayEdit ? null : readOnlyNote(),
    partner
      ? form("The partner", partner, contacts.partners[partner], {
          addressLabel: "Partner's name and address",
          emailLabel: "E-mail addresses for statements",
          hint: "Statements are sent only when you send them from the Closing page.",
        })
      : null,
    form("Your company", own, contacts.own, {
      addressLabel: "Your name, address and bank details",
      emailLabel: "E-mail addresses for copies and replies (optional)",
      hint: "These details are on the statements for all partners. Put your name on the first line. A period that is already closed keeps the details that it had.",
    }),
  );
}
