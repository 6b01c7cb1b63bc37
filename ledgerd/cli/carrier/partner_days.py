"""Resolves ``today`` and ``yesterday`` for commands that name a partner of the carrier."""

from pathlib import Path

from ledgerd.cli.common.carrier_defaults import choose_chain
from ledgerd.cli.common.day_names import billing_today, resolve_days


def resolve_partner_days(text: str, home: Path | None, partner: str) -> str:
    """Like ``resolve_days``, for the billing days with a partner of the carrier's running service."""

    def find_today() -> int:
        from ledgerd.cli.settle.agreement import SettlementOptions

        chain = choose_chain(home, "", partner)
        token = chain.carrier.read_admin_token()
        options = SettlementOptions(
            chain.submit_key, chain.member_secret, folder=chain.settlement, node=[chain.api_url], token=token
        )
        return billing_today(options.open(), partner)

    return resolve_days(text, find_today)
