"""Members, keys, producers, decisions, evidence, and what members have reported or sent to each other."""

from typing import Annotated, Any, Literal

from msgspec import Meta, Struct, field

from ledger import genesis, state_entries
from ledger.state.erasures import ErasureNote
from ledger.state.governance_payloads import Evidence
from ledgerd.base.schemas.chain import Point, ReadableProof, ReadableRecord
from ledgerd.base.schemas.levels import Breach, ExplainedLevel, LevelWarning
from ledgerd.base.schemas.types import (
    Count,
    Hex,
    Id,
    JsonObject,
    KeyId,
    MemberName,
    PublicKey,
    Readable,
    TimeMs,
    choices,
    names_of,
)


class AtHead(Struct):
    """State as of the latest block."""

    at: Point
    """The block that this state refers to."""


class Key(Struct):
    """A key registered on the chain."""

    key_id: KeyId
    member_id: MemberName
    public_key: PublicKey
    roles: list[Annotated[str, choices("node", "submit", "govern")]]
    standing: Annotated[str, names_of(state_entries.KeyStatus)]


class Keys(AtHead):
    """All keys registered on the chain, including revoked keys."""

    keys: list[Key]


class AllowanceUse(Struct):
    """Transaction bytes used today (UTC), and the daily limit."""

    used_bytes: Count
    limit_bytes: Count


class Allowance(Struct):
    """A member's daily allowances, for records and for all other transactions."""

    records: AllowanceUse
    other: AllowanceUse


class MemberSummary(Struct):
    """A member of the chain."""

    member_id: MemberName
    weight: Count
    delegated: Count
    """Weight that the member has delegated to candidates."""
    candidate: Annotated[JsonObject, Readable(genesis.Candidate)] | None
    candidate_weight: Count
    """Weight delegated to the member."""
    seat: Count | None
    """Rank of the member's producer seat."""
    votes: bool
    """Whether the member is in the voting set."""
    struck: Annotated[JsonObject, Readable(state_entries.EjectionEntry)] | None
    """Present if the member was ejected for double signing."""
    cleared_height: Count
    allowance: Allowance | None
    """Null on a chain without daily allowances."""


class Member(MemberSummary):
    """A member with its keys and delegations."""

    at: Point
    keys: list[Key]
    delegates: dict[str, Count]
    """Weight that the member delegates, by candidate."""
    delegated_by: dict[str, Count]
    """Weight delegated to the member, by delegator."""


class Members(AtHead):
    """All members."""

    weight: Count
    """Total weight of all members."""
    members: list[MemberSummary]


class RankedCandidate(Struct):
    """A candidate for a producer seat."""

    member_id: MemberName
    key_id: KeyId
    endpoint: str
    grid_zone: str
    weight: Count
    is_struck: bool
    """Whether the candidate was ejected for double signing."""
    delegated_by: dict[str, Count]
    """Weight delegated to the member, by delegator."""


class Candidates(AtHead):
    """The candidates, highest weight first."""

    candidates: list[RankedCandidate]


class OpenProposal(Struct):
    """A proposal that is waiting for approvals."""

    proposal_id: Id
    proposer: MemberName
    proposal: JsonObject
    """The proposal's payload; see docs/spec/protocol.md."""
    approvals: list[MemberName]
    weight: Count
    """Total weight of the members that have approved."""
    weight_needed: Count


class OpenDecision(Struct):
    """A proposed change of the protocol version, parameters or rules."""

    decision_id: Id
    encoded: Hex
    decision: JsonObject
    """The decision as readable JSON; see docs/spec/protocol.md."""
    wanted_by: list[MemberName]
    """Members that have approved the decision."""
    weight: Count
    """Total weight of the approving members."""
    able: list[MemberName]
    """Voters whose software supports the decision."""
    not_able: list[MemberName]
    """Voters whose software is not known to support the decision."""
    waits_for: Annotated[str, choices("consents", "programs", "its epoch", "a block")]
    withdrawn_by: list[MemberName] = field(default_factory=list)
    """Members that have declined the decision, or withdrawn their approval."""


class LapsedVote(Struct):
    """A proposal or decision that can no longer be adopted."""

    vote_id: Id
    kind: Literal["proposal", "decision"]
    changes: list[str]
    lapsed_ms: Count
    cause: str


class Proposals(AtHead):
    """The open proposals and decisions."""

    proposals: list[OpenProposal]
    decisions: list[OpenDecision]
    """Proposed changes of the protocol version, parameters or rules."""
    lapsed: list[LapsedVote] = field(default_factory=list)
    """The votes that this node has seen lapse in the last 30 days, the latest first."""


class Producer(Struct):
    """A producer in a producer set."""

    rank: Count
    member_id: MemberName
    key_id: KeyId
    public_key: PublicKey
    endpoint: str
    grid_zone: str


class Seat(Producer):
    """A producer that may seal blocks in this epoch."""

    sealed: Count
    """Number of slots in this epoch in which the producer sealed a block."""
    missed: Count
    """Number of slots in which a block was due but the producer did not seal one."""
    votes: bool
    """Whether the producer is in the current voting set."""


class SeenVoter(Producer):
    """A producer in the voting set."""

    last_vote_height: Count | None
    """The highest block for which this node has seen a vote from the producer."""


class CurrentVotingSet(Struct):
    """The current voting set."""

    set_id: Count
    producers: list[SeenVoter]


class NextVotingSet(Struct):
    """The next voting set. Both sets must sign until the block at `height` is final."""

    set_id: Count
    height: Count
    quorum: Count
    producers: list[Producer]


class Struck(Struct):
    """A member that was ejected for double signing."""

    member_id: MemberName
    height: Count
    """Height of the block that contains the evidence."""
    is_out: Annotated[int, Meta(ge=0, le=1)]
    """1 once an election has excluded the member."""


class Producers(AtHead):
    """The producers that seal blocks and vote, and any pending change."""

    quorum: Count
    faults_tolerated: Count
    producer_count: Count
    """Maximum number of seats."""
    epoch: Count
    next_epoch_slot: Count
    """First slot of the next epoch, when producers are elected."""
    next_epoch_ms: Count
    producers: list[Seat]
    """The producer seats, ordered by rank."""
    voting: CurrentVotingSet
    pending: NextVotingSet | None
    struck: list[Struck]


class ElectionForecast(AtHead):
    """The result of an election if it were held now. Members are ordered by rank."""

    seats: list[MemberName]
    voters: list[MemberName]
    """The voting set that the election would schedule."""
    down: list[MemberName]
    """The voters that are not connected to this node, or have stopped voting."""
    quorum: Count


class Decisions(AtHead):
    """The rules in force, and the open decisions to change them."""

    protocol: Annotated[JsonObject, Readable(state_entries.ProtocolEntry)]
    epoch: int
    parameters: JsonObject
    """Uses the same format as the genesis file."""
    rules: JsonObject
    """Uses the same format as the genesis file."""
    written: list[Annotated[JsonObject, Readable(state_entries.WrittenRule)]]
    """Member-defined rules in force."""
    weight: Count
    """Total weight of all members."""
    decisions: list[OpenDecision]


class OpenVote(Struct):
    """An open proposal or decision, in words."""

    vote_id: Id
    kind: Literal["proposal", "decision"]
    changes: list[str]
    explanation: list[str]
    """Sentences on the written rules that it adds or changes, or on the keys that it admits."""
    proposer: MemberName | None
    """Null for a decision, which does not record its proposer."""
    approved_by: list[MemberName]
    weight: Count
    """Total weight of the members that have approved."""
    weight_needed: Count
    awaits: list[MemberName]
    """Members that have not voted. Empty if no further approval would have an effect."""
    waiting_for: str
    """What must happen before it takes effect."""
    earliest_ms: Count | None
    """When it can take effect at the earliest. Null if it does not have to wait."""
    lapses_ms: Count
    cancels: list[Id]
    """The other votes that can no longer pass once this one is adopted."""


class BuiltInModule(Struct):
    """A module of built-in rules that is in force."""

    module: str
    version: Count
    rules: dict[str, str]
    """What each rule requires, by its name."""
    parameters: dict[str, int]


class ExplainedRule(Struct):
    """A written rule that is in force."""

    name: str
    verdict: Annotated[str, names_of(state_entries.RuleEffect)]
    text: str
    """The condition in the chain's grammar."""
    words: str
    consequences: list[str]


class Governance(AtHead):
    """The rules in force and the open votes, in words."""

    member_id: MemberName | None
    """The member that runs this node."""
    protocol: Annotated[JsonObject, Readable(state_entries.ProtocolEntry)]
    rule_set: Id
    built_in: list[BuiltInModule]
    written: list[ExplainedRule]
    """The written rules that are not service levels."""
    levels: list[ExplainedLevel]
    breaches: list[Breach]
    """In the first week of a month, only those that chance cannot explain."""
    level_warnings: list[LevelWarning]
    """The levels that are not established in the current month, and the members whose measured share has collapsed."""
    is_own_chain: bool
    """Whether this is a carrier's own chain, on which a level on energy covers only records with energy."""
    votes: list[OpenVote]
    lapsed: list[LapsedVote]
    """The votes that this node has seen lapse in the last 30 days, the latest first."""


class MonthlyShare(Struct):
    """How many of the calls that a member set up in one month match a rule."""

    member_id: MemberName
    month: str
    """YYYY-MM, in UTC."""
    answered: Count = 0
    matched: Count = 0
    """Answered calls that match."""
    matched_unanswered: Count = 0
    """Unanswered calls that match. They are not part of the share."""
    examples: list[str] = field(default_factory=list)
    """The first answered calls that match, each as TX_ID/INDEX."""
    user_records: Count = 0
    """Users' own records of calls, which all fields above leave out."""
    user_answered: Count = 0
    """Those of answered calls."""
    user_matched: Count = 0
    """Those of answered calls that match."""


class RuleShares(Struct):
    """A rule counted over the records of some final blocks, without duplicates."""

    rule: str
    """The condition in the chain's grammar."""
    words: str
    from_height: Count
    """The first block counted. By default, the first that this node has and that can contain a call of the month."""
    to_height: Count
    """The last block counted. If it is below `last_height`, continue with the next, and add up the counts."""
    final_height: Count
    shares: list[MonthlyShare]
    last_height: Count
    """The last final block that can contain a call of the month. Without a month, it equals `final_height`."""
    lacks_earlier_blocks: bool
    """Whether calls may be missing, because this node does not have the blocks before its first one."""


class MatchingCall(Struct):
    """An answered call that matches a rule."""

    tx_id: Id
    index: Count
    record: ReadableRecord


class RuleMatches(Struct):
    """Some of the calls that count as `matched` in a member's share, in the order in which they became final."""

    words: str
    calls: list[MatchingCall]
    """Up to 100. The list may be empty although later blocks have some."""
    next_from: Count | None
    """With `next_skip`, the parameters `from` and `skip` with which to continue. Null after the last block."""
    next_skip: Count
    lacks_earlier_blocks: bool
    """Whether calls may be missing, because this node does not have the blocks before its first one."""
    fields: list[str]
    """The fields that the rule or the level tests."""


class DecisionsTaken(Struct):
    """Whether the request contained a new approval or withdrawal."""

    status: Literal["stored", "known"]


class StateProof(Struct):
    """An entry of the final state with its proof, or the proof that the entry does not exist."""

    key: list[str]
    """The parts of the key; ids are in hex."""
    value: Any
    """The entry as readable JSON. Null if it does not exist."""
    value_encoded: Hex | None
    siblings: list[Id]
    """The sibling hashes, ordered from root to leaf."""
    other_path: Hex
    other_value: Hex
    final: ReadableProof
    """The finality proof of the block whose `state_root` the entry is proved against."""
    set_changes: list[ReadableProof]
    """A proof of each voting set change since the genesis."""


class EvidenceCase(Struct):
    """Evidence that a member has signed two conflicting messages."""

    member_id: MemberName
    key_id: KeyId
    fault: Annotated[str, choices("double-vote", "surrounding-vote", "double-block")]
    height: Count
    """Height of the higher of the two messages."""
    state: Annotated[str, choices("kept", "pending", "included", "final")]
    """`kept`: detected by this node but not yet submitted. `pending`: submitted but not yet in a block."""
    is_out: bool
    """Whether an election has excluded the member."""
    tx_id: Id | None
    accuser: MemberName | None
    """The member whose node submitted the evidence."""
    block_height: Count | None
    block_id: Id | None
    evidence: Annotated[JsonObject, Readable(Evidence)]


class EvidenceList(Struct):
    """Members that have been ejected or accused, with the evidence."""

    chain_id: Id
    evidence: list[EvidenceCase]


class ErasureReport(Struct):
    """A member's report that it has erased private fields."""

    tx_id: Id
    height: Count
    member_id: MemberName
    time_ms: TimeMs
    """The block's timestamp."""
    erased: list[Annotated[JsonObject, Readable(ErasureNote)]]


class ErasureList(Struct):
    """Erasure reports, latest first."""

    from_height: Count
    """The first block searched; greater than 1 if the node joined from a snapshot."""
    final_height: Count
    erasures: list[ErasureReport]
    is_more: bool
    """Whether more reports exist below the last height returned."""


class Exchange(Struct):
    """A final transaction from one member to another."""

    tx_id: Id
    height: Count
    sender: MemberName
    addressee: MemberName


class Letter(Exchange):
    """An encrypted message, which only the sender and the recipient can read."""

    time_ms: TimeMs | None = None
    """The block's timestamp. Null if this node does not have the block header."""


class LetterList(Struct):
    """Encrypted messages, in the order in which they became final."""

    final_height: Count
    letters: list[Letter]
    is_more: bool


class DisputeStep(Exchange):
    """A step in a dispute. Only the two members involved can read the details of the dispute."""

    time_ms: TimeMs
    """The block's timestamp."""
    step: Annotated[str, choices("open", "accept", "reject", "counter", "withdraw", "refer", "decide")]
    dispute_id: Id
    document: Id | None
    """For `open` and `counter`, the encrypted message with the claim; for `decide`, the digest of the award."""


class DisputeSteps(Struct):
    """Steps in disputes, in the order in which they became final."""

    final_height: Count
    steps: list[DisputeStep]
    is_more: bool
