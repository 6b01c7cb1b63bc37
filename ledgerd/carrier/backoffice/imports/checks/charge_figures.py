"""Words by how much a switch's own charges differ from those by the carrier's rates.

Source: docs/connect/import.md, "The switch's own charges".
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from decimal import Decimal
from fractions import Fraction
from typing import Final

from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.mediation.routed_calls.quotes import Quote
from ledgerd.cdr.files.file_summary import ChargeFigures
from ledgerd.rating.money import format_total

NAMED_ACCOUNTS_MAX: Final = 3
FACTOR_TOLERANCE: Final = Fraction(3, 100)
"""Allows for the rounding of each call."""
_UNIT_FACTORS: Final[dict[int, dict[str, str]]] = {
    10: {"billed durations": "tenths of a second"},
    60: {"charges": "rates per second and per minute", "billed durations": "seconds and minutes"},
    100: {"charges": "cents and whole currency units"},
    1_000: {"charges": "thousandths of the currency", "billed durations": "milliseconds"},
    6_000: {},
    10_000: {},
    100_000: {},
    1_000_000: {"charges": "millionths of the currency"},
}


def describe_figures(figures: Iterable[ChargeFigures]) -> str:
    """Return sentences about the accounts that differ most, each after a space."""
    accounts = defaultdict[tuple[str, str], list[ChargeFigures]](list)
    for each in figures:
        accounts[each.partner, each.currency].append(each)
    ranked = sorted(accounts.values(), key=lambda own: -sum(abs(each.switch_units - each.units) for each in own))
    more = len(ranked) - NAMED_ACCOUNTS_MAX
    rest = f" There are also differences in {format_count(more, 'other account')}." if more > 0 else ""
    return "".join(map(_describe_account, ranked[:NAMED_ACCOUNTS_MAX])) + rest


def value_differences(files: Sequence[Sequence[ChargeFigures]]) -> Sequence[Quote | None]:
    """Return the estimated difference for all calls of each file; None for all unless they can be added up."""
    currencies = {each.currency for figures in files for each in figures}
    if len(currencies) != 1 or not all(map(_has_differences, files)):
        return [None] * len(files)
    return [Quote(_difference_of(figures), figures[0].currency) for figures in files]


def _has_differences(figures: Sequence[ChargeFigures]) -> bool:
    return bool(figures) and all(each.difference_units for each in figures)


def _difference_of(figures: Iterable[ChargeFigures]) -> int:
    return sum(each.step * each.difference_units for each in figures)


def _describe_account(figures: Sequence[ChargeFigures]) -> str:
    units = sum(each.switch_units for each in figures), sum(each.units for each in figures)
    seconds = sum(each.switch_seconds for each in figures), sum(each.seconds for each in figures)
    pairs = [[f"{Decimal(format_total(own)):,} {figures[0].currency}" for own in units]] if any(units) else []
    pairs += [[format_count(own, "billed second") for own in seconds]] if any(seconds) else []
    compared = "; ".join(f"{theirs} by the switch and {ours} by your rates" for theirs, ours in pairs)
    calls = format_count(sum(each.calls for each in figures), "compared call")
    is_sample = any(each.step > 1 for each in figures)
    text = f" For {'a sample of ' * is_sample}{calls} with {figures[0].partner}: {compared}."
    if _has_differences(figures):
        difference = f"{Decimal(format_total(_difference_of(figures))):,} {figures[0].currency}"
        text += f" For all calls, the differences add up to {'about ' * is_sample}{difference}."
    return text + _describe_factor(*units, noun="charges") + _describe_factor(*seconds, noun="billed durations")


def _describe_factor(theirs: int, ours: int, *, noun: str) -> str:
    """Return a sentence after a space if two totals differ by a factor that a wrong unit explains."""
    smaller, larger = sorted((theirs, ours))
    for factor, causes in _UNIT_FACTORS.items():
        if smaller > 0 and abs(larger - factor * smaller) <= FACTOR_TOLERANCE * factor * smaller:
            ratio = f"{factor:,} times" if theirs > ours else f"1/{factor:,} of"
            cause = f", such as {causes[noun]}" if noun in causes else ""
            return f" The switch's {noun} are about {ratio} yours, which suggests different units{cause}."
    return ""
