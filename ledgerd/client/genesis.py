"""Reads genesis files, with which receipts are checked.

Source: docs/spec/protocol.md, "Genesis".
"""

import json
import os
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, NamedTuple

import msgspec

from ledgerd.client.encoding import hash_of, key_id_of
from ledgerd.client.errors import WrongArgument
from ledgerd.client.json_structs import HEX, JsonStruct, protocol_values

Source = str | os.PathLike[str] | bytes
"""A path, or a file's contents."""


class _Parameters(JsonStruct, frozen=True):
    slot_ms: int
    epoch_slots: int
    producer_count: int
    max_unfinal: int
    heartbeat_slots: int
    record_window_ms: int
    block_records_max: int
    block_bytes_max: int
    member_share_milli: int
    carbon_basis: str


class _Key(JsonStruct, frozen=True):
    public_key: Annotated[str, HEX]
    roles: int


class _Candidate(JsonStruct, frozen=True):
    key_id: Annotated[str, HEX]
    endpoint: str
    grid_zone: str


class _Member(JsonStruct, frozen=True):
    member_id: str
    weight: int
    keys: list[_Key]
    candidate: _Candidate | None


class _Delegation(JsonStruct, frozen=True):
    member_id: str
    candidate_id: str
    weight: int


class _RuleParameter(JsonStruct, frozen=True):
    name: str
    value: int


class _Rule(JsonStruct, frozen=True):
    module: str
    version: int
    vectors_sha256: Annotated[str, HEX]
    parameters: list[_RuleParameter]


class _Table(JsonStruct, frozen=True):
    table_id: str
    sha256: Annotated[str, HEX]


class _Rules(JsonStruct, frozen=True):
    modules: list[_Rule]
    tables: list[_Table]


class _Genesis(JsonStruct, frozen=True):
    version: int
    name: str
    genesis_time_ms: int
    parameters: _Parameters
    members: list[_Member]
    delegations: list[_Delegation]
    rules: _Rules


class Producer(NamedTuple):
    """A producer; the protocol encodes its fields in this order."""

    member_id: str
    key_id: bytes
    public_key: bytes


@dataclass(frozen=True, slots=True)
class Genesis:
    """The data in a genesis file that is needed to check receipts.

    Attributes:
        producers: the first voting set (the nodes whose votes make blocks final), by descending weight.
    """

    chain_id: bytes
    genesis_time_ms: int
    slot_ms: int
    producers: tuple[Producer, ...]


def read_source(source: Source, name: str) -> bytes:
    """Return the contents of a file, given as its path or as the contents themselves. Raises WrongArgument.

    name: what the file is, for errors, such as ``genesis``.
    """
    if isinstance(source, bytes):
        return source
    try:
        return Path(source).read_bytes()
    except OSError as error:
        raise WrongArgument(f"cannot read the file: {error.strerror}", where=f"{name} {source}") from None


def read_genesis(source: Source) -> Genesis:
    """Parse a genesis file. Raises WrongArgument."""
    where = "genesis" if isinstance(source, bytes) else f"genesis {source}"
    document: Any = None
    try:
        document = json.loads(read_source(source, "genesis"))
        stated = document.pop("chain_id", None) if isinstance(document, dict) else None
        file = msgspec.convert(document, _Genesis)
        chain_id = hash_of("genesis", protocol_values(file))
        producers = _first_producers(file)
    except (ValueError, KeyError, OverflowError, RecursionError) as error:
        if isinstance(error, WrongArgument):
            raise
        raise WrongArgument(f"invalid genesis file: {error}", where=where) from None
    if stated not in {None, chain_id.hex()}:
        raise WrongArgument(
            "the chain_id does not match the file's contents", where=where, expected=chain_id, actual=stated
        )
    return Genesis(chain_id, file.genesis_time_ms, file.parameters.slot_ms, producers)


def _first_producers(file: _Genesis) -> tuple[Producer, ...]:
    """Return the first producers: the candidates with the most weight, in descending order."""
    weights = {member.member_id: 0 for member in file.members if member.candidate}
    for part in file.delegations:
        weights[part.candidate_id] += part.weight
    ranking = sorted(weights, key=lambda name: (-weights[name], name))[: file.parameters.producer_count]
    keys = {
        member.member_id: bytes.fromhex(key.public_key)
        for member in file.members
        for key in member.keys
        if member.candidate and key_id_of(bytes.fromhex(key.public_key)).hex() == member.candidate.key_id
    }
    return tuple(Producer(name, key_id_of(keys[name]), keys[name]) for name in ranking)
