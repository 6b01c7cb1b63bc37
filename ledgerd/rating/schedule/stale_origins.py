"""Finds the rates for origins that a later deck would keep for too long, or close too early.

A workbook's groups and surcharges are stored as one rate for each list of callers, so a later deck continues such a
rate only if it has the same list.

Source: docs/settle/rate-decks.md, "Amendments with origins".
"""

import re
from collections.abc import Sequence

from ledgerd.rating.decks.price_conditions import CALLERS_FROM, describe_condition
from ledgerd.rating.schedule.deck_files import STAGED, DeckFile, Series
from ledgerd.rating.schedule.rates import Rate, Upload
from ledgerd.rating.schedule.tariff_rates import TariffRates, in_batches


def find_stale_origin_rate(after: TariffRates, upload: Upload, file: DeckFile, time_ms: int) -> str:
    """Return a warning if an amendment keeps a rate although it changes its basis. Raises StoreError.

    after: the rates with the amendment. time_ms: when all its rows have taken effect.
    """
    if upload.mode != "amend" or not any(other.origin_sheets for other in after.uploads.values()):
        return ""
    for batch in in_batches(Series(file.path, STAGED).prefixes()):
        for prefix, rates in sorted(after.read(batch, time_ms, time_ms + 1).items()):
            new = [rate for rate in rates if rate.upload == upload.number]
            for old in (rate for rate in rates if rate.condition and rate.upload != upload.number):
                if change := _describe_change(old, new, after.uploads[old.upload]):
                    kept = f"the earlier rate {describe_condition(old.condition)} would remain"
                    return f"the amendment {change} {prefix}, but {kept}; a full deck would replace it"
    return ""


def find_origin_rate_gap(before: TariffRates, after: TariffRates, upload: Upload, file: DeckFile) -> str:
    """Return a warning if a full deck closes a changed group's rate before its successor starts. Raises StoreError."""
    start_ms = upload.from_ms
    if upload.mode != "replace" or not upload.origin_sheets or upload.last_change_ms <= start_ms:
        return ""
    for batch in in_batches(Series(file.path, STAGED).prefixes()):
        new_rates = after.read(batch, start_ms)
        for prefix, old_rates in sorted(before.read(batch, start_ms, start_ms + 1).items()):
            rates = [rate for rate in new_rates.get(prefix, ()) if rate.condition]
            at_start = {rate.condition for rate in rates if rate.from_ms <= start_ms}
            later = {rate.condition for rate in rates} - at_start
            for closed in sorted({rate.condition for rate in old_rates} - at_start - {""}):
                if any(_overlap(closed, condition) for condition in later):
                    callers = f"the rate {describe_condition(closed)} would end before its new rate takes effect"
                    return f"the deck changes the origin groups for {prefix}, so {callers}"
    return ""


def _describe_change(old: Rate, new: Sequence[Rate], earlier: Upload) -> str:
    """Return what an amendment does to a code that should also have changed an earlier rate; empty if nothing."""
    general = next((rate for rate in new if not rate.condition), None)
    if not new or (general is not None and general.rate is None):
        return "closes or blocks"
    if any(rate.condition and _overlap(old.condition, rate.condition) for rate in new):
        return "changes the origin groups for"
    return "has no surcharge for" if general is not None and earlier.origin_sheets == "surcharges" else ""


def _overlap(first: str, second: str) -> bool:
    if first.startswith(CALLERS_FROM) != second.startswith(CALLERS_FROM):
        return True
    return not set(re.findall("[0-9]+", first)).isdisjoint(re.findall("[0-9]+", second))
