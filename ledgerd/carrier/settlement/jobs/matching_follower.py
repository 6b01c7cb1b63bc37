"""Follows a chain with partners: matches the final records of both carriers, and logs their differences.

Source: docs/settle/partners.md, "Follow the calls".
"""

from collections.abc import Sequence
from typing import Any, Final

from ledger.partner_references import ReferenceSecret
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.accounts.account_reader import AccountReader
from ledgerd.carrier.billing.accounts.block_steps import BlockStep
from ledgerd.carrier.billing.accounts.follower import AccountFollower, FollowerSettings
from ledgerd.carrier.billing.books.facts import OpenOffer
from ledgerd.carrier.billing.legs.partner_records import ChainEvent, RecordToMatch
from ledgerd.carrier.billing.terms.agreed_terms import AgreedTerms
from ledgerd.carrier.settlement.agreements.iso_rounding import announce_iso
from ledgerd.carrier.settlement.agreements.offers import offer_state
from ledgerd.carrier.settlement.calls.live_matching import LiveMatcher
from ledgerd.carrier.settlement.disputes.shift_confirmations import confirm_shifts
from ledgerd.carrier.settlement.statements.shared_accounts import SharedAccounts
from ledgerd.remote import Client

HEALTH_BYTES: Final = 1_000
OK: Final = 200
"""HTTP status of ``/healthz`` if a node is synchronised. With any other status, the node may lack blocks."""
IDLE_MS_MAX: Final = 120_000
"""Two heartbeats of an idle chain: for this long after the final block, the clock decides which records are overdue."""
LOGGED_DIFFERENCES_MAX: Final = 20
"""Maximum number of differences that a step logs. The tables have all of them."""


class MatchingFollower(AccountFollower):
    """Keeps the matched calls of the accounts with the other members of a chain."""

    def __init__(self, settlement: SharedAccounts, settings: FollowerSettings) -> None:
        """Open the tables. Raises ConfigError, StoreError, ApiFault."""
        super().__init__(settlement, settings)
        self._settlement = settlement
        self._matcher = LiveMatcher(self.tables, self._restored.look_up_numbers)
        self._overdue_ms: int | None = None
        """When the next waiting record becomes a difference."""
        self.accounts = AccountReader(settlement, self.tables, lambda: self.change_count)

    def read_open_offers(self) -> list[OpenOffer]:
        """Return the partners' offers that await our response. Raises LedgerError."""
        offers = []
        for partner in sorted(self._settlement.partners()):
            entry = self._settlement.agreement_with(partner)
            mail = self._settlement.correspondence(partner)
            for received in mail.offers:
                if received.sender == partner and offer_state(received, entry, mail) == "open":
                    offer = received.offered.offer
                    offers.append(OpenOffer(partner, offer.terms.hex(), offer.first_day, offer.expires_ms))
        return offers

    def is_bound_to(self, partner: str) -> bool:
        """Return whether we have had an agreement with a partner, or it can accept our offer. Raises LedgerError."""
        entry = self._settlement.agreement_with(partner)
        mail = self._settlement.correspondence(partner)
        offers = (each for each in mail.offers if each.sender != partner)
        return entry is not None or any(offer_state(each, entry, mail) == "open" for each in offers)

    def send_confirmations(self) -> None:
        """Tell partners what this release applies. Any thread can call this. Raises LedgerError."""
        for partner in self._agreed.unconfirmed:
            confirm_shifts(self._settlement, partner)
            announce_iso(self._settlement, partner)

    def reload_terms(self) -> None:
        """Request all messages and read the terms of all agreements again in the next step."""
        super().reload_terms()
        self._settlement.forget_lists()

    def read_call_version(self) -> tuple[int, int | None]:
        """Return a value that changes with ``change_count``, and when a record stops waiting for the partner's."""
        return self.change_count, self._overdue_ms

    def _decide_overdue_calls(self, client: Client, height: int) -> None:
        """Report calls for which the partner's record is overdue, even if an idle chain has no new blocks."""
        due_ms = self.tables.partner_record_due_ms()
        # The tables' time never goes back, so a clock that is far ahead of the chain must not set it.
        time_ms = min(now_ms(), self._final_time_ms + IDLE_MS_MAX)
        if due_ms is None or due_ms > time_ms:
            return
        if client.get_response("/healthz", bytes_max=HEALTH_BYTES)[0] == OK:
            self._add_records([], height, time_ms)

    def _is_overdue(self, time_ms: int) -> bool:
        return self._overdue_ms is not None and self._overdue_ms <= time_ms

    def _finish_step(self) -> None:
        self._overdue_ms = self.tables.partner_record_due_ms()
        super()._finish_step()

    def _use_terms(self, agreed: AgreedTerms, links: list[ReferenceSecret]) -> None:  # noqa: ARG002
        self._matcher.set_terms(agreed.terms)

    def _add_step(self, step: BlockStep, records: list[RecordToMatch], *, is_repeated: bool) -> None:
        add_records = self._matcher.add_records_again if is_repeated else self._add_records
        add_records(records, step.height, step.time_ms, step.events)

    def _add_records(
        self, records: Sequence[RecordToMatch], height: int, time_ms: int, events: Sequence[ChainEvent] = ()
    ) -> None:
        differences = list(filter(_is_billable, self._matcher.add_records(records, height, time_ms, events)))
        self._note_commit(len(records), len(events))
        for one in differences[:LOGGED_DIFFERENCES_MAX]:
            self._log.info("billing difference found", **_log_fields_of(one))
        if len(differences) > LOGGED_DIFFERENCES_MAX:
            self._log.info("further billing differences", count=len(differences) - LOGGED_DIFFERENCES_MAX)


def _is_billable(difference: dict[str, Any]) -> bool:
    """Return whether either carrier has a duration or a charge for a call."""
    return any(difference[name] for name in ("seconds_ours", "seconds_theirs", "price_ours", "price_theirs"))


def _log_fields_of(difference: dict[str, Any]) -> dict[str, str]:
    names = ("partner", "outcome", "why", "direction", "destination", "seconds_ours", "seconds_theirs", "worth")
    facts = {name: difference[name] for name in (*names, "currency", "record_ours", "record_theirs")}
    return {name: str(value) for name, value in facts.items() if value is not None}
