"""Refuses decks for toll-free calls that the called party pays for. Their rates would be billed to the wrong side."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ledger.errors import InputError
from ledgerd.rating.decks.deck_questions import note_question
from ledgerd.tables.guesses import Guess

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.rating.decks.price_list_reader import PriceListReader

UNSUPPORTED: Final = "reverse charging for toll-free numbers is not supported"

_TOLL_FREE: Final = r"toll.?free|free.?(?:phone|call)|\b(?:itfs|uifn|8yy|8xx|0800)\b"
_TOLL_FREE_CODE: Final = r"^(?:1(?:800|833|844|855|866|877|888)|800|[2-9][0-9]{1,2}80[08]$)"
_REVERSED: Final = (
    r"reverse[d -]*(?:charg|bill)|(?:called|receiving|b).party pays|paid by the (?:called|receiving)|collect calls?"
)
_RECEIVED: Final = r"\b(?:inbound|incoming|origination|payouts?|compensation)\b"
_TAX: Final = re.compile(r"\b(?:vat|tax\w*|ust|mwst|tva|iva|btw|article|directive|mechanism)\b", re.IGNORECASE)


def names_reverse_charging(text: str) -> bool:
    """Return whether a title or sentence is about calls that the called party pays for, and not about VAT."""
    text = text.lower()
    is_received_toll_free = re.search(_TOLL_FREE, text) and re.search(_RECEIVED, text)
    return bool(is_received_toll_free or (re.search(_REVERSED, text) and not _TAX.search(text)))


def check_reverse_charging(db: DuckDBPyConnection, reader: PriceListReader, part: int) -> list[Guess]:
    """Raise InputError if a file in ``deck_row`` has reverse-charged rates; return a question if it may have."""
    name, hint = reader.sheet.name, "Remove these rates from the deck, and settle those calls outside ledgerd"
    is_toll_free = f"(regexp_matches(destination, '{_TOLL_FREE}', 'i') OR regexp_matches(prefix, '{_TOLL_FREE_CODE}'))"
    priced = f"deck_row WHERE part = {part} AND action = 'rate' AND until_ms > 0 AND (rate <> 0 OR fee <> 0)"
    marked = db.execute(f"""SELECT line, concat_ws(' ', prefix, destination, rate_text) FROM {priced}
        AND (regexp_matches(destination, '{_REVERSED}', 'i')
            OR {is_toll_free} AND (rate < 0 OR regexp_matches(destination, '{_RECEIVED}', 'i')))
        ORDER BY line LIMIT 1""").fetchone()
    if marked is not None:
        raise InputError(UNSUPPORTED, where=f"{name}, line {marked[0]}", actual=marked[1], hint=hint)
    ((rates, toll_free),) = db.execute(f"SELECT count(*), count(*) FILTER ({is_toll_free}) FROM {priced}").fetchall()
    if not toll_free:
        return []
    texts = [reader.sheet.title, *reader.sheet.names, *(text for text, _ in reader.stated.sentences)]
    stated = next(filter(names_reverse_charging, texts), "")
    if stated and 2 * toll_free > rates:
        raise InputError(UNSUPPORTED, where=name, actual=stated[:160], hint=hint)
    stated = next((text for text in texts if names_reverse_charging(text) and re.search(_TOLL_FREE, text.lower())), "")
    if stated := stated or _find_remark(db, reader):
        cause = f'contains the note "{stated[:160]}"'
    elif toll_free == rates:
        cause = "has only toll-free codes"
    else:
        return []
    reading = f"{Path(name).name} {cause}, but {UNSUPPORTED}, so the carrier that sends a call pays for it"
    return [note_question(reading, stated or cause)]


def _find_remark(db: DuckDBPyConnection, reader: PriceListReader) -> str:
    """Return a cell of any column that says that a row is reverse-charged; empty if there is none."""
    cells = ", ".join(f"c{column}" for column in range(len(reader.sheet.names)))
    row = db.execute(f"""SELECT min(cell) FROM (SELECT unnest([{cells}]) AS cell FROM {reader.sheet.rows_sql()})
        WHERE regexp_matches(cell, '{_REVERSED}', 'i')""").fetchone()
    return row[0] if row and row[0] and names_reverse_charging(row[0]) else ""
