"""Decides what each sheet of a deck is for."""

from collections.abc import Sequence
from typing import NamedTuple

from ledgerd.rating.decks.workbook.sheets import GROUP_WORDS, SURCHARGE_WORDS, Sheet, name_key


class NamedCodes(NamedTuple):
    """A sheet with the codes of the destinations that the rates name."""

    sheet: Sheet
    name_column: int
    priced_column: int
    """The column of the main sheet that has the same names."""


class SheetRoles(NamedTuple):
    """The sheets of a deck by their purpose. Any other sheet is not used."""

    main: Sheet
    codes: NamedCodes | None
    changes: list[Sheet]
    groups: list[Sheet]
    """They list the callers of each origin."""
    prices: list[Sheet]
    """They may have rates or surcharges by origin."""


def assign_roles(sheets: Sequence[Sheet]) -> SheetRoles:
    """Return the purpose of each sheet. The first is the main one if no other has better signs of it."""
    main = max(sheets, key=_rank_as_main)
    others = [sheet for sheet in sheets if sheet is not main and sheet.topic != "reverse" and sheet.sample]
    changes = [sheet for sheet in others if _has_changes(sheet)]
    lists = [sheet for sheet in others if not sheet.price_columns and sheet not in changes]
    codes = _find_named_codes(main, [sheet for sheet in lists if sheet.called_code_columns and not sheet.topic])
    return SheetRoles(
        main=main,
        codes=codes,
        changes=[sheet for sheet in changes if codes is None or sheet is not codes.sheet],
        groups=[sheet for sheet in lists if (codes is None or sheet is not codes.sheet) and _may_list_groups(sheet)],
        prices=[sheet for sheet in others if sheet.price_columns and sheet not in changes],
    )


def _rank_as_main(sheet: Sheet) -> tuple[bool, ...]:
    has_rates = bool(
        sheet.price_columns and (sheet.code_columns or sheet.destination_columns or sheet.table.is_unnamed)
    )
    only_surcharges = all(SURCHARGE_WORDS.search(sheet.words[column]) for column in sheet.price_columns)
    names_all_origins = any(all(row[column] for row in sheet.sample) for column in sheet.origin_columns)
    return (
        has_rates,
        has_rates and not only_surcharges,
        has_rates and not sheet.topic,
        has_rates and not names_all_origins,
        has_rates and not sheet.is_local,
    )


def _has_changes(sheet: Sheet) -> bool:
    return sheet.topic in {"changes", "closed"} and bool(sheet.called_code_columns) and not sheet.origin_columns


def _may_list_groups(sheet: Sheet) -> bool:
    is_about_origins = sheet.topic in {"origin", "surcharge"} or bool(sheet.origin_columns)
    return is_about_origins or bool(GROUP_WORDS.search(" ".join([sheet.title, *sheet.words])))


def _find_named_codes(main: Sheet, candidates: Sequence[Sheet]) -> NamedCodes | None:
    """Return the sheet that has codes for most of the main sheet's destinations, if that has none of its own."""
    if set(main.called_code_columns).difference(main.fields.get("country", ())):
        return None
    best = None
    best_rank = (0, 0)
    for priced_column in set(main.text_columns).difference(main.origin_columns):
        priced = {name_key(row[priced_column]) for row in main.sample} - {""}
        for sheet in candidates:
            for column in set(sheet.text_columns).difference(sheet.origin_columns):
                shared = len(priced.intersection(map(name_key, sheet.values(column))))
                # Of a country and a destination, the destination has more different names.
                if 2 * shared >= len(priced) and (rank := (shared, -priced_column)) > best_rank:
                    best = NamedCodes(sheet, column, priced_column)
                    best_rank = rank
    return best
