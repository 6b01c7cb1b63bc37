"""The types of the entries in the state of a chain, except for those in ``ledger.genesis``.

Source: docs/spec/protocol.md, "State".
"""

from collections.abc import Mapping
from enum import IntEnum
from types import MappingProxyType
from typing import Annotated, Any, Final, Literal

from msgspec import Meta

from ledger.codec import U16, Bytes20, Bytes32, Bytes33, Count, MemberId, TimeMs, Wire
from ledger.genesis import KEYS_MAX, MEMBERS_MAX, PRODUCERS_MAX, MemberKey, Name
from ledger.number_entries import InterconnectionEntry, NumberRangeEntry, NumberVotesEntry, WarningsEntry

PAYLOADS_PER_BLOCK_MAX: Final = 64
"""Most transactions without records in one block: each costs a copy of the mapping that it changes."""
WRITTEN_MAX: Final = 32
"""Most written rules of one chain. Each takes a microsecond for a record, so that all take as long as the other checks.
"""


class Producer(Wire, frozen=True):
    """A producer: a member, and its node key that seals and votes."""

    member_id: MemberId
    key_id: Bytes20
    public_key: Bytes33


Producers = Annotated[list[Producer], Meta(max_length=PRODUCERS_MAX)]


WEIGHT_MAX: Final = 1_000_000_000


class MemberEntry(Wire, frozen=True):
    """A member of the chain. Key in the state: ``["member", member_id]``."""

    weight: Count
    cleared_height: Count = 0
    """Faults at or below this height no longer count; set when the member is readmitted after an ejection."""


class KeyStatus(IntEnum):
    """Whether a key is valid, and for which uses."""

    REVOKED = 0
    """Invalid; its id is never used again."""
    ACTIVE = 1
    """Valid for all its roles."""
    RETIRING = 2
    """Valid only to vote, seal and connect to peers, until it is no longer in the voting set."""


class KeyEntry(Wire, frozen=True):
    """A key of a member, with its roles. Key in the state: ``["key", key_id]``."""

    member_id: MemberId
    public_key: Bytes33
    roles: Annotated[int, Meta(ge=1, le=7)]
    """Sum of ledger.genesis.Role values."""
    standing: KeyStatus


class EjectionEntry(Wire, frozen=True):
    """A member that was proven to sign contradictory blocks or votes, until it is readmitted.

    Key in the state: ``["struck", member_id]``.
    """

    height: Count
    """Height of the block with the evidence."""
    is_out: Annotated[int, Meta(ge=0, le=1)]
    """1 once an election has excluded the member. Each election excludes at most as many voting members as may be
    faulty."""


class ProposalAction(IntEnum):
    """The actions that members can propose and vote on."""

    ADMIT = 1
    """Admit a new member: ``member_id``, ``weight``, ``keys``."""
    REWEIGH = 2
    """Change the ``weight`` of a member."""
    REMOVE = 3
    """Remove a member, with its candidacy and all delegations from and to it."""
    READMIT = 4
    """Let a member with a proven fault be a candidate again."""
    SEATS = 5
    """Change the number of ``seats``."""
    ALLOWANCE = 6
    """Change the daily allowance of ``member_id``, or of all members, to ``weight`` megabytes: since version 3."""


class Proposal(Wire, frozen=True):
    """The content of a proposal; fields that its action does not use are null, zero or empty."""

    action: ProposalAction
    member_id: MemberId | None
    weight: Annotated[int, Meta(ge=0, le=WEIGHT_MAX)]
    """Voting weight; for ``allowance`` the number of megabytes a day."""
    keys: Annotated[list[MemberKey], Meta(max_length=KEYS_MAX)]
    seats: Annotated[int, Meta(ge=0, le=PRODUCERS_MAX)]
    expires_ms: TimeMs
    """Block time from which on no approval counts."""


class ProposalEntry(Wire, frozen=True):
    """An open proposal. Key in the state: ``["proposal", id of the transaction that made it]``."""

    proposer: MemberId
    proposal: Proposal
    approvals: Annotated[list[MemberId], Meta(max_length=MEMBERS_MAX)]
    """Members that approved, ascending; the proposer is one of them."""


class EpochEntry(Wire, frozen=True):
    """The producers of the current epoch. Key in the state: ``["epoch"]``."""

    epoch: Count
    seed: Bytes32
    """Determines the order in which producers get slots: the id of the last block that was final when the epoch began,
    according to the certificates in its own chain."""
    seats: Producers
    """By rank in the election: most delegated voting weight first, idle producers last."""


class ProducerSlotCounts(Wire, frozen=True):
    """How many slots of the current epoch one producer has sealed a block in, and how many it has missed."""

    sealed: Count
    missed: Count
    """Number of its slots without a block. Such a slot only counts if earlier blocks still needed votes."""


class ProducerSlotCountsEntry(Wire, frozen=True):
    """How many slots of the current epoch each producer has sealed a block in, and how many it has missed.

    In the order of ``EpochEntry.seats``. Key in the state: ``["turns"]``.
    """

    turns: Annotated[list[ProducerSlotCounts], Meta(max_length=PRODUCERS_MAX)]


class PendingSet(Wire, frozen=True):
    """The next voting set, while the change to it is pending."""

    height: Count
    """Height of the block that began the change, which is complete when that block is final."""
    producers: Producers


class VotingEntry(Wire, frozen=True):
    """The voting sets whose votes make the next block final. Key in the state: ``["voting"]``."""

    set_id: Count
    """0 in genesis, and one higher after each change."""
    producers: Producers
    """By rank; bitmaps of signers follow this order."""
    pending: PendingSet | None
    """If present, a certificate needs a quorum of both sets."""


class ProtocolEntry(Wire, frozen=True):
    """The present protocol version, and the decisions that led to it. Key in the state: ``["protocol"]``.

    A chain at version 1 has no such entry.
    """

    version: U16
    """Version of the protocol for the next block."""
    decisions: Count
    """Number of decisions that took effect; the next one has this number plus one."""
    height: Count
    """Height of the block in which the last decision took effect; 0 without one."""


class RuleEffect(IntEnum):
    """The effect of a written rule on a record that matches it."""

    REFUSE = 1
    FLAG = 2


class WrittenRule(Wire, frozen=True):
    """A rule about records that members wrote themselves, and voted for."""

    name: Name
    verdict: RuleEffect
    text: Annotated[str, Meta(pattern=r"^[ -~]{1,500}\Z", max_length=500, description="1 to 500 printable characters")]
    """An expression over a record's fields, see ``ledger.rules.written_rule_compiler``."""


WrittenRules = Annotated[list[WrittenRule], Meta(max_length=WRITTEN_MAX)]


class WrittenRulesEntry(Wire, frozen=True):
    """The rules about records that members wrote, ascending by name. Key in the state: ``["written"]``."""

    rules: WrittenRules


class DailyRecordDigest(Wire, frozen=True):
    """Digest and number of the counted records (no duplicates) of calls that were set up on one day.

    Key in the state: ``["counted", day since 1970 in 4 bytes]``.
    """

    digest: Bytes32
    """Digest of the rows with their record keys, see ``ledger.state.daily_record_digests``."""
    records: Count


class RetentionEntry(Wire, frozen=True):
    """The retention cutoff: the days whose counted records the state still knows. Key in the state: ``["horizon"]``."""

    oldest_day: Count
    """The first day since 1970 that still matters: later blocks accept no record of a call set up before."""
    complete_day: Count
    """The first day whose digest covers all its records; 0 if the chain has had digests since genesis."""
    since_height: Count
    """Height of the first block whose records are in the digests."""


class UsedTransactionsEntry(Wire, frozen=True):
    """The ids of the transactions without records in one block, so that none takes effect twice.

    Key in the state: ``["spent", height in 8 bytes]``.
    """

    until_ms: TimeMs
    """When the last of these transactions expires: until then none may be in another block."""
    tx_ids: Annotated[list[Bytes32], Meta(min_length=1, max_length=PAYLOADS_PER_BLOCK_MAX)]


Day = Annotated[int, Meta(ge=0, le=47_481)]
"""Number of a UTC day since 1970, to the end of 2099."""
STATED_PERIODS_MAX: Final = 80
"""Most entries in ``StatementEntry.periods``: more than the days and months whose statements are kept."""
DISPUTES_PER_MEMBER_MAX: Final = 8
"""Most disputes that one member has opened against another."""
AgreementNumber = Annotated[int, Meta(ge=1, le=2**32)]


class MailboxEntry(Wire, frozen=True):
    """The public key with which others encrypt messages to a member. Key in the state: ``["mailbox", member_id]``."""

    public_key: Bytes33


class OverdueOutcome(IntEnum):
    """How a dispute ends when an answer is overdue."""

    ACCEPTED = 1
    """The last claim counts as accepted."""
    DROPPED = 2


class DisputeRules(Wire, frozen=True):
    """How two members resolve disputes; public, because the chain enforces the time limits."""

    answer_days: Annotated[int, Meta(ge=1, le=366)]
    """Time for each answer."""
    silence: OverdueOutcome
    arbiter: Bytes33 | None
    """Key of the arbiter, who need not be a member."""


class AgreementEntry(Wire, frozen=True):
    """The latest agreement of two members.

    Key in the state: ``["agreement", member_id, member_id]``, in alphabetical order.
    """

    number: AgreementNumber
    """Counted from 1 for these two members."""
    first_day: Day
    last_day: Day | None
    """Null: the agreement is still in force."""
    terms: Bytes32
    """Salted digest of the terms, which are private."""
    public_keys: Annotated[list[Bytes33], Meta(min_length=2, max_length=2)]
    """One of each member, in the order of their names."""
    disputes: DisputeRules


class PeriodStatementDigests(Wire, frozen=True):
    """The salted digests of two members' statements for one day or month."""

    first_day: Day
    last_day: Day
    digests: Annotated[list[Bytes32 | None], Meta(min_length=2, max_length=2)]
    """The last digest that each of the two submitted, in the order of their names."""
    agreed: Bytes32 | None
    """The last digest that both submitted."""


class StatementEntry(Wire, frozen=True):
    """Digests of the statements in which two members say what they owe each other, for several days and months.

    Key in the state: ``["statement", member_id, member_id]``, in alphabetical order.
    """

    periods: Annotated[list[PeriodStatementDigests], Meta(max_length=STATED_PERIODS_MAX)]
    """Ascending by their days."""


class DisputeReason(IntEnum):
    """The reason of a dispute, in the order of ITU-T D.170 Supplement 1."""

    RATE = 1
    DESTINATION = 2
    """Wrong destination or dial code."""
    SHORTFALL = 3
    """Less volume or revenue than expected."""
    VOLUME = 4
    TIME_ZONE = 5
    MIDNIGHT = 6
    """Calls that continue into the next day or month."""
    DECLARATION = 7
    """A negative declaration."""
    DOUBLE_COUNT = 8
    COMMITMENT = 9
    """A commitment to a volume."""
    REVERSE_CHARGE = 10
    DURATION = 11


class DisputeStage(IntEnum):
    """The stage of a dispute; it has ended from ACCEPTED on."""

    WAITING = 1
    """The last claim waits for an answer."""
    REJECTED = 2
    REFERRED = 3
    """The arbiter has to decide."""
    ACCEPTED = 4
    """The last claim was accepted."""
    DROPPED = 5
    WITHDRAWN = 6
    DECIDED = 7
    """The arbiter has decided."""


class DisputeState(Wire, frozen=True):
    """The present state of one dispute between two members."""

    dispute_id: Bytes32
    """Id of the transaction that opened it."""
    opened_by: Literal[0, 1]
    """Which member opened it: 0 or 1, in the alphabetical order of the two."""
    said_by: Literal[0, 1]
    """Which member made the last claim, which the other one has to answer: 0 or 1, in alphabetical order."""
    reason: DisputeReason
    statement: Bytes32
    """Digest of the disputed statement."""
    document: Bytes32
    """Id of the encrypted message with the last claim, or digest of the award."""
    stage: DisputeStage
    changed_ms: TimeMs
    due_ms: TimeMs | None
    """When the next answer is overdue."""
    rules: DisputeRules
    """The rules that were in force when it was opened."""


class DisputeEntry(Wire, frozen=True):
    """The disputes of two members.

    Key in the state: ``["dispute", member_id, member_id]``, in alphabetical order.
    """

    disputes: Annotated[list[DisputeState], Meta(max_length=2 * DISPUTES_PER_MEMBER_MAX)]
    """In the order in which they were opened."""


ALLOWANCE_MB_MIN: Final = 10
"""Smallest daily allowance that members may vote for: with less a member could not even govern."""


ALL_MEMBERS: Final = ""
"""Stands for a member id in the entry with the allowance of all members that have none of their own."""


class AllowanceEntry(Wire, frozen=True):
    """How many megabytes a member may add to the chain in a day. Key in the state: ``["allowance", member_id]``."""

    megabytes: Annotated[int, Meta(ge=ALLOWANCE_MB_MIN, le=WEIGHT_MAX)]
    """One megabyte is 1,000,000 bytes."""


class DailyUsageEntry(Wire, frozen=True):
    """How many bytes a member added to the chain on the day of its latest transaction.

    Key in the state: ``["usage", member_id]``.
    """

    day: Day
    """Day of the blocks, by their time."""
    record_bytes: Count
    """Size of its transactions with records."""
    other_bytes: Count
    """Size of its other transactions."""


class LogRange(Wire, frozen=True):
    """The digest of some items of a log that a member keeps off the chain."""

    restarts: Count
    """How often the log has failed to continue its previous range."""
    first: Count
    last: Count
    time_ms: TimeMs
    digest: Bytes32


class CarrierCheckpoint(Wire, frozen=True):
    """Payload of an ``anchor`` transaction."""

    number: Count
    previous: Bytes32
    """Digest of the member's previous checkpoint."""
    books: LogRange
    batches: LogRange


class AnchorEntry(Wire, frozen=True):
    """What a member has anchored. Key in the state: ``["anchor", member_id]``."""

    latest: CarrierCheckpoint
    first_books: LogRange
    """Of its first checkpoint."""


ADDED_ENTRIES: Final[Mapping[str, Any]] = MappingProxyType(
    {
        "protocol": ProtocolEntry,
        "written": WrittenRulesEntry,
        "horizon": RetentionEntry,
        "counted": DailyRecordDigest,
        "spent": UsedTransactionsEntry,
        "mailbox": MailboxEntry,
        "agreement": AgreementEntry,
        "statement": StatementEntry,
        "dispute": DisputeEntry,
        "range": NumberRangeEntry,
        "wishes": NumberVotesEntry,
        "points": InterconnectionEntry,
        "warning": WarningsEntry,
        "allowance": AllowanceEntry,
        "usage": DailyUsageEntry,
        "anchor": AnchorEntry,
    }
)
"""The type of each kind of entry that was added after version 1; they are in ``State.added``."""
