"""Carries the account of a closed chain over to its successor, so that every call is billed on exactly one of them.

The cut is by day. Days that an agreed statement has closed stay on the closed chain, and what has changed about them
since becomes a note. The calls of all other days are recorded again. Every step can be repeated.

Source: docs/operate/leaving.md, "What is carried over"; docs/adr/0052.
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace
from itertools import islice
from typing import Final

import ledgerd
from ledger.errors import ConfigError, LedgerError
from ledger.partner_references import secret_at
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.billing.corrections.corrections import ChangedRecord, send_changed_records
from ledgerd.carrier.billing.formats.account_parts import CorrectionKind
from ledgerd.carrier.billing.formats.comments import comment_text
from ledgerd.carrier.billing.postings.books import BilledStatement, Books
from ledgerd.carrier.billing.postings.lines import ID_DIGITS_SHOWN, describe_payments, make_payment
from ledgerd.carrier.billing.postings.posting import Difference
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.carrier.settlement.agreements.terms_reader import read_agreed_terms
from ledgerd.carrier.settlement.disputes.notes import answer_note, propose_note
from ledgerd.carrier.settlement.history.note_history import NoteCase, find_notes
from ledgerd.carrier.settlement.history.shared_corrections import SharedCorrections
from ledgerd.carrier.settlement.messages.chain_account_log import TIMEOUT_S
from ledgerd.carrier.settlement.messages.encrypted_messages import MessageContents
from ledgerd.carrier.settlement.messages.partner_messages import CarryOver
from ledgerd.carrier.settlement.statements.shared_accounts import SharedAccounts
from ledgerd.carrier.settlement.statements.shared_state import SharedAccountState
from ledgerd.carrier.upkeep.leaving.carried_records import CarriedRecord, RecordConverter, Selection, select_records
from ledgerd.carrier.upkeep.leaving.close import ALL_DAYS
from ledgerd.carrier.upkeep.leaving.closed_chain import ClosedChain
from ledgerd.carrier.upkeep.leaving.final_account import (
    differing_adjustments,
    differing_calls,
    open_adjustments,
    open_calls,
)
from ledgerd.carrier.upkeep.leaving.verification import ClosingReport, stated_amount
from ledgerd.governance.governance import not_final_error, wait_until_final
from ledgerd.rating.money import format_total
from ledgerd.rating.periods import Days, format_day, format_period

NOTE_REASON: Final = "Open adjustments of the closed chain"
CORRECTION_REASON: Final = "Corrected on the closed chain"
BATCH_RECORDS: Final = 1_000
CORRECTION_DAYS: Final = 30
"""One message corrects calls of at most this many days."""


class AccountTransfer:
    """Moves the account from a closed chain to its successor."""

    def __init__(
        self,
        chain: ClosedChain,
        account: SharedAccountState,
        successor: SharedAccounts,
        intake: ledgerd.Client,
        actor: str,
        longest: ClosingReport | None = None,
    ) -> None:
        """intake: a client for the successor's node that may submit records.

        longest: another member's archive, if it has more final blocks than our copy.
        """
        self._chain = chain
        self._account = account
        self._successor = successor
        self._intake = intake
        self._partner = account.partner
        self._actor = actor
        self._longest = longest

    def run(self, first_day: int | None, *, accept_partner_periods: bool) -> Iterator[str]:
        """Carry everything over, and yield lines that say what was done and what is left to do. Raises LedgerError.

        first_day: calls of earlier days are not carried over; None: as in an earlier run, or else all are.
        """
        if self._successor.update_reference_keys_with(self._partner) is None:
            raise ConfigError(
                f"the successor chain has no agreement with {self._partner} yet", hint=self._agreement_hint()
            )
        cut, books, selection = self._agree_on_cut(first_day, accept_partner_periods=accept_partner_periods)
        converter = RecordConverter(self._chain, self._partner, self._successor.key_store.read_reference_keys())
        self._send_corrections(self._submit(converter.convert(selection, cut.first_day)))
        final = converter.counts["final"]
        waiting = converter.counts["waiting"]
        not_final = f"{waiting:,} {'was' if waiting == 1 else 'were'} not final"
        yield f"Recorded on the successor: {format_count(final + waiting, 'record')} ({not_final})"
        differing = differing_calls(books, ALL_DAYS[cut.first_day :])
        for amount in open_calls(books, ALL_DAYS[cut.first_day :]):
            yield f"At the closed chain's rates, {stated_amount(amount, list(self._account.members)).sentence()}"
            if amount.currency in differing:
                reason = self._explain_difference(differing[amount.currency], amount.currency)
                yield f"{reason} The successor compares the records again, and bills each call once."
        yield from self._carry_adjustments(books)
        for warning in self._find_warnings(books, cut, selection, converter.counts["erased"]):
            yield f"Warning: {warning}"

    def _explain_difference(self, difference: Difference, currency: str) -> str:
        """Return why the partner's carry-over may show another amount."""
        known = f" (known difference: {format_total(difference.amount)} {currency})" * bool(difference.amount)
        return (
            f"This uses your records for {format_count(difference.calls, 'call')} that {self._partner} recorded "
            f"differently or that only one of you has on the closed chain{known}, so their amount may differ."
        )

    # -- the cut -------------------------------------------------------------------------------------------------------

    def _agree_on_cut(
        self, first_day: int | None, *, accept_partner_periods: bool
    ) -> tuple[CarryOver, Books, Selection]:
        """Tell the partner which days stay on the closed chain. The first such message binds both carriers."""
        books = replace(self._account.books, statements=[*self._account.books.statements, *self._agreed_later()])
        while True:
            sent = list(self._successor.correspondence(self._partner).account_messages(CarryOver))
            own = [cut for _, message, cut in sent if message.sender != self._partner]
            statements = [(*statement.days, statement.digest) for statement in books.in_force]
            cut = CarryOver(self._chain.node.chain_id, sorted(statements), first_day or 0)
            if sent:
                first = sent[0][2]
                if first_day is None and first in own:
                    cut = CarryOver(cut.closed_chain_id, cut.statements, first.first_day)
                if first != cut:
                    self._check_difference(cut, first, is_accepted=accept_partner_periods or first in own)
                cut = first
                books = self._books_with(first)
            selection = select_records(self._account, books, cut.first_day)
            self._check_successor(selection)
            if cut in own:
                return cut, books, selection
            self._successor.send_messages(self._partner, [MessageContents(account=cut)])

    def _agreed_later(self) -> list[BilledStatement]:
        """Return the statements that were agreed after the end of our copy, as the longest archive shows."""
        if self._longest is None:
            return []
        known = {statement.digest for statement in self._account.history.agreed}
        return [
            self._sent_statement(bytes.fromhex(balance.digest), balance.period)
            for balance in self._longest.agreed
            if balance.members == tuple(self._account.members) and bytes.fromhex(balance.digest) not in known
        ]

    def _sent_statement(self, digest: bytes, period: str, days: Days | None = None) -> BilledStatement:
        """Return a statement that is not agreed in our copy. Raises ConfigError if it is missing, or has other days."""
        sent = self._account.history.find(digest)
        if sent is None or days not in {None, sent.days}:
            hint = f"Ask {self._partner} for its closing archive, and settle the difference with a credit or debit note"
            raise ConfigError(f"the statement for {period} is not in your copy of the chain", hint=hint)
        return BilledStatement(digest, sent.days, sent.basis, sent.cut_off, sent.entries)

    def _check_difference(self, ours: CarryOver, first: CarryOver, *, is_accepted: bool) -> None:
        """Raise ConfigError unless we may use the cut of the first message in place of ours."""
        if first.closed_chain_id != ours.closed_chain_id:
            what = "the successor chain already has a carry-over from a different closed chain"
            raise ConfigError(what, expected=ours.closed_chain_id, actual=first.closed_chain_id)
        if is_accepted and ours.first_day in {0, first.first_day}:
            return
        facts = [
            f"{format_period((days[0], days[1]))} is agreed only in {whose} copy of the closed chain"
            for whose, one, other in (("your", ours, first), ("their", first, ours))
            for days in sorted(set(one.statements) - set(other.statements))
        ]
        if first.first_day != ours.first_day:
            facts.append(f"it started on {format_day(first.first_day) if first.first_day else 'the first open day'}")
        hint = "Check this with your partner. To use the same days, omit --from and add --accept-partner-periods"
        raise ConfigError(f"the first carry-over covered different days: {'; '.join(facts)}", hint=hint)

    def _books_with(self, cut: CarryOver) -> Books:
        """Return the books in which exactly the statements of a cut are agreed."""
        books = self._account.books
        wanted = {digest for _, _, digest in cut.statements}
        statements = [statement for statement in books.in_force if statement.digest in wanted]
        for first_day, last_day, digest in cut.statements:
            if all(statement.digest != digest for statement in statements):
                days = first_day, last_day
                statements.append(self._sent_statement(digest, format_period(days), days))
        return replace(books, statements=statements)

    def _check_successor(self, selection: Selection) -> None:
        """Raise ConfigError unless the successor can take all selected calls."""
        links = self._successor.key_store.read_reference_keys()
        starts = read_agreed_terms(self._successor, links).starts(links)
        if uncovered := [
            time_ms for time_ms in selection.times_ms if not secret_at(links, starts, self._partner, time_ms)
        ]:
            day = format_day(min(uncovered) // DAY_MS)
            what = f"the agreement on the successor chain does not cover calls on {day}"
            raise ConfigError(what, hint=self._agreement_hint(min(selection.days)))
        window_ms = self._successor.signer.get("/v1/decisions")["parameters"]["record_window_ms"]
        if selection.days and (oldest := min(selection.days)) * DAY_MS < now_ms() - window_ms:
            raise ConfigError(
                f"calls on {format_day(oldest)} are older than the successor chain's record window",
                expected=f"a window of at least {now_ms() // DAY_MS - oldest + 1} days",
                actual=f"{window_ms // DAY_MS} days",
                hint=(
                    "Create a successor chain with ledgerctl invite --record-window-days, or exclude these "
                    "calls with --from"
                ),
            )

    def _agreement_hint(self, first_day: int | None = None) -> str:
        books = self._account.books
        days = [group.day for group in books.groups if group.day not in books.closed_by]
        begin = format_day(first_day or min(days, default=now_ms() // DAY_MS))
        return (
            "First agree on the same rates on the successor chain: ledgerctl agreement propose "
            f"{self._partner} --from {begin}"
        )

    # -- records -------------------------------------------------------------------------------------------------------

    def _submit(self, records: Iterator[CarriedRecord]) -> list[ChangedRecord]:
        """Submit records and wait until they are final; return those that we had corrected, with their new places."""
        amendments = SharedCorrections(self._successor.member_id, self._partner, self._account.mail).amendments()
        corrected = list[ChangedRecord]()
        tx_ids = dict[str, None]()
        while batch := list(islice(records, BATCH_RECORDS)):
            try:
                results = list(self._intake.submit_each([record.document for record in batch]))
            except ledgerd.NodeError as error:
                raise LedgerError(error.what, where=error.where, hint="Run the command again") from None
            for record, result in zip(batch, results, strict=True):
                if not result.is_kept:
                    detail = (result.problem or {}).get("detail", "")
                    hint = "Fix the problem and run the command again. No record will be counted twice"
                    raise LedgerError(f"the successor chain rejected a record: {detail}", where=record.place, hint=hint)
                tx_ids[result.tx_id] = None
                amendment = amendments.get((True, record.place))
                if amendment and amendment.talk_ms is not None and record.setup_ms // DAY_MS in amendment.days:
                    corrected.append(
                        ChangedRecord(f"{result.tx_id}/{result.index}", record.setup_ms, amendment.talk_ms)
                    )
        for tx_id in tx_ids:
            progress = wait_until_final(self._successor.signer.clients[0], tx_id, timeout_s=TIMEOUT_S)
            if progress.state not in {"final", "void"}:
                raise not_final_error(progress, tx_id, "it expires")
        return corrected

    def _send_corrections(self, corrected: list[ChangedRecord]) -> None:
        done = self._successor.read_corrections(self._partner).amendments()
        groups = defaultdict[tuple[CorrectionKind, int], list[ChangedRecord]](list)
        for record in corrected:
            if (True, record.place) not in done:
                kind = CorrectionKind.CORRECT if record.value else CorrectionKind.WITHDRAW
                groups[kind, record.start_ms // DAY_MS // CORRECTION_DAYS].append(record)
        for (kind, _), records in groups.items():
            send_changed_records(self._successor, self._partner, records, kind, CORRECTION_REASON, self._actor)

    # -- adjustments ---------------------------------------------------------------------------------------------------

    def _carry_adjustments(self, books: Books) -> Iterator[str]:
        """Make sure that one note for each currency has the open adjustments, whichever carrier proposes it."""
        balances = {amount.currency: amount.balance for amount in open_adjustments(books)}
        members = self._account.members
        today = now_ms() // DAY_MS
        differing = differing_adjustments(books)
        for currency in sorted({*balances, *(case.note.currency for case in self._find_notes())}):
            balance = balances.get(currency, 0)
            if balance and not self._find_notes(currency):
                propose_note(
                    self._successor,
                    self._partner,
                    (today, today),
                    kind="debit" if (balance > 0) == (books.own == 0) else "credit",
                    amount=format_total(abs(balance)),
                    comment=NOTE_REASON,
                    currency=currency,
                    actor=self._actor,
                )
            cases = self._find_notes(currency)
            # Both carriers may have proposed one at the same time.
            for case in cases[1:]:
                if "withdraw" in case.allowed_steps(self._successor.member_id):
                    answer_note(self._successor, self._partner, case.note_id.hex(), "withdraw", actor=self._actor)
            if cases:
                ours = describe_payments([make_payment(members, currency, balance)])
                yield f"Open adjustments: {ours} {self._describe_note(cases[0], balance)}"
                if currency in differing:
                    yield self._explain_difference(differing[currency], currency)

    def _find_notes(self, currency: str = "") -> list[NoteCase]:
        """Return the successor's notes about the closed chain's adjustments that were not withdrawn."""
        return [
            case
            for case in find_notes(self._successor.correspondence(self._partner))
            if comment_text(case.note.words) == NOTE_REASON
            and currency in {"", case.note.currency}
            and (case.answer is None or case.answer.step != "withdraw")
        ]

    def _describe_note(self, case: NoteCase, balance: int) -> str:
        note = case.note
        name = case.note_id.hex()[:ID_DIGITS_SHOWN]
        if case.answer is not None and case.answer.step == "reject":
            return f"Note {name} was rejected. Agree on a new note with your partner."
        if (stated := -note.amount if note.to else note.amount) != balance:
            theirs = describe_payments([make_payment(self._account.members, note.currency, stated)])
            return f"Note {name} by {case.sender} DIFFERS: {theirs} Settle the difference with another note."
        if case.answer is not None:
            return f"Note {name} is accepted."
        answerer = next(member for member in self._account.members if member != case.sender)
        return f"{answerer} can accept it with: ledgerctl note accept {case.sender} {name}"

    # -- what is not carried over --------------------------------------------------------------------------------------

    def _find_warnings(self, books: Books, cut: CarryOver, selection: Selection, erased: int) -> Iterator[str]:
        account = self._account
        partner = self._partner
        yield from self._chain.left_behind
        for statement in self._agreed_later():
            if statement in books.in_force:
                period = format_period(statement.days)
                yield f"{period} was agreed after your copy ends: it is due as stated, but is not in your books"
        for amount in open_calls(books, range(cut.first_day)):
            text = stated_amount(amount, list(account.members)).sentence()
            yield f"calls before {format_day(cut.first_day)} are not carried over: {text}"
        if erased:
            yield (f"{format_count(erased, 'record')} without private fields cannot be priced on the successor chain")
        if selection.only_theirs:
            calls = format_count(selection.only_theirs, "call")
            yield (
                f"{calls} recorded only by {partner} will appear on the successor chain only if {partner} "
                "also runs the carry-over"
            )
        for ruling in books.rulings:
            if ruling.outcome == "open" or (ruling.outcome == "settled" and ruling.day not in books.closed_by):
                yield f"dispute {ruling.dispute_id.hex()[:ID_DIGITS_SHOWN]} is not carried over: settle it again"
        for case in account.notes:
            if case.answer is None:
                yield f"note {case.note_id.hex()[:ID_DIGITS_SHOWN]} was never answered: propose it again"
        closed = [group for group in books.groups if group.day in books.closed_by]
        if unpriced := sum(group.counted(books.statements_for(group.day)[0].basis).unpriced for group in closed):
            yield (
                f"closed periods contain {format_count(unpriced, 'unpriced call')}: settle them with a credit "
                "or debit note"
            )
        terms = read_agreed_terms(self._successor, self._successor.key_store.read_reference_keys()).terms
        for day in sorted(selection.days):
            begun = [each for each in terms if each.first_day <= day]
            if begun and _prices_of(begun[-1]) != _prices_of(account.terms_on(day)):
                yield (
                    f"from {format_day(day)}, the successor chain's rates or time zone differ from those of "
                    "the closed chain"
                )
                break


def _prices_of(terms: PartnerTerms) -> tuple[object, ...]:
    """Return everything in an agreement that decides what a call costs, and when it is billed."""
    prices = {tariff: (list(deck.rows), deck.conditions) for tariff, deck in terms.decks.items()}, terms.rounding
    return *prices, terms.currency, terms.their_currency, terms.billing.zone if terms.billing else "UTC"
