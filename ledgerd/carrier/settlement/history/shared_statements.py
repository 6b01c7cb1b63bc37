"""Reads which statements two carriers have sent and agreed.

The chain's state keeps the statement of a day for two months only. Older ones are known from their transactions, which
the settlement service stores.

Source: docs/spec/protocol.md, "Accounts".
"""

from collections.abc import Callable, Sequence

from ledger.codec import decode
from ledger.state.statements import StatementDigest, is_month
from ledger.state_entries import PeriodStatementDigests
from ledger.transaction import Kind
from ledgerd.carrier.billing.formats.comments import comment_text
from ledgerd.carrier.billing.legs.partner_records import ChainEvent
from ledgerd.carrier.billing.postings.books import Basis, BilledStatement, Ruling
from ledgerd.carrier.billing.postings.entries import Side, other_side
from ledgerd.carrier.billing.postings.views import Signature
from ledgerd.carrier.billing.statements.statement_history import SentStatement, StatementHistory
from ledgerd.carrier.settlement.messages.correspondence import Correspondence
from ledgerd.carrier.settlement.messages.partner_messages import SignedStep
from ledgerd.rating.periods import Days, overlaps


def chain_days(days: Days) -> Days:
    """Return the period under which the chain records a statement. It knows only days and months."""
    return days if is_month(*days) else (days[1], days[1])


class SharedStatements(StatementHistory):
    """The statements between two carriers.

    Attributes:
        last_agreed_height: the block in which the last one was agreed, as far as the events tell.
    """

    def __init__(
        self,
        members: tuple[str, str],
        mail: Correspondence,
        periods: Sequence[PeriodStatementDigests],
        events: Sequence[ChainEvent] = (),
        read_rulings: Callable[[], Sequence[Ruling]] = tuple,
    ) -> None:
        """periods: the chain's state. events: the transactions with this partner. read_rulings: called on demand."""
        self._read_rulings = read_rulings
        self._members = members
        self._mail = mail
        self.periods = periods
        named = dict[tuple[Days, str], bytes]()
        agreed = dict[bytes, Days]()
        self.last_agreed_height = 0
        for event in (event for event in events if event.kind == Kind.STATEMENT):
            payload = decode(event.payload, StatementDigest)
            days = payload.first_day, payload.last_day
            named[days, event.sender] = payload.digest
            if named.get((days, payload.member_id)) == payload.digest:
                agreed.pop(payload.digest, None)
                agreed[payload.digest] = days
                self.last_agreed_height = event.height
        for period in periods:
            if period.agreed is not None:
                agreed.setdefault(period.agreed, (period.first_day, period.last_day))
        self.agreed = [self._billed(digest, days) for digest, days in agreed.items()]

    def read_rulings(self) -> Sequence[Ruling]:
        """Return what the disputes between the two mean for the account."""
        return self._read_rulings()

    def find(self, digest: bytes | None) -> SentStatement | None:
        """Return the statement with a digest; None if its message is missing or invalid."""
        if digest is None or digest not in self._mail.statements:
            return None
        message = self._mail.statement_messages[digest]
        statement = self._mail.statements[digest].statement
        return SentStatement(digest, statement, self._mail.details.get(digest), message.height, message.time_ms)

    def list_all(self) -> list[SentStatement]:
        """Return all statements that either carrier has sent."""
        return list(filter(None, map(self.find, self._mail.statements)))

    def _billed(self, digest: bytes, days: Days) -> BilledStatement:
        sent = self.find(digest)
        if sent is None:
            return BilledStatement(digest, days, Basis(0, is_legacy=True), 2**63 - 1, [], is_readable=False)
        return sent.billed

    def pending(self, side: Side) -> dict[Days, SentStatement]:
        """Return by period the statements that one carrier has made and signed, and the other has not."""
        found = {}
        for period in self.periods:
            sent = self.find(period.digests[side])
            if sent is None or sent.digest in {period.agreed, period.digests[other_side(side)]}:
                continue
            if (chain_days(sent.days), sent.basis.sender) == ((period.first_day, period.last_day), side):
                found[sent.days] = sent
        return found

    def find_disputable(self, days: Days) -> bytes | None:
        """Return the digest of the statement that a dispute about a period names; None if the chain has none."""
        named = [self.find(digest) for period in self.periods for digest in (*period.digests, period.agreed)]
        agreed = {statement.digest for statement in self.agreed}
        fitting = [
            sent
            for sent in named
            if sent and (sent.days == days or (sent.digest in agreed and overlaps(sent.days, days)))
        ]
        best = max(fitting, key=lambda sent: (sent.digest in agreed, sent.days == days, sent.height), default=None)
        return None if best is None else best.digest

    def signatures(self, sent: SentStatement, *, is_agreed: bool) -> list[Signature]:
        """Return who has sent a statement, and who has agreed to it."""
        sender = sent.basis.sender
        recorded = {
            message.sender: Signature(
                message.sender, signed.step, signed.actor, signed.time_ms, [*map(comment_text, signed.overrides)]
            )
            for _, message, signed in self._mail.account_messages(SignedStep)
            if signed.subject == sent.digest
        }
        unrecorded = [
            Signature(self._members[sender], "send", "", sent.time_ms or None),
            Signature(self._members[other_side(sender)], "agree", "", None),
        ]
        return [recorded.get(signature.member, signature) for signature in unrecorded[: 1 + is_agreed]]
