"""The terms that a level adds to the voters' condition, so that a figure without evidence is bad.

They are ordinary conditions in the level's text. Every release therefore counts them alike, and they are recognised
by their form alone.

Source: docs/spec/rules.md, "Service levels".
"""

from collections.abc import Collection, Iterator
from decimal import Decimal
from typing import Final, NamedTuple

from ledger.rules.written_rule_compiler import RuleNode, parse_rule
from ledgerd.governance.rule_translation import ANSWERED, DURATION

DEFAULT_POWER_MW: Final = 2_500
"""The device and the network of a member that has only named its country."""


class Term(NamedTuple):
    """A further reason for which a call is bad.

    Attributes:
        title: names the calls in a table. words: continue "A covered call is bad if".
    """

    text: str
    title: str
    words: str


class Safeguards(NamedTuple):
    """What the voters require of the figures.

    Attributes:
        least_power_mw, least_intensity_mg_per_kwh: 0 for no floor. None: the voters have not chosen one.
        unmeasured_max_ppm: the share of records that may have neither quality nor energy; None: they are bad.
    """

    needs_evidence: bool = True
    least_power_mw: int = DEFAULT_POWER_MW
    least_intensity_mg_per_kwh: int | None = None
    unmeasured_max_ppm: int | None = None


# Several adapters report one sample for any MOS, so one proves nothing.
_MOS: Final = Term(
    "(packets_sent + packets_received == 0 and quality.samples < 2)",
    "MOS without packets",
    "it has a MOS, but no packets and at most one sample",
)
# A record cannot say that one of these three figures is unknown, and has 0 instead. FreeSWITCH measures loss without
# counting expected packets, but reports neither jitter nor a round trip.
_LOSS: Final = Term(
    '(quality.packets_expected + quality.mean.rtt_us + quality.mean.loss_ppm == 0 and quality.method != "freeswitch")',
    "loss not measured",
    "its loss is 0 without expected packets or a round trip, unless FreeSWITCH measured it",
)
_JITTER: Final = Term(
    "quality.packets_expected + quality.mean.rtt_us + quality.mean.jitter_us == 0",
    "jitter not measured",
    "its jitter is 0 without expected packets or a round trip",
)
_DELAY: Final = Term("quality.mean.rtt_us == 0", "no round trip", "it has no round trip")
_EVIDENCE: Final = {
    _MOS: {"mos_milli", "r_milli"},
    _LOSS: {"loss_ppm", "packets_lost", "loss_events"},
    _JITTER: {"jitter_us"},
    _DELAY: {"rtt_us"},
}
"""Each term, with the fields of a quality that need it."""
CARBON_FIELD: Final = "energy.co2_ug"
_ENERGY_FIELDS: Final = frozenset({"energy.device_mj", "energy.network_mj", "energy.server_mj", CARBON_FIELD})


def format_thousandths(value: int) -> str:
    """Return milliwatts as watts, or milligrams as grams, exactly."""
    return f"{Decimal(value) / 1_000:,f}"


def _power_floor(power_mw: int, *, covers_unanswered: bool) -> Term:
    # Both parts are rounded to the nearest millijoule, so their sum is never below the product rounded down.
    text = f"energy.device_mj + energy.network_mj < {power_mw:_} * ({DURATION.expression}) // 1_000"
    watts = format_thousandths(power_mw)
    words = f"it assumes less than {watts} W for the device and the network together"
    return Term(f"({ANSWERED} and {text})" if covers_unanswered else text, f"below {watts} W", words)


def _grid_floor(mg_per_kwh: int) -> Term:
    words = f"it claims a grid with less than {format_thousandths(mg_per_kwh)} g CO2e per kWh"
    return Term(f"energy.intensity_mg_per_kwh < {mg_per_kwh:_}", "grid too clean", words)


def uses_energy(fields: Collection[str]) -> bool:
    """Return whether some of these fields depend on a member's assumptions about power."""
    return not _ENERGY_FIELDS.isdisjoint(fields)


def terms_for(fields: Collection[str], safeguards: Safeguards, *, covers_unanswered: bool) -> list[Term]:
    """Return the terms for a condition that names these fields."""
    figures = {path.rpartition(".")[2] for path in fields if path.startswith("quality.")}
    terms = [term for term, needing in _EVIDENCE.items() if safeguards.needs_evidence and needing & figures]
    if _DELAY in terms:
        # It matches every call that these two match, and a rule has little room.
        terms = [term for term in terms if term not in {_LOSS, _JITTER}]
    if uses_energy(fields) and safeguards.least_power_mw:
        terms.append(_power_floor(safeguards.least_power_mw, covers_unanswered=covers_unanswered))
    if CARBON_FIELD in fields and safeguards.least_intensity_mg_per_kwh:
        terms.append(_grid_floor(safeguards.least_intensity_mg_per_kwh))
    return terms


def term_of(node: RuleNode) -> Term | None:
    """Return the term that has exactly the form of a condition, if any."""
    candidates = [*_EVIDENCE]
    for number in _numbers(node):
        candidates += [_power_floor(number, covers_unanswered=guarded) for guarded in (False, True)]
        candidates.append(_grid_floor(number))
    return next((term for term in candidates if parse_rule(term.text) == node), None)


def _numbers(node: RuleNode) -> Iterator[int]:
    if node.sign == "number":
        yield int(node.value)
    for part in node.parts:
        yield from _numbers(part)
