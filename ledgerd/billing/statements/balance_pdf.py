"""Writes a statement as a PDF: the amount to pay, its lines, the calls that are not in it, and who signed it.

Both carriers get identical files for the same agreed statement and names, except that each lists the records that it
left out itself.

Source: docs/settle/balances.md, "Agree on a balance".
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal, cast

from ledger.errors import ConfigError
from ledgerd.billing.accounts.views import DOUBT_KINDS, MISSING_CALLS, Payment, StatementReview
from ledgerd.billing.statements.statement_rows import (
    SignedRow,
    comparison_texts,
    describe_state,
    line_rows,
    minutes_of,
)
from ledgerd.runtime.fonts import LATIN, Font, find_fonts

if TYPE_CHECKING:
    from fpdf import FPDF

MARGIN_MM: Final = 18
WIDTH_MM: Final = 174
LINE_HEIGHT: Final = 0.48
"""Line height in mm for each point of the font size."""
PADDING_MM: Final = 1.4
NAME_CHARACTERS: Final = 1_000
"""Largest length of a carrier's name, address and account."""
FONT_PREFIX: Final = "names"
"""Prefix for fonts that are used for text in other scripts than Latin."""
_INK, _SOFT, _RULE, _GOOD, _WARN = (23, 32, 43), (86, 97, 110), (205, 208, 203), (11, 93, 76), (160, 33, 29)

_Column = tuple[float, Literal["L", "R"]]
"""Width in mm, and alignment."""
_FULL: Final[Sequence[_Column]] = ((WIDTH_MM, "L"),)
_PARTIES: Final[Sequence[_Column]] = ((87, "L"), (87, "L"))
_LINES: Final[Sequence[_Column]] = ((78, "L"), (28, "L"), (18, "R"), (22, "R"), (28, "R"))
_SIGNATURES: Final[Sequence[_Column]] = ((34, "L"), (40, "L"), (100, "L"))


def render_balance_pdf(
    review: StatementReview,
    signatures: Sequence[SignedRow],
    names: Mapping[str, str],
    *,
    chain_id: bytes,
    user_fonts: Sequence[Path] = (),
) -> bytes:
    """Return the PDF of a statement.

    names: name, address and account of both members, in any script. Raises ConfigError if no font has their letters.
    """
    fonts, actors = _choose_fonts(names, [row.actor for row in signatures], user_fonts)
    page = _new_page(fonts)
    members = sorted(names)
    page.set_creation_date(datetime.fromisoformat(review.last_day).replace(tzinfo=UTC))
    page.set_title(f"Statement between {' and '.join(members)}, {review.first_day} to {review.last_day}")
    _write_row(page, ["Interconnect statement"], _FULL, size=20, is_bold=True)
    _write_row(page, [f"Calls from {review.first_day} to {review.last_day}, {review.time_zone}"], _FULL, colour=_SOFT)
    _write_row(page, [describe_state(review)], _FULL, is_bold=True, colour=_GOOD if review.state == "agreed" else _WARN)
    for obstacle in review.obstacles if review.state == "agreed" else ():
        warning = obstacle.hint if obstacle.code == "supersedes" else "Do not pay"
        _write_row(page, [f"{warning}: {obstacle.text}."], _FULL, is_bold=True, colour=_WARN)
    page.ln(3)
    _write_row(page, members, _PARTIES, size=11, is_bold=True, has_rule=True)
    if any(names[member] != member for member in members):
        _write_row(page, [names[member] if names[member] != member else "" for member in members], _PARTIES, size=10)
    for payment in review.payments:
        _write_payment(page, review, payment)
    for text in comparison_texts(review):
        _write_row(page, [f"{text}."], _FULL, colour=_WARN)
    _write_gaps(page, review)
    if signatures:
        _write_signatures(page, signatures, actors)
    if review.state != "draft":
        _write_heading(page, "Verification")
        place = f"the explorer of {review.made_by}" if review.is_own_records else "either carrier's explorer"
        _write_row(page, [f"To find this statement, search for its digest in {place}."], _FULL)
        _write_row(page, [f"Digest {review.digest}\nChain {chain_id.hex()}"], _FULL, size=8, colour=_SOFT)
    return bytes(page.output())


def normalize_name_and_address(text: str) -> str:
    """Return a carrier's name, address and account as the user typed them, without repeated spaces.

    Raises ConfigError if they are too long or cannot be printed.
    """
    lines = [" ".join(line.split()) for line in text.splitlines()]
    if not all(line.isprintable() for line in lines) or len(text) > NAME_CHARACTERS:
        expected = f"at most {NAME_CHARACTERS} printable characters"
        raise ConfigError("invalid name or address", where="name", expected=expected)
    return "\n".join(lines)


def _choose_fonts(
    names: Mapping[str, str], actors: Sequence[str], user_fonts: Sequence[Path]
) -> tuple[list[Font], dict[str, str]]:
    """Return the fonts for all text in other scripts, and how each signer's name is printed."""
    texts = "".join(text for text in sorted(names.values()) if not _is_latin(text))
    try:
        fonts = find_fonts(texts + "".join(actor for actor in actors if not _is_latin(actor)), user_fonts)
    except ConfigError:
        # The name of the partner's user must not prevent the document.
        escaped = {actor: actor.encode("latin-1", "backslashreplace").decode("latin-1") for actor in actors}
        return find_fonts(texts, user_fonts), escaped
    return fonts, {actor: actor for actor in actors}


def _is_latin(text: str) -> bool:
    return set(text) - {"\n"} <= LATIN


def _new_page(fonts: Sequence[Font]) -> FPDF:
    from fpdf import FPDF

    page = FPDF(format="A4")
    # By default, {nb} in any text is replaced by the number of pages.
    page.alias_nb_pages("")
    page.set_margins(MARGIN_MM, MARGIN_MM)
    page.c_margin = 0
    page.set_draw_color(*_RULE)
    page.add_page()
    for number, font in enumerate(fonts):
        page.add_font(f"{FONT_PREFIX}{number}", fname=font.path, collection_font_number=font.number)
    return page


def _write_gaps(page: FPDF, review: StatementReview) -> None:
    for gap in review.gaps:
        if gap.kind in DOUBT_KINDS:
            _write_row(page, [f"{gap.text}."], _FULL, is_bold=True, colour=_WARN)
    left_out = [gap.text for gap in review.gaps if gap.kind not in DOUBT_KINDS]
    is_accepted = any(text.endswith(MISSING_CALLS) for signature in review.signatures for text in signature.overrides)
    if is_accepted or any(obstacle.code in {"missing", "waiting"} for obstacle in review.obstacles):
        # Without a count: the partner gets this document, and must not learn about our other traffic.
        left_out.append("calls that had not reached the account may be missing")
    _write_heading(page, "Not included in this amount")
    for text in left_out or ["No calls were excluded."]:
        _write_row(page, [text[:1].upper() + text[1:]], _FULL, colour=_WARN if left_out else _INK)


def _write_payment(page: FPDF, review: StatementReview, payment: Payment) -> None:
    """Write the amount to pay in one currency, and the lines that add up to it."""
    amount = Decimal(payment.amount)
    who = f"{payment.pays} pays {payment.to}" if amount else "Nothing to pay"
    _write_heading(page, who)
    _write_row(page, [f"{amount:,} {payment.currency}"], _FULL, size=20, is_bold=True)
    header = ["Line", "Charged by", "Calls", "Minutes", f"Amount, {payment.currency}"]
    _write_row(page, header, _LINES, size=8, colour=_SOFT, has_rule=True)
    for line, signed in line_rows(review, payment):
        counts = [f"{line.calls:,}", f"{minutes_of(line.seconds):,}"] if line.calls or line.seconds else ["", ""]
        _write_row(page, [line.text, line.charged_by, *counts, f"{signed:,}"], _LINES, has_rule=True)
    _write_row(page, ["Total", "", "", "", f"{amount:,}"], _LINES, is_bold=True)


def _write_signatures(page: FPDF, signatures: Sequence[SignedRow], actors: Mapping[str, str]) -> None:
    _write_heading(page, "Signatures")
    _write_row(page, ["Time, UTC", "Signed by", "Step"], _SIGNATURES, size=8, colour=_SOFT, has_rule=True)
    for row in signatures:
        time = (
            f"{datetime.fromtimestamp(row.time_ms // 1000, UTC):%Y-%m-%d %H:%M:%S}" if row.time_ms else "not recorded"
        )
        step = "\n".join(
            [
                f"{row.step}: {row.amount}" if row.amount else row.step,
                *(text[:1].upper() + text[1:] for text in row.overrides),
            ]
        )
        who = f"{actors[row.actor]}\nfor {row.member}" if row.actor else row.member
        _write_row(page, [time, who, step], _SIGNATURES, has_rule=True)


def _write_heading(page: FPDF, text: str) -> None:
    page.ln(6)
    if page.will_page_break(24):
        page.add_page()
    _write_row(page, [text], _FULL, size=11, is_bold=True)


def _write_row(
    page: FPDF,
    cells: Sequence[str],
    columns: Sequence[_Column],
    *,
    size: int = 9,
    is_bold: bool = False,
    colour: tuple[int, int, int] = _INK,
    has_rule: bool = False,
) -> None:
    """Write cells side by side, on a new page if they do not fit. Each line of a cell may be in another script."""
    line_mm = size * LINE_HEIGHT

    def write(text: str, column: _Column, *, is_dry: bool) -> float:
        _use_font(page, text, size, is_bold=is_bold)
        width_mm, align = column
        # Text that is aligned left keeps a distance from the next column.
        width_mm -= 3 if align == "L" and len(columns) > 1 else 0
        lines = page.multi_cell(width_mm, line_mm, text, align=align, dry_run=is_dry, output="LINES", new_x="LEFT")
        return line_mm * len(cast("list[str]", lines))

    texts = [cell.split("\n") for cell in cells]
    height_mm = 2 * PADDING_MM + max(
        sum(write(text, column, is_dry=True) for text in cell) for cell, column in zip(texts, columns, strict=True)
    )
    if page.will_page_break(height_mm):
        page.add_page()
    top_mm, left_mm = page.get_y(), float(MARGIN_MM)
    page.set_text_color(*colour)
    for cell, column in zip(texts, columns, strict=True):
        page.set_xy(left_mm, top_mm + PADDING_MM)
        for text in cell:
            write(text, column, is_dry=False)
        left_mm += column[0]
    page.set_y(top_mm + height_mm - (0 if has_rule else PADDING_MM))
    if has_rule:
        page.line(MARGIN_MM, page.get_y(), MARGIN_MM + WIDTH_MM, page.get_y())


def _use_font(page: FPDF, text: str, size: int, *, is_bold: bool) -> None:
    fonts = [name for name in page.fonts if name.startswith(FONT_PREFIX)]
    if _is_latin(text):
        page.set_text_shaping(use_shaping_engine=False)
        page.set_font("helvetica", style="B" if is_bold else "", size=size)
    else:
        page.set_font(fonts[0], size=size)
        page.set_fallback_fonts(fonts[1:])
        page.set_text_shaping(use_shaping_engine=True)
