"""The figures of a group of calls, calculated from its sums.

Source: docs/settle/traffic.md, "The figures".
"""

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from ledgerd.carrier.assurance.traffic.conversion import MARGIN, WITH_FACTORS, format_sum
from ledgerd.rating.money import CALL_PLACES

MJ_PER_WH: Final = 3_600_000
UG_PER_G: Final = 1_000_000
UNEXPLAINED_SHARE_MAX: Final = 0.01
"""If more attempts failed without a recorded cause, the NER is unknown."""
_IS_CONVERTED: Final = "revenue_factor IS NOT NULL AND cost_factor IS NOT NULL"
_PLAIN: Final = (
    "attempts answered delivered unexplained seconds timed post_dial_ms measured mos_milli bad energy_mj co2_ug"
)
_SUMS: Final = {name: name for name in _PLAIN.split()} | {
    "revenue": "revenue * revenue_factor",
    "cost": "cost * cost_factor",
    "margin": MARGIN,
    "margin_revenue": f"if({_IS_CONVERTED}, (revenue - unpaired_revenue) * revenue_factor, 0)",
    "margin_calls": f"if({_IS_CONVERTED}, answered - unpaired, 0)",
    "sold_seconds": "if(revenue_factor IS NULL, 0, seconds - unsold_seconds)",
    "bought_seconds": "if(cost_factor IS NULL, 0, seconds - unbought_seconds)",
    "unconverted": "if(revenue <> 0 AND revenue_factor IS NULL OR cost <> 0 AND cost_factor IS NULL, 1, 0)",
}


class ScaleQuality(msgspec.Struct, frozen=True):
    """The voice quality of the calls that were measured on one scale. Different scales cannot be compared."""

    scale: str
    """Method, kind and band of the MOS, such as ``g107,cq,narrowband``."""
    calls: int
    mean: float
    bad_percent: float | None
    """The share of these calls with a MOS below 3.6."""
    bad_calls: int


class TrafficFigures(msgspec.Struct, frozen=True, kw_only=True):
    """The figures of some calls. A figure is null if no call has what it needs."""

    key: dict[str, str]
    """The group's value for each grouping."""
    attempts: int
    answered: int
    seconds: int
    asr_percent: float | None
    ner_percent: float | None
    acd_seconds: float | None
    post_dial_ms: float | None
    mos: list[ScaleQuality]
    unmeasured_percent: float | None
    """The share of answered calls without a MOS."""
    whole_call_percent: float | None
    """The share of the measured calls whose MOS is that of the whole call, and not of the report's ``mos_side``."""
    revenue: str | None
    cost: str | None
    margin: str | None
    """Of the calls that have both a revenue and a cost."""
    margin_percent: float | None
    calls_without_margin: int
    lacks_exchange_rate: bool
    """Whether revenue or cost leaves out amounts in another currency."""
    revenue_per_minute: str | None
    cost_per_minute: str | None
    energy_wh: float | None
    co2e_g: float | None


def _sums_for(side: str, *, counts_failovers: bool) -> dict[str, str]:
    """Return the SQL of each sum in a view of customers or of suppliers, or of whole calls if ``side`` is empty."""
    sums = _SUMS | {"whole_call": f"measured - {side}_rated" if side else "measured"}
    if side:
        sums |= {"mos_milli": f"mos_milli + {side}_gain_milli", "bad": f"bad - {side}_cleared"}
    # Where failed attempts count separately, a delay does not include them.
    return sums if counts_failovers else sums | {"post_dial_ms": "post_dial_ms + failover_ms"}


def figures_sql(sums: str, keys: Mapping[str, str], side: str, *, counts_failovers: bool) -> str:
    """Return the query for the rows that ``figures_of`` takes. keys: the SQL of each grouping, by its name."""
    summed = _sums_for(side, counts_failovers=counts_failovers)
    by_scale = [*(f"{sql} AS key_{name}" for name, sql in keys.items()), "mos_scale"]
    by_scale += (f"sum({sql}) AS {name}" for name, sql in summed.items())
    whole = [*(f"key_{name}" for name in keys), *(f"coalesce(sum({name}), 0) AS {name}" for name in summed)]
    return f"""SELECT list((mos_scale, measured, mos_milli, bad)) FILTER (measured > 0) AS scales, {", ".join(whole)}
        FROM (SELECT {", ".join(by_scale)} FROM {sums} sums {WITH_FACTORS} GROUP BY ALL) GROUP BY ALL"""


def figures_of(row: Mapping[str, Any], currency: str) -> TrafficFigures:
    """Return the figures for a row of ``figures_sql``."""
    attempts = row["attempts"]
    answered = row["answered"]
    has_causes = row["unexplained"] <= UNEXPLAINED_SHARE_MAX * attempts
    scales = [
        ScaleQuality(
            scale, calls, mean=round(mos_milli / calls / 1000, 3), bad_percent=_ratio(100 * bad, calls), bad_calls=bad
        )
        for scale, calls, mos_milli, bad in row["scales"] or ()
    ]
    return TrafficFigures(
        key={name.removeprefix("key_"): value for name, value in row.items() if name.startswith("key_")},
        attempts=attempts,
        answered=answered,
        seconds=row["seconds"],
        asr_percent=_ratio(100 * answered, attempts),
        ner_percent=_ratio(100 * row["delivered"], attempts) if has_causes else None,
        acd_seconds=_ratio(row["seconds"], answered),
        post_dial_ms=_ratio(row["post_dial_ms"], row["timed"]),
        mos=sorted(scales, key=lambda each: (-each.calls, each.scale)),
        unmeasured_percent=_ratio(100 * (answered - row["measured"]), answered),
        whole_call_percent=_ratio(100 * row["whole_call"], row["measured"]),
        revenue=format_sum(row["revenue"], currency) if row["sold_seconds"] or row["revenue"] else None,
        cost=format_sum(row["cost"], currency) if row["bought_seconds"] or row["cost"] else None,
        margin=format_sum(row["margin"], currency) if row["margin_calls"] else None,
        margin_percent=_ratio(100 * row["margin"], row["margin_revenue"]),
        calls_without_margin=answered - row["margin_calls"],
        lacks_exchange_rate=row["unconverted"] > 0,
        revenue_per_minute=_per_minute(row["revenue"], row["sold_seconds"]),
        cost_per_minute=_per_minute(row["cost"], row["bought_seconds"]),
        energy_wh=round(row["energy_mj"] / MJ_PER_WH, 6) if row["energy_mj"] else None,
        co2e_g=row["co2_ug"] / UG_PER_G if row["energy_mj"] else None,
    )


def _ratio(part: float, whole: float) -> float | None:
    return round(part / whole, 1) if whole else None


def _per_minute(units: float, seconds: int) -> str | None:
    amount = units / 10**CALL_PLACES
    minutes = seconds / 60
    return f"{amount / minutes:.5f}" if seconds else None
