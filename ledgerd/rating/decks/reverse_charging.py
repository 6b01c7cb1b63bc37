"""Refuses decks for toll-free calls that the called party pays for. Their rates would be billed to the wrong side."""

import re
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ledger.errors import InputError
from ledgerd.base.tables.guesses import Guess
from ledgerd.rating.decks.calling_codes import calling_code_of
from ledgerd.rating.decks.deck_questions import note_question
from ledgerd.rating.decks.row_places import describe_lines

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.rating.decks.price_list_reader import PriceListReader

UNSUPPORTED: Final = "reverse charging for toll-free numbers is not supported"

_TOLL_FREE: Final = r"toll.?free|free.?(?:phone|call)|\b(?:itfs|uifn|8yy|8xx|0800)\b"
_TOLL_FREE_CODE: Final = r"^(?:1(?:800|833|844|855|866|877|888)|800|[2-9][0-9]{1,2}80[08]$)"
_SHARED_COST: Final = r"shared?.?cost|cost.?shar|split.?charg|\buiscn\b"
_SAMPLE_CODES: Final = 40
"""Number of codes that are looked up in the numbering plans, which are slow to load."""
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
    name = reader.sheet.name
    hint = "Remove these rates from the deck, and settle those calls outside ledgerd"
    is_toll_free = f"(regexp_matches(destination, '{_TOLL_FREE}', 'i') OR regexp_matches(prefix, '{_TOLL_FREE_CODE}'))"
    priced = f"deck_row WHERE part = {part} AND action = 'rate' AND until_ms > 0 AND (rate <> 0 OR fee <> 0)"
    marked = db.execute(f"""SELECT line, concat_ws(' ', prefix, destination, rate_text) FROM {priced}
        AND (regexp_matches(destination, '{_REVERSED}', 'i')
            OR {is_toll_free} AND (rate < 0 OR regexp_matches(destination, '{_RECEIVED}', 'i')))
        ORDER BY line LIMIT 1""").fetchone()
    if marked is not None:
        raise InputError(UNSUPPORTED, where=describe_lines(db, reader.sheet, marked[0]), actual=marked[1], hint=hint)
    ((rates, toll_free),) = db.execute(f"SELECT count(*), count(*) FILTER ({is_toll_free}) FROM {priced}").fetchall()
    is_mostly_service = _has_mostly_service_codes(db, priced, is_toll_free)
    if not toll_free and not is_mostly_service:
        return []
    texts = [reader.sheet.title, *reader.sheet.names, *(text for text, _ in reader.stated.sentences)]
    stated = next(filter(names_reverse_charging, texts), "")
    if stated and 2 * toll_free > rates:
        raise InputError(UNSUPPORTED, where=name, actual=stated[:160], hint=hint)
    stated = next((text for text in texts if names_reverse_charging(text) and re.search(_TOLL_FREE, text.lower())), "")
    if stated := stated or _find_remark(db, reader):
        cause = f'contains the note "{stated[:160]}"'
    elif is_mostly_service:
        cause = "has mostly toll-free or shared-cost codes"
    else:
        return []
    reading = f"{Path(name).name} {cause}, but {UNSUPPORTED}, so the carrier that sends a call pays for it"
    return [note_question(reading, stated or cause)]


def _has_mostly_service_codes(db: DuckDBPyConnection, priced: str, is_toll_free: str) -> bool:
    """Return whether most codes are toll-free or shared-cost, by their names or by their numbering plans."""
    is_known = f"{is_toll_free} OR regexp_matches(destination, '{_SHARED_COST}', 'i')"
    ((known, others, sample),) = db.execute(f"""
        SELECT count(*) FILTER (is_known), count(*) FILTER (NOT is_known),
            arg_min(prefix, hash(prefix), {_SAMPLE_CODES}) FILTER (NOT is_known)
        FROM (SELECT prefix, bool_or({is_known}) AS is_known FROM {priced} GROUP BY prefix)""").fetchall()
    estimated = others * sum(map(_is_service_code, sample)) // len(sample) if sample else 0
    return bool(2 * (known + estimated) > known + others)


def _is_service_code(prefix: str) -> bool:
    """Return whether the numbers that begin with a prefix are toll-free or shared-cost in their numbering plan."""
    from phonenumbers import PhoneMetadata, region_code_for_country_code

    country = calling_code_of(prefix)
    if not country or not (national := prefix.removeprefix(country)):
        return False
    plan = PhoneMetadata.metadata_for_region_or_calling_code(int(country), region_code_for_country_code(int(country)))
    kinds = (plan.toll_free, plan.shared_cost) if plan else ()
    patterns = [kind.national_number_pattern for kind in kinds if kind and kind.national_number_pattern]
    # A shorter code, which also covers other numbers, does not match with both of these digits.
    return all(
        any(re.fullmatch(pattern, national + digit * count) for pattern in patterns for count in range(12))
        for digit in "25"
    )


def _find_remark(db: DuckDBPyConnection, reader: PriceListReader) -> str:
    """Return a cell of any column that says that a row is reverse-charged; empty if there is none."""
    cells = ", ".join(f"c{column}" for column in range(len(reader.sheet.names)))
    row = db.execute(f"""SELECT min(cell) FROM (SELECT unnest([{cells}]) AS cell FROM {reader.sheet.rows_sql()})
        WHERE regexp_matches(cell, '{_REVERSED}', 'i')""").fetchone()
    return row[0] if row and row[0] and names_reverse_charging(row[0]) else ""
