"""Queues and checks new transactions from submitters and peers before they are written.

Source: docs/develop/architecture.md, "Life of a record".
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from itertools import accumulate, islice

from consensus.engine import Engine
from ledger.emergency_priority import may_be_urgent
from ledger.errors import (
    AllowanceExceeded,
    EncodingError,
    InvalidTransaction,
    LedgerError,
    ProgramTooOld,
    UnusableTransaction,
)
from ledger.state.allowance import SINCE_VERSION, allowance_of, daily_byte_limit, usage_of
from ledger.state.block_eligibility import BlockTransactionChecker
from ledger.state.decision import SignedDecision
from ledger.state.protocol_versions import role_of
from ledger.state.state import State
from ledger.state.transition import check_payload
from ledger.state.validation import CheckedTransaction
from ledger.texts import Command, Text
from ledger.transaction import Kind, read_envelope, tx_id_of
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import format_time, now_ms, steady_ms
from ledgerd.base.runtime.logs import log_refusal
from ledgerd.node.core.received_queue import ReceivedQueue
from ledgerd.node.core.submissions import Overloaded, Submission
from ledgerd.node.core.transaction_checks import BYTES_MIN
from p2p import limits
from p2p.gossip import Gossip
from p2p.inventory_entries import ReceivedTransaction
from p2p.peer_scores import PeerId
from p2p.sync import Sync

CHECK_BUDGET_S = 0.01
"""Checking is interrupted after this time, so that blocks and votes are processed."""
YIELD_S = 0.005
"""Checking is interrupted at this interval, so that messages about calls are processed."""
LOOP_ROUNDS = 6
"""Number of event loop rounds until a received message reaches its handler, or an answer its socket."""
WRITE_BODIES_MAX = 1_024
"""Maximum of transactions in one write."""
WRITE_BYTES_MAX = 8 * 1024 * 1024
"""Size at which no further transaction is added to a write."""
SMALL_WRITE_BYTES = 64 * 1024
"""Up to this size, all writes take equally long, because of fixed costs."""
GROUP_MAX = 64
"""Maximum number of transactions that are checked in one turn, which takes up to 8 ms."""
GROUP_BYTES_MAX = 64 * 1024
"""Maximum size of such a group: four hundred records."""
RECEIVED_GROUPS_MAX = 8
"""After so many groups from peers, submissions have a turn: peers must not keep them waiting for ever."""
SIGNATURE_US = 100
CHECKED_BYTES_PER_US = 100
"""Bytes checked in a microsecond, to estimate how much time a peer has wasted with unusable transactions."""
NO_ROOM = "too many of this member's records are waiting for finality"
LINKS_FULL = "the links to the other members are full, and earlier records are still being sent"
LAG_BLOCKS = 20
"""After a change of rules, a peer may still use the old ones for this many blocks."""
SUBMISSIONS_BYTES_MAX = 64 * 1024 * 1024
"""Maximum size of queued submissions."""
SUBMISSION_WAIT_MS = 2_000
"""If a submission waits longer than this, new ones are refused, before the clients run into their timeouts."""

type _Waiting = Submission | ReceivedTransaction


@dataclass(slots=True)
class ValidTransaction:
    """A valid transaction to write; ``submission`` is None if it came from a peer."""

    tx: CheckedTransaction
    raw: bytes
    submission: Submission | None


class AllowanceCheck:
    """Checks new transactions against the daily allowances of members.

    An allowance limits how many bytes of transactions a member may submit in a day. Pending and dropped transactions
    count as well. Transactions that are just being written to disk do not count, so a burst may exceed an allowance by
    one write.
    """

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._day = 0
        self._state: State | None = None
        self._spare_bytes: dict[tuple[str, Kind], int] = {}
        """By member and kind: how much the final transactions of the day leave of the allowance in ``_state``."""

    def check(self, tx: CheckedTransaction, *, now_ms: int) -> None:
        """Raise AllowanceExceeded if a transaction exceeds the allowance of its member."""
        pool = self._engine.pool
        state = self._engine.tree.root.chain.state
        if state.protocol.version < SINCE_VERSION:
            return
        day = now_ms // DAY_MS
        if day != self._day:
            self._day = day
            pool.stop_counting_dropped()
            self._state = None
        if state is not self._state:
            self._state = state
            self._spare_bytes = {}
        member_id = tx.envelope.member_id
        kind = tx.envelope.kind
        is_records = tx.payload is None
        spare = self._spare_bytes.get((member_id, kind))
        if spare is None:
            final = usage_of(state, member_id, now_ms)
            spare = daily_byte_limit(allowance_of(state, member_id), kind)
            spare -= final.record_bytes if is_records else final.other_bytes
            self._spare_bytes[member_id, kind] = spare
        pending = pool.bytes_of(member_id, is_records=is_records)
        # [IGNORE] The transaction fits into the member's allowance, together with its others of today
        if pending + tx.size > spare:
            limit = daily_byte_limit(allowance_of(state, member_id), kind)
            until_ms = (day + 1) * DAY_MS
            raise AllowanceExceeded(
                f"{member_id} has used up its daily allowance"
                + ("" if is_records else " for transactions other than records"),
                until_ms=until_ms,
                expected=f"at most {limit} bytes per day",
                actual=f"{limit - spare + pending} bytes used, and {tx.size} more requested",
                hint=Text(
                    f"Retry after {format_time(until_ms)}, or ask the members to raise the allowance",
                    Text(": ", Command("ledgerctl propose allowance")),
                ),
            )


def _group_length(waiting: Sequence[_Waiting]) -> int:
    """Return how many of the first transactions are checked in one turn: at least one."""
    sizes = accumulate(len(one.raw) for one in islice(waiting, GROUP_MAX))
    return max(1, sum(size <= GROUP_BYTES_MAX for size in sizes))


class AdmissionQueue:
    """Queues transactions until they are checked, and then the valid ones until they are written.

    Transactions that may contain records of emergency calls are checked first.

    check: checks whether an encoded transaction is valid by itself.
    advance_check: does one step of a large transaction's check, and returns whether that was the last one.
    reject: penalises a peer for an invalid transaction.
    """

    def __init__(
        self,
        engine: Engine,
        gossip: Gossip,
        sync: Sync,
        *,
        check: Callable[[bytes], CheckedTransaction],
        advance_check: Callable[[bytes], bool],
        reject: Callable[[PeerId, LedgerError], None],
        clock: Callable[[], int] = now_ms,
    ) -> None:
        self._clock = clock
        self.checked: list[ValidTransaction] = []
        self._checked_bytes = 0
        self._engine = engine
        self._gossip = gossip
        self._sync = sync
        self._check = check
        self._advance_check = advance_check
        self._reject = reject
        self._submissions: deque[Submission] = deque()
        self._submitted_bytes = 0
        self._received = ReceivedQueue()
        self._received_groups = 0
        """Groups of received transactions since the last submissions."""
        self._time_ms = self._clock()
        """When the last check began."""
        self._context = BlockTransactionChecker(engine.head.chain.state, self._time_ms)
        """The state for checking submissions."""
        self._allowances = AllowanceCheck(engine)
        self._signers: tuple[State, set[bytes]] = engine.head.chain.state, set()
        """A state, and keys that are known to be valid for records in it."""
        self._yielded_s = 0.0

    def __bool__(self) -> bool:
        """Return whether there is anything to check or write."""
        return bool(self._received or self._submissions or self.checked)

    def submit(self, raw: bytes, on_checked: Callable[[], None] | None = None) -> asyncio.Future[bool]:
        """Queue an encoded transaction of a submitter.

        The future is done when the transaction is on disk: True if it is new, False if it was stored before. If the
        transaction is refused, the future raises the error. on_checked: see ``Submission``.
        """
        future: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        submission = Submission(raw, future, steady_ms(), on_checked)
        is_first = may_be_urgent(raw)
        if self._submitted_bytes + len(raw) > SUBMISSIONS_BYTES_MAX or (self.is_overloaded and not is_first):
            submission.fail(Overloaded("too many records are waiting to be checked", hint="Keep the records and retry"))
            return future
        self._submitted_bytes += len(raw)
        if is_first:
            self._submissions.appendleft(submission)
        else:
            self._submissions.append(submission)
        return future

    def receive(self, received: ReceivedTransaction) -> None:
        """Queue a transaction of a peer; the result is reported to gossip and sync."""
        self._received.add(received, is_urgent=may_be_urgent(received.raw))

    def put_needed_first(self) -> None:
        """Move transactions to the front of the queue if a received block is incomplete without them.

        If the block waited until all earlier transactions are checked, it would be complete only after the next slot
        has begun. The producer of that slot would then seal a competing block, with mostly the same transactions.
        """
        self._received.prioritise(self._gossip.is_in_incomplete_block)

    @property
    def is_overloaded(self) -> bool:
        """Return whether new submissions are refused, because queued ones have waited too long already."""
        return bool(self._submissions) and steady_ms() - self._submissions[0].since_ms > SUBMISSION_WAIT_MS

    def take_checked(self) -> list[ValidTransaction]:
        """Remove and return the valid transactions, to write them."""
        checked = self.checked
        self.checked = []
        self._checked_bytes = 0
        return checked

    async def fill_next_write(self) -> None:
        """Check transactions for the next write, within the time limit of one turn.

        If some valid transactions already wait to be written, more are added only up to SMALL_WRITE_BYTES in all: a
        larger write would take longer.
        """
        deadline = time.monotonic() + CHECK_BUDGET_S
        bytes_max = SMALL_WRITE_BYTES if self.checked else WRITE_BYTES_MAX
        while self._checked_bytes < bytes_max and await self.check_and_yield() and time.monotonic() < deadline:
            pass

    async def check_and_yield(self) -> bool:
        """Check the next transaction, then let other tasks run; return False if there is none."""
        if not self.check_next():
            return False
        is_time = time.monotonic() - self._yielded_s >= YIELD_S
        for _ in range(LOOP_ROUNDS if is_time else 1):
            await asyncio.sleep(0)
        if is_time:
            self._yielded_s = time.monotonic()
        return True

    def fail_submissions(self, error: LedgerError) -> None:
        """Answer all waiting submissions with an error."""
        while self._submissions:
            self._next_submission().fail(error)

    def _next_submission(self) -> Submission:
        submission = self._submissions.popleft()
        self._submitted_bytes -= len(submission.raw)
        return submission

    def check_next(self) -> bool:
        """Check the next transaction, a part of it, or several small ones.

        Returns False if none waits or the next write is full.
        """
        is_full = len(self.checked) >= WRITE_BODIES_MAX or self._checked_bytes >= WRITE_BYTES_MAX
        if is_full or not (self._submissions or self._received):
            return False
        if not self._is_received_next():
            self._received_groups = 0
            self._check_front(self._submissions, self._next_submission)
            return True
        self._received_groups += 1
        lane = self._received.next_lane()
        began_s = time.monotonic()
        is_finished = self._check_front(lane.waiting, lane.waiting.popleft)
        self._received.charge(lane, time.monotonic() - began_s, is_finished=is_finished)
        return True

    def _check_front(self, waiting: Sequence[_Waiting], take: Callable[[], _Waiting]) -> bool:
        """Check the first transaction or several small ones, and remove them with ``take``.

        Returns False after only a step of a large one.
        """
        first = waiting[0]
        if len(first.raw) >= BYTES_MIN and self._may_have_room(first) and not self._advance_check(first.raw):
            # It stays at the front, and blocks, votes and the other queue have their turns between its steps.
            return False
        group = [take() for _ in range(_group_length(waiting))]
        self._time_ms = self._clock()
        if isinstance(first, Submission):
            self._context = BlockTransactionChecker(self._engine.head.chain.state, self._time_ms)
        for one in group:
            self._report_result(one, self._check_waiting(one))
        return True

    def _is_received_next(self) -> bool:
        """Return whether to check a transaction of a peer next, instead of a submitted one: usually the older one.

        If submitted ones always came first, a busy node would accept more of them than its peers can check.
        """
        if not self._received or not self._submissions:
            return bool(self._received)
        if self._received_groups >= RECEIVED_GROUPS_MAX:
            return False
        first = self._received.next_lane().waiting[0]
        return first.since_ms <= self._submissions[0].since_ms or self._gossip.is_in_incomplete_block(first.tx_id)

    def _check_waiting(self, waiting: _Waiting) -> CheckedTransaction | LedgerError | None:
        """Check a waiting transaction; return it if it is valid, its error if not, None if it is stored already.

        Raises StoreError and ProgramTooOld for a transaction of a peer: the node has to stop.
        """
        if isinstance(waiting, Submission):
            try:
                return self._check_submission(waiting)
            except LedgerError as error:
                return error
        try:
            return self._check_received(waiting)
        except (UnusableTransaction, InvalidTransaction, EncodingError, Overloaded) as error:
            return error

    def _report_result(self, waiting: _Waiting, result: CheckedTransaction | LedgerError | None) -> None:
        """Queue a valid transaction to be written, or report an error."""
        if isinstance(result, LedgerError):
            log_refusal("driver", "transaction refused", result)
        if isinstance(result, CheckedTransaction):
            submission = waiting if isinstance(waiting, Submission) else None
            self.checked.append(ValidTransaction(result, waiting.raw, submission))
            self._checked_bytes += result.size
            if submission is not None and submission.on_checked is not None:
                submission.on_checked()
        elif isinstance(waiting, ReceivedTransaction):
            self._refuse_received(waiting, result)
        elif result is None:
            waiting.succeed(is_new=False)
        else:
            waiting.fail(result)

    def _check_submission(self, submission: Submission) -> CheckedTransaction | None:
        engine = self._engine
        if not self._may_have_room(submission):
            raise Overloaded(NO_ROOM, hint="Keep the transaction and retry")
        tx = self._check(submission.raw)
        self._context.check(tx)
        if engine.has_transaction(tx.tx_id):
            return None
        self._check_governance_payload(tx)
        if not engine.pool.has_room_for(tx):
            raise Overloaded(NO_ROOM, hint="Keep the transaction and retry")
        is_ordinary = tx.payload is None and not tx.is_urgent
        if is_ordinary and self._gossip.is_backlogged(is_short=tx.size <= limits.SHORT_BYTES_MAX):
            raise Overloaded(LINKS_FULL, hint="Keep the records and retry")
        self._allowances.check(tx, now_ms=self._time_ms)
        return tx

    def _may_have_room(self, waiting: _Waiting) -> bool:
        """Return False if a transaction is refused without a check, because too many others are pending."""
        if isinstance(waiting, ReceivedTransaction):
            if self._gossip.is_in_incomplete_block(waiting.tx_id):
                return True
            if self._engine.pool.is_full and not may_be_urgent(waiting.raw):
                return False
        return self._has_room(waiting.raw)

    def _has_room(self, raw: bytes) -> bool:
        """Return whether the pool of pending transactions may have room for a transaction that is not checked yet."""
        pool = self._engine.pool
        if not pool.is_crowded or may_be_urgent(raw):
            return True
        envelope = read_envelope(raw)
        return (
            envelope is None
            or envelope.kind is not Kind.RECORDS
            or pool.has_room_for_records_of(envelope.member_id)
            or self._engine.has_transaction(tx_id_of(envelope))
        )

    def _check_received(self, received: ReceivedTransaction) -> CheckedTransaction:
        # Transactions in blocks are accepted in any case; others must not fill the pool uselessly.
        if self._gossip.is_in_incomplete_block(received.tx_id):
            return self._engine.check_block_transaction(received.raw)
        if not self._may_have_room(received):
            # Members may send faster than blocks are sealed.
            raise Overloaded("too many records are waiting for finality")
        tx = self._check(received.raw)
        self._check_usable(tx)
        return tx

    def _refuse_received(self, received: ReceivedTransaction, error: LedgerError | None) -> None:
        is_invalid = isinstance(error, InvalidTransaction | EncodingError) and not self._may_follow_other_rules(
            received.raw, received.sender
        )
        self._gossip.transaction_refused(received.tx_id, received.sender, invalid=is_invalid, now_ms=steady_ms())
        if is_invalid:
            assert error is not None
            self._reject(received.sender, error)
        elif isinstance(error, UnusableTransaction):
            spent_us = SIGNATURE_US + len(received.raw) // CHECKED_BYTES_PER_US
            self._gossip.wasted_time.add(received.sender, spent_us, now_ms=steady_ms())
            self._sync.transaction_refused(received.tx_id)

    def _check_usable(self, tx: CheckedTransaction) -> None:
        """Raise UnusableTransaction if no block can contain a transaction now, or the pool is full."""
        # [IGNORE] The signing key is still active
        envelope = tx.envelope
        state = self._engine.head.chain.state
        if self._signers[0] is not state:
            self._signers = state, set()
        if tx.payload is not None or envelope.key_id not in self._signers[1]:
            if state.key_with_role(envelope.key_id, role_of(envelope.kind)) is None:
                raise UnusableTransaction("the key has been revoked", where="envelope.key_id", actual=envelope.key_id)
            if tx.payload is None:
                self._signers[1].add(envelope.key_id)
        # [IGNORE] The member has not filled its share of the pool
        if not self._engine.pool.has_room_for(tx):
            raise UnusableTransaction(NO_ROOM, where="pool")
        self._allowances.check(tx, now_ms=self._time_ms)
        # [IGNORE] A decision can take effect now
        if tx.envelope.kind is Kind.AMEND:
            self._check_governance_payload(tx)

    def _check_governance_payload(self, tx: CheckedTransaction) -> None:
        """Raise UnusableTransaction if a governance transaction is not valid in the next block."""
        head = self._engine.head
        time_ms = self._time_ms
        chain = head.chain
        if isinstance(tx.payload, SignedDecision):
            # It may take effect in the first block of a new epoch.
            slot = max(self._engine.slot_at(time_ms), head.slot + 1)
            chain = replace(chain, state=head.state_before_child(slot, head.finality))
        check_payload(tx, chain, time_ms)
        if isinstance(tx.payload, SignedDecision):
            try:
                self._engine.rule_changes.check_support(tx.payload.decision)
            except ProgramTooOld as error:
                raise UnusableTransaction.from_error(error, where="decision") from None

    def _may_follow_other_rules(self, raw: bytes, sender: PeerId) -> bool:
        """Return whether a refused transaction may be valid under the older or newer rules that the peer uses."""
        engine = self._engine
        peer = self._sync.peer_status(sender)
        protocol = engine.head.chain.state.protocol
        is_behind = protocol.decisions > 0 and (peer is None or peer.head_height < protocol.height + LAG_BLOCKS)
        if not is_behind and not engine.pool.decision_transactions and self._sync.status().state != "syncing":
            return False
        try:
            engine.check_block_transaction(raw)
        except LedgerError:
            return False
        return True
