"""The options of ``ledger-settle agreement propose`` that say how calls are billed.

Source: docs/settle/partners.md, "Agree with a partner".
"""

from __future__ import annotations

from dataclasses import astuple, dataclass
from typing import TYPE_CHECKING, Annotated, Literal

import typer

if TYPE_CHECKING:
    from ledgerd.settlement.documents.account_messages import BillingTerms


@dataclass(frozen=True, slots=True)
class BillingOptions:
    """Billing terms. An offer without any of them can be accepted by a partner that runs release 1.0.0."""

    cycle: Annotated[
        Literal["", "day", "week", "half-month", "month"],
        typer.Option(help="Billing cycle. [default: month]", show_default=False),
    ] = ""
    billing_timezone: Annotated[
        str, typer.Option(metavar="ZONE", help="Time zone in which billing periods begin. [default: UTC]")
    ] = ""
    call_rounding: Annotated[
        str, typer.Option(metavar="N[-up]", help="Decimals of each call's charge, e.g. 2 or 2-up. [default: 4]")
    ] = ""
    dispute_threshold: Annotated[
        str, typer.Option(metavar="AMOUNT", help="Only a difference above this amount can be disputed.")
    ] = ""
    dispute_threshold_percent: Annotated[
        str, typer.Option(metavar="PERCENT", help="Only a difference above this share of the charges can be disputed.")
    ] = ""
    their_currency: Annotated[
        str, typer.Option(help="Currency of --their-prices, if it is not that of your own prices.")
    ] = ""
    notice_days: Annotated[
        int | None,
        typer.Option(min=0, max=366, help="Allow rate notices, with this many days of notice for increases."),
    ] = None

    def call_places(self) -> int:
        """Return the decimals of a call's charge. Raises ConfigError."""
        from ledgerd.settlement.prices.increments import parse_rounding_option

        return parse_rounding_option(self.call_rounding or "4").places

    def to_terms(self, currencies: list[str]) -> BillingTerms | None:
        """Return the billing terms; None if all have their defaults. Raises ConfigError.

        currencies: the one in which each carrier charges, in the order of their names.
        """
        import secrets

        from ledger.errors import ConfigError
        from ledgerd.cdr.platforms.local_times import parse_zone
        from ledgerd.settlement.documents.account_messages import BillingTerms
        from ledgerd.settlement.money import parse_amount
        from ledgerd.settlement.periods import is_known_zone
        from ledgerd.settlement.prices.increments import parse_rounding_option

        if all(value in {"", None} for value in astuple(self)) and len(set(currencies)) == 1:
            return None
        zone = str(parse_zone(self.billing_timezone or "UTC", "--billing-timezone"))
        if not is_known_zone(zone):
            raise ConfigError("unknown time zone", "--billing-timezone", "e.g. Europe/Vienna", self.billing_timezone)
        # An amount has four decimals, so a percentage parsed like one is in millionths.
        ppm = parse_amount(self.dispute_threshold_percent.removesuffix("%") or "0", "--dispute-threshold-percent")
        if ppm > 1_000_000:
            raise ConfigError("must be between 0 and 100", where="--dispute-threshold-percent")
        return BillingTerms(
            salt=secrets.token_bytes(32),
            cycle=self.cycle or "month",
            zone=zone,
            currencies=currencies,
            rounding="up" if parse_rounding_option(self.call_rounding or "4").is_up else "half-up",
            threshold_ppm=ppm,
            threshold=parse_amount(self.dispute_threshold or "0", "--dispute-threshold"),
            notice_days=self.notice_days,
        )


def describe_billing(billing: BillingTerms) -> dict[str, str]:
    """Return billing terms as facts to print."""
    from ledgerd.settlement.money import format_amount

    percent = f"{billing.threshold_ppm / 10_000:g}%"
    has_threshold = billing.threshold or billing.threshold_ppm
    return {
        "billing cycle": f"{billing.cycle}, time zone {billing.zone}",
        "dispute threshold": f"{format_amount(billing.threshold)} and {percent} of the charges"
        if has_threshold
        else "none",
        "rate notices": "not allowed"
        if billing.notice_days is None
        else f"{billing.notice_days} days before an increase",
    }
