"""Genesis: the first members, the parameters and the rules, from which everything else follows.

``genesis.json`` is the readable form; ``chain_id = H("genesis", canonical MessagePack)``.

Source: docs/spec/protocol.md, "Genesis".
"""

from collections.abc import Sequence
from enum import IntFlag
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from ledger.codec import U16, Bytes20, Bytes32, Bytes33, Count, MemberId, TimeMs, Version, Wire, decode, encode
from ledger.crypto import check_public_key, hash_of, key_id_of
from ledger.errors import ConfigError, FieldError, LedgerError
from ledger.readable_json import from_readable, parse_json, to_readable
from ledger.util.time_units import DAY_MS

VERSION_NEWEST = 5
"""The newest version of the protocol that this program knows; ``ledger.state.protocol_versions`` says what each has."""
VERSION_SHARED = 3
"""The version for chains with other carriers. They need no later one, so nodes of release 1.3 can join them."""
GENESIS_BYTES_MAX = 1024 * 1024
MEMBERS_MAX = 1_000
KEYS_MAX = 64
PRODUCERS_MAX = 21

Name = Annotated[
    str,
    Meta(
        pattern=r"^[a-z0-9][a-z0-9._-]{0,63}\Z",
        max_length=64,
        description="1 to 64 lower-case letters, digits, dots, underscores or hyphens",
    ),
]
Endpoint = Annotated[
    str,
    Meta(
        pattern=r"^(wss?://[A-Za-z0-9.:\[\]_-]{1,200})?\Z",
        max_length=208,
        description="ws://HOST:PORT or wss://HOST:PORT",
    ),
]
Zone = Annotated[
    str, Meta(pattern=r"^([A-Z]{2}(-[A-Z0-9]{1,3})?)?\Z", max_length=6, description="a zone such as GB or US-CA")
]


class Role(IntFlag):
    """What a member may do with a key."""

    NODE = 1
    """Connect to peers, seal blocks, vote."""
    SUBMIT = 2
    """Sign transactions with records."""
    GOVERN = 4
    """Sign changes of keys, members, delegations and rules."""


class Parameters(Wire, frozen=True):
    """The parameters of the chain, the same for every node."""

    slot_ms: Annotated[int, Meta(ge=100, le=60_000)]
    epoch_slots: Annotated[int, Meta(ge=1, le=1_000_000)]
    producer_count: Annotated[int, Meta(ge=1, le=PRODUCERS_MAX)]
    """Seats; at least 4 to tolerate one fault."""
    max_unfinal: Annotated[int, Meta(ge=2, le=10_000)]
    """After so many blocks without finality, empty blocks are sealed only while a quorum is connected."""
    heartbeat_slots: Annotated[int, Meta(ge=1, le=1_000_000)]
    """After so many slots without transactions, an empty block is sealed."""
    record_window_ms: Annotated[int, Meta(ge=60_000, le=366 * DAY_MS)]
    """Records that ended longer ago than this, in block time, are refused."""
    block_records_max: Annotated[int, Meta(ge=1, le=1_000_000)]
    block_bytes_max: Annotated[int, Meta(ge=1_024, le=256 * 1024 * 1024)]
    """Most bytes of transactions in one block."""
    member_share_milli: Annotated[int, Meta(ge=1, le=1_000)]
    """Thousandths of a block's records and bytes that one member may take."""
    carbon_basis: Literal["lifecycle", "direct"]
    """Whether carbon intensities include the whole life cycle of power plants, or only what they emit directly."""


class MemberKey(Wire, frozen=True):
    """A key of a member, with its roles."""

    public_key: Bytes33
    roles: Annotated[int, Meta(ge=1, le=7)]
    """Sum of Role values."""


class Candidate(Wire, frozen=True):
    """A member's candidacy for a seat among the producers."""

    key_id: Bytes20
    """A key of the member with the node role: it seals and votes."""
    endpoint: Endpoint
    """Where peers reach it; may be empty."""
    grid_zone: Zone
    """Where its electricity comes from; may be empty."""


class GenesisMember(Wire, frozen=True):
    """A founding member of a chain."""

    member_id: MemberId
    weight: Annotated[int, Meta(ge=1, le=1_000_000_000)]
    """Voting weight (stake)."""
    keys: Annotated[list[MemberKey], Meta(min_length=1, max_length=KEYS_MAX)]
    candidate: Candidate | None


class Delegation(Wire, frozen=True):
    """A part of a member's voting weight, given to a candidate."""

    member_id: MemberId
    candidate_id: MemberId
    weight: Annotated[int, Meta(ge=1, le=1_000_000_000)]


class TablePin(Wire, frozen=True):
    """Names a table that the rules use, and its hash, so that all nodes use the same table."""

    table_id: Name
    sha256: Bytes32


class RuleParameter(Wire, frozen=True):
    """A parameter of a rule module that differs from its default."""

    name: Name
    value: Count


class RulePin(Wire, frozen=True):
    """Names a rule module in force, its version, and the hash of its conformance vectors (test cases)."""

    module: Name
    version: U16
    vectors_sha256: Bytes32
    parameters: Annotated[list[RuleParameter], Meta(max_length=64)]


class RuleSetPin(Wire, frozen=True):
    """The rules in force: rule modules, and the tables that they use."""

    modules: Annotated[list[RulePin], Meta(max_length=64)]
    tables: Annotated[list[TablePin], Meta(max_length=64)]


class Genesis(Wire, frozen=True):
    """The beginning of a chain: its members, parameters and rules."""

    version: Version
    """Version of the protocol with which the chain begins."""
    name: Name
    genesis_time_ms: TimeMs
    """Start of slot 0."""
    parameters: Parameters
    members: Annotated[list[GenesisMember], Meta(min_length=1, max_length=MEMBERS_MAX)]
    """Ascending by member_id."""
    delegations: Annotated[list[Delegation], Meta(max_length=MEMBERS_MAX * 4)]
    """Ascending by (member_id, candidate_id); the delegations of a member add up to at most its weight."""
    rules: RuleSetPin


def chain_id_of(genesis: Genesis) -> bytes:
    """Return the 32-byte id of the chain that ``genesis`` begins."""
    return hash_of("genesis", genesis)


def rule_set_id_of(pin: RuleSetPin, written: Sequence[Wire] = ()) -> bytes:
    """Return the 32-byte id of a rule set; ``written``: rules that members wrote, in addition to ``pin``."""
    return hash_of("rules", (pin, list(written)) if written else pin)


def genesis_to_json(genesis: Genesis) -> bytes:
    """Return the genesis as readable JSON, together with the chain id."""
    readable = {"chain_id": chain_id_of(genesis).hex(), **to_readable(genesis)}
    return msgspec.json.format(msgspec.json.encode(readable), indent=2) + b"\n"


def genesis_from_json(data: bytes, *, where: str = "genesis.json") -> Genesis:
    """Read and check a genesis file. Raises ConfigError naming file and field."""
    if len(data) > GENESIS_BYTES_MAX:
        raise ConfigError(
            "the genesis file is too large",
            where=where,
            expected=f"at most {GENESIS_BYTES_MAX} bytes",
            actual=len(data),
        )
    try:
        document = parse_json(data)
        is_stated = isinstance(document, dict) and "chain_id" in document
        stated = document.pop("chain_id") if is_stated else None
        genesis = from_readable(document, Genesis)
        check_genesis(genesis)
        genesis = decode(encode(genesis), Genesis)
    except LedgerError as error:
        place = f"{where}: {error.where}" if error.where else where
        raise ConfigError.from_error(error, where=place) from None
    if is_stated and stated != chain_id_of(genesis).hex():
        raise ConfigError(
            "the chain_id in the file does not match its contents",
            where=f"{where}: chain_id",
            expected=chain_id_of(genesis).hex(),
            actual=stated,
            hint="The file has been modified. Ask the chain's founders for the original",
        )
    return genesis


def check_genesis(genesis: Genesis) -> None:
    """Raise ConfigError if the parts of a genesis contradict each other."""
    if genesis.version > VERSION_NEWEST:
        raise ConfigError(
            "unsupported protocol version",
            where="version",
            expected=f"1 to {VERSION_NEWEST}",
            actual=genesis.version,
            hint="Install the latest ledgerd release",
        )
    ids = [member.member_id for member in genesis.members]
    if ids != sorted(set(ids)):
        raise ConfigError("members must be sorted and unique", where="members")
    seen: set[bytes] = set()
    for member in genesis.members:
        _check_member(member, seen)
    _check_delegations(genesis)
    if not any(member.candidate for member in genesis.members):
        raise ConfigError("the genesis file lists no producer candidates", where="members", expected="at least one")
    try:
        check_rule_set_pin(genesis.rules, where="rules")
    except FieldError as error:
        raise ConfigError.from_error(error) from None


def check_rule_set_pin(pin: RuleSetPin, *, where: str) -> None:
    """Raise FieldError if modules, parameters or tables are repeated or not sorted.

    where: how the error names the place of ``pin``.
    """
    modules = [rule.module for rule in pin.modules]
    if modules != sorted(set(modules)):
        raise FieldError("rule modules must be sorted and unique", where=f"{where}.modules")
    for rule in pin.modules:
        names = [parameter.name for parameter in rule.parameters]
        if names != sorted(set(names)):
            raise FieldError("parameters must be sorted and unique", where=f"{where}.modules.{rule.module}.parameters")
    tables = [table.table_id for table in pin.tables]
    if tables != sorted(set(tables)):
        raise FieldError("tables must be sorted and unique", where=f"{where}.tables")


def _check_member(member: GenesisMember, seen: set[bytes]) -> None:
    where = f"members.{member.member_id}"
    roles: dict[bytes, int] = {}
    for index, key in enumerate(member.keys):
        check_public_key(key.public_key, where=f"{where}.keys[{index}].public_key")
        key_id = key_id_of(key.public_key)
        if key_id in seen:
            raise ConfigError(
                "each key must be listed once, under one member", where=f"{where}.keys[{index}]", actual=key_id
            )
        seen.add(key_id)
        roles[key_id] = key.roles
    candidate = member.candidate
    if candidate and not roles.get(candidate.key_id, 0) & Role.NODE:
        raise ConfigError(
            "a candidate's key must belong to that member and have the node role",
            where=f"{where}.candidate.key_id",
            actual=candidate.key_id,
        )


def _check_delegations(genesis: Genesis) -> None:
    order = [(d.member_id, d.candidate_id) for d in genesis.delegations]
    if order != sorted(set(order)):
        raise ConfigError("delegations must be sorted and unique", where="delegations")
    left = {member.member_id: member.weight for member in genesis.members}
    candidates = {member.member_id for member in genesis.members if member.candidate}
    for delegation in genesis.delegations:
        if delegation.member_id not in left or delegation.candidate_id not in candidates:
            raise ConfigError(
                "unknown member or candidate",
                where="delegations",
                actual=f"{delegation.member_id} -> {delegation.candidate_id}",
            )
        left[delegation.member_id] -= delegation.weight
        if left[delegation.member_id] < 0:
            raise ConfigError(
                "the delegated weight exceeds the member's weight", where=f"delegations.{delegation.member_id}"
            )
