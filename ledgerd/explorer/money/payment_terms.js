// From which day the payment days count, for the forms that set them.

import { field } from "../lib/components.js";
import { select } from "../settlement/forms.js";

export const TERM_STARTS = { period_end: "The end of the period", closing: "The closing of the period" };

/** @param {string} value */
export const termStartSelect = (value) => select("counts_from", Object.entries(TERM_STARTS), value);

/** @param {HTMLElement} control */
export const termStartField = (control) => field("The days count from", control);
