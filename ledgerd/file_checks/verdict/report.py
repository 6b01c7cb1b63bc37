"""The layout that reports share: a verdict, the reconciliation, notes, tables, and how the files were read."""

from collections.abc import Iterable, Sequence
from html import escape
from typing import Final, NamedTuple

from ledger.texts import Text
from ledgerd.file_checks.verdict.assumptions import Assumption
from ledgerd.file_checks.verdict.reconciliation import Reconciliation

WORD_CHARACTERS_MAX: Final = 32
"""Longer cells may be broken into several lines."""
_STYLE: Final = """
body { font: 10pt/1.45 system-ui, sans-serif; color: #1a1a1a; max-width: 24cm; margin: 1.5cm auto; padding: 0 .5cm }
h1 { font-size: 15pt; margin: 0 0 .4em } h2 { font-size: 11pt; margin: 1.5em 0 .3em } p { margin: .2em 0 }
table { border-collapse: collapse; width: 100%; font-variant-numeric: tabular-nums }
th, td { text-align: right; padding: .18em .5em; border-bottom: 1px solid #ddd; vertical-align: top }
th { font-weight: 600; border-bottom-color: #888 } .word, .text { text-align: left } .word { white-space: nowrap }
.verdict { font-size: 12pt; font-weight: 600 } .notes { color: #7a3b00 } p { overflow-wrap: anywhere }
@media (max-width: 640px) { body { margin: .5cm auto } table { display: block; overflow-x: auto } }
@page { size: A4; margin: 1.2cm }
@media print { body { margin: 0; padding: 0; max-width: none; font-size: 9pt } th, td { padding: .15em .3em } }
@media print { .word { white-space: normal } tr { break-inside: avoid } h2 { break-after: avoid } }
"""


class Table(NamedTuple):
    """A table of text. The first ``text_columns`` columns are left-aligned."""

    title: str
    names: Sequence[str]
    rows: Sequence[Sequence[str]]
    text_columns: int = 1


class Report(NamedTuple):
    """A report, for the terminal or a page."""

    title: str
    verdict: str
    tables: Sequence[Table]
    """The first one is the reconciliation. Tables without rows are not shown."""
    notes: Sequence[str | Text]
    """What may be wrong."""
    read: Sequence[str | Text]
    """How the files were read."""

    def sections(self) -> list[Table | tuple[str, list[str]]]:
        """Return what follows the verdict, in order: tables, and headings with their sentences."""
        tables = [table for table in self.tables if table.rows]
        notes, read = (
            [(heading, [line if line.endswith((".", "?")) else f"{line}." for line in map(str, lines)])]
            if lines
            else []
            for heading, lines in (("Notes", self.notes), ("How the files were read", self.read))
        )
        return [*tables[:1], *notes, *tables[1:], *read]


def reconciliation_table(reconciliations: Sequence[Reconciliation]) -> Table:
    """Return a table with the rows and minutes of each file by heading. Headings without rows are left out."""
    kinds = dict.fromkeys(part.kind for file in reconciliations for part in file.parts)
    sums = {"rows read": [(file.rows, file.seconds) for file in reconciliations]}
    for kind in kinds:
        if any(file.part(kind).rows for file in reconciliations):
            sums[f"{'+' if len(sums) > 1 else '='} {kind}"] = [file.part(kind)[1:] for file in reconciliations]
    rows = [
        (label, *(cell for count, seconds in files for cell in (f"{count:,}", f"{seconds / 60:,.1f}")))
        for label, files in sums.items()
    ]
    names = [name for file in reconciliations for name in (file.file, "minutes")]
    return Table("Reconciliation", ("", *names), rows)


def assumption_sentences(assumptions: Iterable[Assumption], *, is_provisional: bool) -> list[Text]:
    """Return the sentences of the provisional assumptions, for the notes, or of the others, for ``Report.read``."""
    return [assumption.sentence() for assumption in assumptions if assumption.is_provisional == is_provisional]


def render_report_html(report: Report) -> str:
    """Return a report as a printable page."""
    parts = [
        "<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport content='width=device-width'>",
        f"<title>{escape(report.title)}</title><style>{_STYLE}</style><h1>{escape(report.title)}</h1>",
        f"<p class=verdict>{escape(report.verdict)}</p>",
    ]
    for section in report.sections():
        parts.append(f"<h2>{escape(section[0])}</h2>" if section[0] else "")
        if isinstance(section, Table):
            parts += ["<table><thead>", _html_row(section.names, section.text_columns, "th"), "</thead><tbody>"]
            parts += [*(_html_row(row, section.text_columns, "td") for row in section.rows), "</tbody></table>"]
        else:
            parts += [f"<p{' class=notes' if section[0] == 'Notes' else ''}>{escape(line)}</p>" for line in section[1]]
    return "".join(parts) + "</html>\n"


def _html_row(cells: Sequence[str], text_columns: int, tag: str) -> str:
    # Short cells stay on one line; sentences may be broken.
    kinds = [" class=word" if len(cell) <= WORD_CHARACTERS_MAX else " class=text" for cell in cells[:text_columns]]
    kinds += [""] * (len(cells) - len(kinds))
    return "<tr>" + "".join(f"<{tag}{kind}>{escape(cell)}" for cell, kind in zip(cells, kinds, strict=True))
