"""Verifies a closing archive, and keeps apart what both members signed and what only one of them states.

Source: docs/operate/leaving.md, "What the archive proves".
"""

from collections import Counter
from collections.abc import Callable
from contextlib import closing
from typing import IO, Any, Final

import msgspec

from ledger.cdr import talk_ms
from ledger.codec import decode
from ledger.crypto import is_valid_signature
from ledger.errors import ConfigError, InvalidProof, LedgerError, ProgramTooOld, StoreError
from ledger.genesis import Genesis, Role, chain_id_of
from ledger.state.agreements import pair_of
from ledger.state.rule_set_cache import RuleSetCache
from ledger.state.state import State
from ledger.state.statements import StatementDigest
from ledger.state.validation import check_envelope
from ledger.state_entries import KeyStatus
from ledger.transaction import Kind, Transaction, read_envelope, tx_id_of
from ledgerd.audit.chain.auditor import ChainAuditor
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.audit.chain.source import ExportSource, file_from_pieces
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.billing.formats.account_parts import statement_salt
from ledgerd.carrier.billing.formats.balance import is_consistent, statement_payments
from ledgerd.carrier.billing.formats.statement import statement_digest
from ledgerd.carrier.billing.postings.books import Basis, BilledStatement, Books
from ledgerd.carrier.billing.postings.lines import describe_payments, make_payment
from ledgerd.carrier.billing.postings.views import Payment
from ledgerd.carrier.upkeep.leaving.archive_file import (
    ArchivedStatement,
    Closing,
    ClosingReader,
    FrameType,
    OpenAccount,
    OpenAmount,
)
from ledgerd.carrier.upkeep.leaving.unfinal_records import UnfinalRecords
from ledgerd.rating.periods import Days, format_period

_RULES: Final = RuleSetCache()


class AgreedBalance(msgspec.Struct, frozen=True):
    """A statement whose digest both members recorded in final blocks."""

    period: str
    digest: str
    payments: list[Payment] | None
    """None if the archive does not have the statement."""
    is_superseded: bool
    members: tuple[str, str]


class StatedAmount(msgspec.Struct, frozen=True):
    """An amount that only the closing member states."""

    kind: str
    payment: Payment
    calls: int
    unpriced: int

    def sentence(self) -> str:
        """Return the amount in words."""
        what = f"{format_count(self.calls, 'call')} in open periods" if self.kind == "calls" else "open adjustments"
        unpriced = f" {format_count(self.unpriced, 'unpriced call')} counted as zero." * (self.unpriced > 0)
        return f"{what}: {describe_payments([self.payment])}{unpriced}"


class NotFinal(msgspec.Struct):
    """What the closing member has signed, and no final block contains."""

    records: int = 0
    seconds: int = 0
    other_transactions: dict[str, int] = {}


class ClosingReport(msgspec.Struct, frozen=True):
    """The contents of a valid closing archive."""

    chain_id: str
    closed_by: str
    closed_ms: int
    final_height: int
    final_id: str
    records: int
    agreed: list[AgreedBalance]
    not_final: NotFinal
    not_agreed: list[StatedAmount]
    members: list[str]
    voting_sets: list[list[str]]
    """The members whose votes make the next block final and, during a change of that set, those who follow them."""

    def to_json(self) -> dict[str, Any]:
        """Return the report for programs."""
        return {"ok": True, **msgspec.to_builtins(self)}

    def lines(self) -> list[str]:
        """Return the report for people."""
        blocks = f"{format_count(self.final_height, 'block')}, {format_count(self.records, 'record')}"
        lines = [f"Final: {blocks}, up to block {self.final_height}:{self.final_id}", "Agreed by both members:"]
        own = [balance for balance in self.agreed if self.closed_by in balance.members]
        for balance in own:
            pair = f" ({' and '.join(balance.members)})" if len(self.members) > 2 else ""
            text = "amount not in the archive" if balance.payments is None else describe_payments(balance.payments)
            lines.append(f"  {balance.period}{pair}: {text}{' Superseded, do not pay.' * balance.is_superseded}")
        lines += [] if own else ["  no balance"]
        waiting = self.not_final
        lines += [
            f"NOT FINAL, signed by {self.closed_by} alone:",
            f"  {format_count(waiting.records, 'record')}, {waiting.seconds:,} seconds",
            *(f"  {format_count(count, f'{kind} transaction')}" for kind, count in waiting.other_transactions.items()),
        ]
        lines += [f"NOT AGREED, stated by {self.closed_by} alone and not checked:"] * bool(self.not_agreed)
        return lines + [f"  {amount.sentence()}" for amount in self.not_agreed]


def verify_closing_archive(file: IO[bytes], *, name: str, trust: Callable[[ExportSource], Genesis]) -> ClosingReport:
    """Verify a closing archive. Raises InvalidProof or StoreDamaged if it is invalid, other errors without a verdict.

    trust: returns the genesis to verify the archive's chain with.
    """
    reader = ClosingReader(file, name=name)
    source = ExportSource(file_from_pieces(reader.payloads(FrameType.CHAIN)), name=name)
    genesis = trust(source)
    with closing(ChainAuditor(genesis, _RULES.rules_of)) as auditor:
        check = _ArchiveCheck(reader, auditor)
        try:
            check.check_blocks(source)
            agreed = check.check_statements()
            not_final, signers = check.check_transactions()
            accounts = [reader.decode(payload, OpenAccount) for payload in reader.payloads(FrameType.ACCOUNT)]
            declared, member = check.check_signature(signers)
            not_agreed = check.check_open_amounts(member, declared, accounts)
        except StoreError, ProgramTooOld, ConfigError:
            raise
        except LedgerError as error:
            where = f"{check.section}{': ' * bool(error.where)}{error.where}"
            raise InvalidProof.from_error(error, where=where) from None
        state = auditor.chain.state
    return ClosingReport(
        chain_id=chain_id_of(genesis).hex(),
        closed_by=member,
        closed_ms=declared.time_ms,
        final_height=declared.final_height,
        final_id=declared.final_id.hex(),
        records=check.records,
        agreed=agreed,
        not_final=not_final,
        not_agreed=not_agreed,
        members=sorted(state.members),
        voting_sets=voting_members(state),
    )


def voting_members(state: State) -> list[list[str]]:
    """Return the members of the voting set and, while a change is pending, those of the next."""
    voting_sets = [voting for voting in (state.voting, state.voting.pending) if voting is not None]
    return [[producer.member_id for producer in voting.producers] for voting in voting_sets]


def stated_amount(amount: OpenAmount, members: list[str]) -> StatedAmount:
    """Return an open amount with the names of the two members, which must be sorted."""
    payment = make_payment(members, amount.currency, amount.balance)
    return StatedAmount(amount.kind, payment, amount.calls, amount.unpriced)


def _require(is_met: bool, what: str) -> None:
    if not is_met:
        raise InvalidProof(what)


class _ArchiveCheck:
    """Checks the sections of an archive, one after the other. ``section`` names the one that an error is in."""

    def __init__(self, reader: ClosingReader, auditor: ChainAuditor) -> None:
        self.section = "chain"
        self.records = 0
        self._reader = reader
        self._auditor = auditor
        self._named = dict[tuple[str, str, Days], bytes]()
        self._agreed = dict[bytes, tuple[tuple[str, str], Days]]()

    def check_blocks(self, source: ExportSource) -> None:
        """Audit all blocks, and note which statements were agreed in them."""
        for block in source.blocks():
            self.section = f"height {block.height}"
            self.records += self._auditor.verify_next(block).totals.records
            self._note_statements(block)
        self._auditor.verify_finality(source.finality())
        chain = self._auditor.chain
        head = source.head
        _require(
            (head.final_height, head.final_id) == (chain.height, chain.block_id),
            "the chain does not end at the declared block",
        )
        _require(len(chain.state.members) >= 2, "the chain has only one member")

    def _note_statements(self, block: RawBlock) -> None:
        for raw in filter(None, block.transactions):
            if (envelope := read_envelope(raw)) is not None and envelope.kind is Kind.STATEMENT:
                payload = decode(decode(raw, Transaction).items[0], StatementDigest)
                sender = envelope.member_id
                days = (payload.first_day, payload.last_day)
                self._named[sender, payload.member_id, days] = payload.digest
                if self._named.get((payload.member_id, sender, days)) == payload.digest:
                    self._agreed.pop(payload.digest, None)
                    self._agreed[payload.digest] = pair_of(sender, payload.member_id), days

    def check_statements(self) -> list[AgreedBalance]:
        """Return every statement that the blocks show as agreed between two members, with its payments."""
        self.section = "statements"
        members = set(self._auditor.chain.state.members)
        periods = {digest: days for digest, (pair, days) in self._agreed.items() if members.issuperset(pair)}
        payments = dict[bytes, list[Payment]]()
        for payload in self._reader.payloads(FrameType.STATEMENT):
            archived = self._reader.decode(payload, ArchivedStatement)
            statement = archived.stated.statement
            details = archived.details
            digest = statement_digest(statement)
            _require(digest in periods, "no final block shows that both members signed this statement")
            is_whole = statement.salt == statement_salt(archived.stated.secret, details)
            _require(
                is_whole and (details is None or is_consistent(statement, details)),
                "the statement's lines were altered",
            )
            periods[digest] = statement.period.first_day, statement.period.last_day
            payments[digest] = statement_payments(statement, details)
        by_pair = dict[tuple[str, str], list[BilledStatement]]()
        for digest, days in periods.items():
            by_pair.setdefault(self._agreed[digest][0], []).append(BilledStatement(digest, days, Basis(0), 0, []))
        in_force = {
            statement.digest for billed in by_pair.values() for statement in Books(0, statements=billed).in_force
        }
        return [
            AgreedBalance(
                format_period(days), digest.hex(), payments.get(digest), digest not in in_force, self._agreed[digest][0]
            )
            for digest, days in sorted(periods.items(), key=lambda item: item[1])
        ]

    def check_transactions(self) -> tuple[NotFinal, set[str]]:
        """Check the signatures of the transactions that are not final; return their totals, and who signed them."""
        self.section = "transactions that are not final"
        chain = self._auditor.chain
        unfinal = UnfinalRecords(self._auditor.index.find)
        totals = NotFinal()
        others = Counter[str]()
        signers = set[str]()
        for payload in self._reader.payloads(FrameType.TRANSACTION):
            transaction = self._reader.decode(payload, Transaction)
            envelope = transaction.envelope
            key = chain.state.keys.get(transaction.envelope.key_id)
            check_envelope(transaction, chain_id=chain.chain_id, version=chain.state.protocol.version)
            _require(
                key is not None
                and key.member_id == envelope.member_id
                and is_valid_signature(key.public_key, tx_id_of(envelope), transaction.signature),
                "a transaction is not signed by the member that submitted it",
            )
            signers.add(envelope.member_id)
            if envelope.kind is not Kind.RECORDS:
                others[envelope.kind.name.lower()] += 1
            for item in unfinal.pick(transaction):
                totals.records += 1
                totals.seconds += -(-talk_ms(item.record) // 1000)
        totals.other_transactions = dict(sorted(others.items()))
        return totals, signers

    def check_signature(self, signers: set[str]) -> tuple[Closing, str]:
        """Check that one member signed the whole file; return its declaration and its name."""
        self.section = "signature"
        declared, digest, signature = self._reader.read_end()
        chain = self._auditor.chain
        key = chain.state.keys.get(declared.key_id)
        if key is None or key.standing is not KeyStatus.ACTIVE or not key.roles & Role.SUBMIT:
            raise InvalidProof("the archive is not signed with a member's submit key")
        _require(is_valid_signature(key.public_key, digest, signature), "the archive was altered after it was signed")
        _require(
            (declared.final_height, declared.final_id) == (chain.height, chain.block_id),
            "the closing declaration refers to a different block",
        )
        _require(signers <= {key.member_id}, "the archive contains non-final transactions from another member")
        return declared, key.member_id

    def check_open_amounts(self, member: str, declared: Closing, accounts: list[OpenAccount]) -> list[StatedAmount]:
        """Check that each open amount names one partner of the closing member; return them all."""
        self.section = "open amounts"
        partners = sorted(set(self._auditor.chain.state.members) - {member})
        if declared.open_amounts:
            _require(len(partners) == 1, "the amounts name no partner")
            accounts = [*accounts, OpenAccount(partners[0], declared.open_amounts)]
        _require(all(account.partner in partners for account in accounts), "an account is not with another member")
        return [
            stated_amount(amount, sorted((member, account.partner)))
            for account in accounts
            for amount in account.amounts
        ]
