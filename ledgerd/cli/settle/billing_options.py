"""The options of ``ledgerctl agreement propose`` that say how calls are billed.

Source: docs/settle/partners.md, "Agree with a partner".
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Literal

import typer

if TYPE_CHECKING:
    from ledgerd.carrier.billing.formats.account_parts import BillingTerms


@dataclass(frozen=True, slots=True)
class BillingOptions:
    """Billing terms."""

    cycle: Annotated[
        Literal["", "day", "week", "half-month", "month"],
        typer.Option(help="Billing cycle. [default: month]", show_default=False),
    ] = ""
    billing_timezone: Annotated[
        str, typer.Option(metavar="ZONE", help="Time zone in which billing periods begin. [default: UTC]")
    ] = ""
    call_rounding: Annotated[
        str,
        typer.Option(
            metavar="N[-up]",
            help="Decimal places for each call's charge, e.g. 2, or 2-up to always round up. "
            "[default: as the decks state, or 4]",
        ),
    ] = ""
    dispute_threshold: Annotated[
        str, typer.Option(metavar="AMOUNT", help="Only a difference above this amount can be disputed.")
    ] = ""
    dispute_threshold_percent: Annotated[
        str, typer.Option(metavar="PERCENT", help="Only a difference above this share of the charges can be disputed.")
    ] = ""
    their_currency: Annotated[
        str, typer.Option(help="Currency of --their-prices, if it differs from that of your own rates.")
    ] = ""
    notice_days: Annotated[
        int | None,
        typer.Option(min=0, max=366, help="Days of notice for rate increases. Required for later rate notices."),
    ] = None


def describe_billing(billing: BillingTerms) -> dict[str, str]:
    """Return billing terms as facts to print."""
    from ledgerd.rating.money import format_amount

    percent = f"{billing.threshold_ppm / 10_000:g}%"
    has_threshold = billing.threshold or billing.threshold_ppm
    return {
        "billing cycle": f"{billing.cycle}, time zone {billing.zone}",
        "dispute threshold": f"{format_amount(billing.threshold)} and {percent} of the charges"
        if has_threshold
        else "none",
        "rate notices": "not allowed"
        if billing.notice_days is None
        else f"{billing.notice_days} days' notice for increases",
    }
