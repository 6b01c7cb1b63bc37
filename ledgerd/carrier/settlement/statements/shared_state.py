"""The account with a partner on a chain at one moment, with its disputes and notes. Two signatures close a period.

Source: docs/settle/balances.md, "How calls are billed".
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from functools import cached_property, partial

import msgspec

from ledger.errors import ConfigError
from ledger.state import disputes
from ledger.state.agreements import pair_of
from ledger.state.disputes import is_over
from ledger.state.statements import DAYS_KEPT, DAYS_KEPT_OF_MONTHS, StatementDigest, is_month
from ledger.state_entries import DisputeStage
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.books.facts import OpenAmount
from ledgerd.carrier.billing.formats.account_parts import StatementDetails
from ledgerd.carrier.billing.formats.statement import StatementWithSecret, statement_digest
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.postings.books import Basis, Books, RateChange, Ruling
from ledgerd.carrier.billing.postings.entries import other_side
from ledgerd.carrier.billing.postings.lines import ID_DIGITS_SHOWN
from ledgerd.carrier.billing.postings.obstacles import (
    ASK_FOR_NEW_STATEMENT,
    find_disagreements,
    find_gaps,
    find_overcharges,
    find_unconfirmed,
)
from ledgerd.carrier.billing.postings.posting import Draft, deviation
from ledgerd.carrier.billing.postings.views import Account, Gap, Obstacle
from ledgerd.carrier.billing.statements.account_doubts import find_assumed_directions
from ledgerd.carrier.billing.statements.account_state import AccountState, first_day_after_deletion
from ledgerd.carrier.billing.statements.refusals import raise_first
from ledgerd.carrier.billing.statements.shared_particulars import store_particulars
from ledgerd.carrier.billing.statements.statement_history import SentStatement
from ledgerd.carrier.billing.sums.account_calls import read_events
from ledgerd.carrier.settlement.agreements.iso_rounding import is_iso_agreed
from ledgerd.carrier.settlement.agreements.reference_key_deletion import deletion_reports, reference_keys_deleted_before
from ledgerd.carrier.settlement.agreements.terms_reader import accepted_offers, read_partner_terms
from ledgerd.carrier.settlement.history.dispute_history import DisputeCase, make_rulings, read_disputes
from ledgerd.carrier.settlement.history.note_history import find_notes, summarize_note
from ledgerd.carrier.settlement.history.notice_history import notices_of
from ledgerd.carrier.settlement.history.shared_corrections import SharedCorrections
from ledgerd.carrier.settlement.history.shared_statements import SharedStatements, chain_days
from ledgerd.carrier.settlement.messages.encrypted_messages import MessageContents
from ledgerd.carrier.settlement.messages.partner_messages import CarryOver
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from ledgerd.carrier.settlement.statements.shared_doubts import find_shared_doubts
from ledgerd.carrier.settlement.statements.shortened_numbers import count_shortened_numbers
from ledgerd.carrier.settlement.statements.statement_messages import (
    PRICE_MESSAGES_MAX,
    has_unreported_revisions,
    last_revision_height,
    list_unreported_prices,
    signed_step,
)
from ledgerd.rating.money import round_total
from ledgerd.rating.periods import Days, format_day, format_period


class SharedAccountState(AccountState):
    """The account with another member of a chain.

    Attributes:
        mail: the messages between the two.
        notes: their credit and debit notes.
    """

    history: SharedStatements

    def __init__(self, settlement: SettlementClient, tables: DatabaseReader, partner: str, final_height: int) -> None:
        """Raises LedgerError."""
        own = settlement.member_id
        self._settlement = settlement
        self._events = read_events(tables, partner)
        # The state is read before the messages, so that none is missing that it names.
        periods = settlement.statements_with(partner)
        entry = settlement.agreement_with(partner)
        self.mail = settlement.correspondence(partner)
        self._links = [link for link in settlement.key_store.read_reference_keys() if link.member_id == partner]
        terms, _ = read_partner_terms(own, partner, self._links, entry, self.mail, self._events)
        self.notes = find_notes(self.mail)
        history = SharedStatements(pair_of(own, partner), self.mail, periods, self._events, lambda: self.rulings)
        super().__init__(settlement, partner, terms, history)
        self._use_calls(tables, final_height)

    @cached_property
    def cases(self) -> list[DisputeCase]:
        """Return all disputes, the earliest first."""
        return read_disputes(self._settlement, self.partner, self.mail, accepted_offers(self._events, self.partner))

    @cached_property
    def rulings(self) -> list[Ruling]:
        """Return what the disputes mean for the account."""
        return make_rulings(self.cases, self.mail)

    def _find_billed_before(self, days: Days, basis: Basis) -> Iterator[Obstacle]:
        """Yield the obstacle for calls that a statement would bill, on days that a closed predecessor has billed."""
        messages = self.mail.account_messages(CarryOver)
        cuts = [cut for _, message, cut in messages if message.sender != self.partner]
        billed = [(first, last) for cut in cuts[-1:] for first, last, _ in cut.statements]
        for group in self.books.groups if billed else ():
            is_due = days[0] <= group.day <= days[1] or group.day in self.books.closed_by
            if is_due and group.counted(basis).calls and any(first <= group.day <= last for first, last in billed):
                text = f"{format_day(group.day)} contains calls, but was already billed on the closed chain"
                yield Obstacle(
                    "overlap",
                    text,
                    (
                        "Withdraw these calls. If any of them really arrived late, settle them with a credit or "
                        "debit note"
                    ),
                )
                return

    def _find_missing_awards(self) -> Iterator[Obstacle]:
        for case in self.cases:
            if is_over(case.state) and case.claim is not None and case.result is None:
                text = (
                    f"the arbiter's award in dispute {case.state.dispute_id.hex()[:ID_DIGITS_SHOWN]} has not "
                    "been received"
                )
                yield Obstacle("unread", text, "Ask the arbiter or the partner for the award file, and submit it")

    def _disputed_records(self) -> set[str]:
        return {record for ruling in self.rulings for call in ruling.calls for record in call.records if record}

    def _collect_books(self) -> Books:
        changes = [change for terms in self.terms for change in terms.changes if change.is_rate]
        notices = {sent.id for terms in self.terms for sent in notices_of(terms)}
        return replace(
            super()._collect_books(),
            rulings=self.rulings,
            notes=[case.entry for case in self.notes if case.entry is not None],
            rate_changes=[RateChange(change.height, change.first_day, change.key in notices) for change in changes],
        )

    def list_deletion_reports(self) -> list[tuple[int, int]]:
        """Return the reports of both carriers."""
        return [report for member in self.members for report in deletion_reports(self.mail, member)]

    def _keys_deleted_before(self) -> int:
        reported = (reference_keys_deleted_before(self.mail, member) for member in self.members)
        first_day = min((offer.first_day for _, offer in accepted_offers(self._events, self.partner)), default=0)
        return max(*reported, first_day_after_deletion(self._links, first_day))

    @property
    def has_iso_totals(self) -> bool:
        """Whether both carriers support them."""
        return is_iso_agreed(self.mail)

    def _find_uncertain_amounts(self, days: Days, draft: Draft) -> Iterable[Obstacle]:
        return *self._find_missing_awards(), *find_gaps(draft), *find_unconfirmed(draft, self.threshold_on(days[1]))

    def _find_conflicts(self, days: Days, draft: Draft, received: SentStatement | None) -> Iterator[Obstacle]:
        threshold = self.threshold_on(days[1])
        yield from self._find_billed_before(days, Basis(self.own) if received is None else received.basis)
        if received is None:
            yield from find_overcharges(draft, threshold)
            return
        is_outdated = bool(deviation(draft.entries, received.entries)) and self._has_changed_since(received, draft)
        count = partial(count_shortened_numbers, self)
        disagreements = list(
            find_disagreements(draft, received.entries, threshold, is_outdated=is_outdated, count_shortened=count)
        )
        if draft.billed_height > received.cut_off and all(obstacle.code != "stale" for obstacle in disagreements):
            text = "the statement is out of date: some of its calls were recorded after it was created"
            disagreements.append(Obstacle("stale", text, ASK_FOR_NEW_STATEMENT))
        is_ours = received.basis.sender == self.own
        for obstacle in disagreements:
            is_ours_to_renew = is_ours and obstacle.code == "stale"
            yield msgspec.structs.replace(obstacle, hint="Send a new statement") if is_ours_to_renew else obstacle

    def _has_changed_since(self, sent: SentStatement, draft: Draft) -> bool:
        heights = [self.history.last_agreed_height, *(case.height for case in self.notes)]
        made_ms = sent.time_ms if sent.details is None else sent.details.time_ms
        return (
            super()._has_changed_since(sent, draft)
            or (sent.details is not None and max(heights) > sent.cut_off)
            or any(is_over(case.state) and case.state.changed_ms > made_ms for case in self.cases)
            or self._has_outdated_prices(sent)
        )

    def _has_outdated_prices(self, sent: SentStatement) -> bool:
        """Return whether its sender lacked the present prices of calls whose number only the other carrier knows.

        Such a call can count in any period, whoever stated that: as a late call, or after a claim has lapsed.
        """
        other = other_side(sent.basis.sender)
        if last_revision_height(self.mail, self.members[other], other) > sent.cut_off:
            return True
        return other == self.own and has_unreported_revisions(
            self.tables, self.members[self.own], self.partner, self.mail, (0, now_ms() // DAY_MS + 1)
        )

    def find_doubts(self, days: Days | None = None) -> Iterator[Gap]:
        """Yield why the amount of an open period is in doubt; with None, why any amount of the account is."""
        yield from find_assumed_directions(self, days)
        yield from find_shared_doubts(self, self.mail, days)

    def check_signable(self, days: Days, draft: Draft, *, is_overridden: bool) -> list[Obstacle]:
        """Raise LedgerError if a draft rests on the partner's figures alone, or is too old for the chain."""
        if not is_overridden:
            # The partner could agree at once to a statement that is sent only for a dispute.
            raise_first(find_unconfirmed(draft, self.threshold_on(days[1])))
        _check_age(days)
        return []

    def sign(
        self, stated: StatementWithSecret, details: StatementDetails, actor: str, overrides: Sequence[str]
    ) -> None:
        """Send a statement to the partner, and record its digest on the chain. Raises LedgerError."""
        period = stated.statement.period
        digest = statement_digest(stated.statement)
        days = period.first_day, period.last_day
        store_particulars(self._settlement.folder, self, SentStatement(digest, stated.statement, details))
        # The partner needs these prices for the closed periods as well, which a new rate may have changed.
        known = [days, *(each.days for each in self.closed.in_force)]
        span = min(first for first, _ in known), max(last for _, last in known)
        prices = list_unreported_prices(self.tables, self.members[self.own], self.partner, lambda: self.mail, span)
        messages = [
            MessageContents(account=details),
            MessageContents(stated=stated),
            signed_step(digest, "send", actor, overrides),
        ]
        self._settlement.send_before_step(self.partner, [*prices[:PRICE_MESSAGES_MAX], *messages])
        self._settlement.submit_statement(StatementDigest(self.partner, *chain_days(days), digest))

    def describe(self, common: Account) -> Account:
        """Return the account with its notes, and the corrections of both carriers."""
        own = self.members[self.own]
        return msgspec.structs.replace(
            common,
            notes=[summarize_note(own, self.partner, case) for case in self.notes],
            corrections=SharedCorrections(own, self.partner, self.mail).describe(),
        )

    def list_claims(self) -> Iterator[OpenAmount]:
        """Yield the amounts that either carrier claims in open disputes, and what else depends on these."""
        pending = self.history.latest_pending()
        wholes = {ruling.dispute_id: ruling.whole for ruling in self.rulings}
        for case in self.cases:
            if is_over(case.state) or case.standing is None:
                continue
            # Whoever has rejected a claim may still accept it, but has answered.
            may_accept = disputes.Step.ACCEPT in disputes.allowed_steps(case.state, self.own)
            is_our_turn = may_accept and case.state.stage is DisputeStage.WAITING
            amount = round_total(case.standing.amount, self.places_of(case.currency))
            sent = None if case.days is None else pending.get(case.days)
            is_about_calls = case.claim is not None and case.claim.count > 0
            is_anticipated = is_about_calls and sent is not None and sent.basis.sender == case.state.opened_by
            sign = -1 if case.opener == self.partner else 1
            period = "" if case.days is None else format_period(case.days)
            # The claimant's statement has deducted the calls' whole difference, even if the last offer is lower.
            whole = round_total(wholes.get(case.state.dispute_id, 0), self.places_of(case.currency))
            if is_anticipated and whole > amount:
                yield OpenAmount("difference", case.currency, sign * (amount - whole), period)
            yield OpenAmount(
                state="claim",
                currency=case.currency,
                amount=sign * amount,
                period=period,
                dispute_id=case.state.dispute_id.hex() if is_our_turn else "",
                deadline_ms=case.state.due_ms,
                is_anticipated=is_anticipated,
            )


def _check_age(days: Days) -> None:
    """Raise ConfigError if the chain no longer accepts a statement of a period."""
    limit = DAYS_KEPT_OF_MONTHS if is_month(*days) else DAYS_KEPT
    if days[1] < now_ms() // DAY_MS - limit:
        hint = "Settle the whole month or a period that ends later, or propose a credit or debit note"
        raise ConfigError(f"this period ended more than {limit} days ago", where=format_period(days), hint=hint)
