"""The terms of all accounts on a chain, and from when their calls can be read."""

from collections.abc import Sequence
from typing import NamedTuple

from ledger.partner_references import ReferenceSecret
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.terms.partner_terms import (
    PartnerTerms,
    Reassigned,
)


class AgreedTerms(NamedTuple):
    """The terms of all agreements, and a sentence for each agreement whose terms are missing."""

    terms: list[PartnerTerms]
    problems: list[str]
    reassigned: Reassigned
    first_height: int | None
    """The block with the first offer; None if there is none."""
    unconfirmed: Sequence[str] = ()
    """The partners that wait for us to confirm a shift of their times, or our support of ISO 4217 decimals."""
    unreadable: Sequence[str] = ()
    """The partners whose journal or rates are damaged."""

    def starts(self, links: Sequence[ReferenceSecret]) -> dict[tuple[str, int], int]:
        """Return from when the calls of each agreement can be read: from its start, unless keys were deleted."""
        terms = {(each.partner, each.agreement): each for each in self.terms}
        return {
            name: terms[name].start_ms if name in terms and terms[name].first_day == link.day else link.day * DAY_MS
            for link in links
            for name in [(link.member_id, link.number)]
        }

    def first_days(self, links: Sequence[ReferenceSecret]) -> dict[str, int]:
        """Return for each partner the first day in UTC whose records can be read."""
        latest_first = sorted(self.starts(links).items(), key=lambda item: -item[1])
        return {partner: start_ms // DAY_MS for (partner, _), start_ms in latest_first}
