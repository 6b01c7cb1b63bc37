// Lists the rejected CDRs of a file or a cause, each with its row and its bad value.

import { fetchFile, fetchJson, queryString } from "../lib/api.js";
import { downloadButton, pageHeading } from "../lib/components.js";
import { h, setContent } from "../lib/dom.js";
import * as f from "../lib/format.js";
import { capitalised, longListing, section } from "../settlement/parts.js";
import { REJECTED_PATH } from "./rejected.js";

const COLUMNS = [["File", "long"], ["Row", "n"], ["Problem", "long"], ["Column"], ["Value", "long"]];

/**
 * Show the rows in `page`.
 * @param {HTMLElement} page
 * @param {{query: any, mayRead: boolean}} options mayRead: the user may see telephone numbers
 */
export async function mountRejectedRows(page, { query, mayRead }) {
  const heading = pageHeading("Rejected rows");
  if (!mayRead) {
    setContent(page, heading, h("p", null, "These rows contain telephone numbers, which your role may not see."));
    return;
  }
  const filter = queryString({ cause: query.cause, file: query.file });
  const { rows, total } = await fetchJson(`${REJECTED_PATH}/rows${filter}`);
  const cells = rows.map(({ file, sheet, row, cause, column, value }) => [
    [file || "Not from a file", sheet && `sheet ${sheet}`].filter(Boolean).join(", "),
    row === null ? "" : String(row),
    capitalised(cause),
    column,
    value || (column ? "(empty)" : ""),
  ]);
  setContent(
    page,
    heading,
    section(
      rows.length < total ? `The first ${f.count(rows.length)} of ${f.count(total)} rows` : f.plural(total, "row"),
      total
        ? downloadButton("Download CSV", "rejected-rows.csv", () => fetchFile(`${REJECTED_PATH}/export${filter}`))
        : null,
      longListing("Rejected rows", COLUMNS, cells, "No rows are rejected."),
    ),
  );
}
