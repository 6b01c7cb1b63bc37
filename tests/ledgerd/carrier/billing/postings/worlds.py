"""Two ways to drive settlement from the state machine: the whole service, or the pure core alone, which is far faster.

Both are told each step after the model has taken it. A refusal is returned as None or False.
"""

from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from ledger.state.disputes import award_digest
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.corrections.corrections import RecordChange, send_corrections
from ledgerd.carrier.billing.formats.price_lists import PriceRow
from ledgerd.carrier.billing.postings.books import (
    Basis,
    BilledStatement,
    Books,
    CallGroup,
    ClaimedCall,
    RateChange,
    Ruling,
    Sums,
)
from ledgerd.carrier.billing.postings.entries import Cause, Entry
from ledgerd.carrier.billing.postings.obstacles import Threshold, find_disagreements, find_overlap, is_lifted
from ledgerd.carrier.billing.postings.posting import draft_statement
from ledgerd.carrier.billing.postings.views import Approval
from ledgerd.carrier.billing.statements.account_log import open_account
from ledgerd.carrier.billing.statements.refusals import Obstructed
from ledgerd.carrier.billing.statements.statements import send_statement
from ledgerd.carrier.settlement.calls.disputed_calls import CallFilter
from ledgerd.carrier.settlement.disputes.disputes import answer_dispute, open_dispute, submit_award
from ledgerd.carrier.settlement.disputes.notes import answer_note, propose_note
from ledgerd.carrier.settlement.messages.claims import Award, SignedAward, award_document_digest
from ledgerd.carrier.settlement.statements.approval import agree_to_statement
from ledgerd.rating.money import format_price
from ledgerd.rating.periods import Days, parse_period_days
from tests.ledger.ledger_samples import CHAIN_ID
from tests.ledgerd.carrier.billing.postings.model import Call, Model
from tests.ledgerd.carrier.billing.postings.steps import sync
from tests.ledgerd.carrier.settlement.carriers_kit import ARBITER, FIRST_DAY, Carriers, Cdr, at

ACCEPT_DIFFERENCES = Approval(force=True)


@dataclass(eq=False)
class Dispute:
    """A dispute as the state machine follows it."""

    opener: int
    claimed: list[tuple[Call, dict[int, int], tuple[int, int]]]
    """Each call with the seconds and the prices of its records when it was claimed."""
    whole: int
    standing: int
    said_by: int
    opened_at: int
    stage: str = "waiting"
    result: int = 0
    name: bytes = b""
    day: int = 0


class CoreWorld:
    """Builds the books from the model's records, and has the pure core post and check statements."""

    def __init__(self, model: Model, disputes: list[Dispute]) -> None:
        self._model, self._disputes = model, disputes
        self._agreed, self._notes, self._changes = list[BilledStatement](), list[Entry](), list[RateChange]()
        self._pending: dict[tuple[int, Days], BilledStatement] = {}
        self.step = 0

    def books(self, side: int) -> Books:
        rulings = [self._ruling(dispute) for dispute in self._disputes]
        groups = [self._group(call) for call in self._model.calls]
        return Books(side, groups, tuple(self._agreed), rulings, tuple(self._notes), tuple(self._changes))

    def _group(self, call: Call) -> CallGroup:
        sums = [
            Sums(min(seconds := call.seconds.get(side, 0), 1), seconds, self._model.price(call, side))
            for side in (0, 1)
        ]
        heights = tuple(call.records[side].changed_at if side in call.records else 0 for side in (0, 1))
        outcome, apart = "differs" if call.differs else "matched", abs(sums[0].amount - sums[1].amount)
        return CallGroup(
            call.day, call.charger, "EUR", outcome, heights, False, tuple(sums), 1, apart, _names(call, call.records)
        )

    def _ruling(self, dispute: Dispute) -> Ruling:
        outcome = {"accepted": "settled", "withdrawn": "lapsed", "dropped": "lapsed"}.get(dispute.stage, "open")
        calls = [
            ClaimedCall(call.charger, _names(call, seconds), (seconds.get(0, 0), seconds.get(1, 0)), prices)
            for call, seconds, prices in dispute.claimed
        ]
        whole = dispute.whole if calls else 0
        return Ruling(
            dispute.name, dispute.opener, outcome, dispute.day, "EUR", dispute.opened_at, calls, whole, dispute.result
        )

    def set_rate(self, first_day: int, _rate: int) -> None:
        self._changes.append(RateChange(self.step, first_day))

    def send(self, side: int, days: Days) -> bool:
        books = self.books(side)
        if find_overlap(books, days):
            return False
        entries = draft_statement(books, days, Basis(side)).entries
        self._pending[side, days] = BilledStatement(bytes([self.step]), days, Basis(side), self.step, entries)
        return True

    def agree(self, side: int, days: Days) -> bool:
        books, sent = self.books(side), self._pending[1 - side, days]
        if find_overlap(books, days):
            return False
        obstacles = find_disagreements(
            draft_statement(books, days, sent.basis), sent.entries, Threshold(), is_outdated=True
        )
        if not all(is_lifted(obstacle, ACCEPT_DIFFERENCES) for obstacle in obstacles):
            return False
        self._agreed.append(sent)
        return True

    def open_dispute(self, dispute: Dispute, days: Days) -> None:
        dispute.name, dispute.day = bytes([self.step]) * 32, days[1]

    def note(self, side: int, amount: int) -> None:
        self._notes.append(Entry(1, 1, int(Cause.NOTE), bytes([self.step]) * 32, side, "EUR", 0, 0, amount, 0))

    def _in_the_model_already(self, *_: object, **__: object) -> None:
        """Do nothing: the books are built from the model's records and disputes each time."""

    record = correct = answer = wait = restart = close = _in_the_model_already


def _names(call: Call, sides: object) -> tuple[str | None, str | None]:
    return tuple(f"{call.name}/{side}" if side in sides else None for side in (0, 1))


class ServiceWorld:
    """Takes every step through the functions behind the commands, with two services and their databases."""

    def __init__(self, model: Model, _disputes: list[Dispute]) -> None:
        self._folder = TemporaryDirectory()
        self._pair = Carriers(Path(self._folder.name), at(10))
        self._pair.start(self._deck(model.rates[0][1]))
        self._places: dict[tuple[str, int], str] = {}
        self._synced_at: tuple[int, int] | None = None
        self.step = 0

    @staticmethod
    def _deck(rate: int) -> list[PriceRow]:
        return [PriceRow("44", 0, None, rate * 60 * 10_000, 0, 1, 1, "UK")]

    def _of(self, side: int) -> tuple[object, ...]:
        chain, one = self._pair.chain, self._pair.both[side]
        if self._synced_at != (len(chain.blocks), chain.now_ms):
            sync(self._pair)
            self._synced_at = len(chain.blocks), chain.now_ms
        return one.client, one.tables, one.partner

    def books(self, side: int) -> Books:
        with open_account(*self._of(side), wait_s=0) as account:
            assert account.is_synced
            return account.books

    def record(self, call: Call, side: int, start_ms: int, seconds: int) -> None:
        (place,) = self._pair.both[side].record(
            Cdr(call.name, start_ms, seconds, side == call.charger, f"+4420718{call.name:0>5}")
        )
        self._places.setdefault((call.name, side), place)

    def correct(self, call: Call, side: int, seconds: int) -> None:
        change, kind = RecordChange(call_id=call.name, seconds=seconds), "correct" if seconds else "withdraw"
        send_corrections(*self._of(side), (FIRST_DAY - 1, FIRST_DAY + 9), [change], kind=kind, reason="Traces")

    def set_rate(self, first_day: int, rate: int) -> None:
        self._pair.agree_terms(self._deck(rate), first_day)

    def _sign(self, sign, side: int, days: Days) -> None:
        """Sign a statement. The claims are true, so their prices are accepted where later changes hide them."""
        try:
            sign(*self._of(side), days, ACCEPT_DIFFERENCES)
        except Obstructed as error:
            doubts = [each.value for each in error.obstacles if "not supported by your call records" in each.text]
            if not doubts:
                raise
            sign(*self._of(side), days, Approval(force=True, unexplained=doubts[0]))

    def send(self, side: int, days: Days) -> bool:
        try:
            self._sign(send_statement, side, days)
        except Obstructed as error:
            assert [obstacle.code for obstacle in error.obstacles] in (["overlap"], ["empty"])  # noqa: PT017
            return False
        return True

    def agree(self, side: int, days: Days) -> bool:
        try:
            self._sign(agree_to_statement, side, days)
        except Obstructed as error:
            assert [obstacle.code for obstacle in error.obstacles] in (["overlap"], ["stale"])  # noqa: PT017
            return False
        return True

    def open_dispute(self, dispute: Dispute, days: Days) -> None:
        records = [self._places[call.name, min(seconds)] for call, seconds, _ in dispute.claimed]
        options = {"amount": format_price(dispute.standing), "records": records}
        choice = (
            CallFilter(direction="incoming" if dispute.claimed[0][0].charger == dispute.opener else "outgoing")
            if records
            else CallFilter()
        )
        opened = open_dispute(*self._of(dispute.opener), days, "shortfall", choice, **options)
        dispute.name, dispute.day = bytes.fromhex(opened.id), parse_period_days(opened.last_day)[0]

    def answer(self, dispute: Dispute, side: int, step: str, amount: int) -> None:
        client = self._pair.both[side].client
        if step != "decide":
            answer_dispute(client, dispute.name.hex(), step, amount=format_price(amount))
            return
        award = Award(1, bytes(32), CHAIN_ID, dispute.name, amount, "")
        signature = ARBITER.sign(award_digest(CHAIN_ID, dispute.name, award_document_digest(award)))
        submit_award(client, dispute.name.hex(), SignedAward(award, signature))

    def note(self, side: int, amount: int) -> None:
        one, other = self._pair.both[side], self._pair.both[1 - side]
        note = propose_note(one.client, one.partner, (1, 1), kind="debit", amount=format_price(amount), comment="Fee")
        answer_note(other.client, one.name, note.id, "accept")

    def wait(self) -> None:
        self._pair.chain.now_ms += DAY_MS

    def restart(self, side: int, *, is_rebuilt: bool) -> None:
        self._pair.both[side].restart(is_rebuilt=is_rebuilt)
        self._synced_at = None

    def close(self) -> None:
        self._pair.close()
        self._folder.cleanup()
