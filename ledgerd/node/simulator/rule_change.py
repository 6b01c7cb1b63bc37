"""Simulates rule changes: a decision on new rules, programs of two versions, and records with corrected codecs."""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from ledger.cdr import read_records
from ledger.codec import decode, encode
from ledger.errors import ProgramTooOld
from ledger.genesis import VERSION_NEWEST, Parameters
from ledger.state.decision import Decision, KeySignature, SignedDecision, decision_id_of
from ledger.state.state import State
from ledger.transaction import Transaction
from ledgerd.node.simulator.sim_chain import STRICT_RULES, govern_key

ADDED_CODEC: Final = 1
"""The codec that is added to records when the rules require one."""
OLD_VERSION = 1
NEW_VERSION = VERSION_NEWEST
LAST_EPOCH: Final = 10**6


class SimProgram:
    """The release of the program that a simulated node runs. It supports protocol versions up to ``newest``."""

    def __init__(self, newest: int) -> None:
        self.newest = newest

    def check_version(self, version: int, height: int) -> None:
        """Raise ProgramTooOld for an unsupported version."""
        if version > self.newest:
            raise ProgramTooOld("unsupported protocol version", where=f"height {height}", actual=version)

    def rules_of(self, state: State) -> object:
        """Return the id of the rules of a state. Raises ProgramTooOld if this program does not support them."""
        self.check_version(state.protocol.version, state.protocol.height)
        return state.rule_set


def make_strict_rules_decision(parameters: Parameters, first_epoch: int) -> Decision:
    """Return a decision to use the newest protocol version and the strict rules from epoch ``first_epoch`` on.

    It also shortens the longest time without a block, the parameter ``heartbeat_slots``, by one slot.
    """
    changed = replace(parameters, heartbeat_slots=parameters.heartbeat_slots - 1)
    return Decision(1, NEW_VERSION, changed, STRICT_RULES, first_epoch, LAST_EPOCH)


def make_decision_payload(chain_id: bytes, decision: Decision, members: Sequence[int]) -> SignedDecision:
    """Return the payload that submits a decision, with the signatures of some members."""
    decision_id = decision_id_of(chain_id, decision)
    keys = sorted((govern_key(member) for member in members), key=lambda key: key.key_id)
    return SignedDecision(decision, [KeySignature(key.key_id, key.sign(decision_id)) for key in keys])


def violates_strict_rules(raw: bytes) -> bool:
    """Return whether a record in an encoded transaction lacks the codec that the strict rules require."""
    return not all(record.codec for record in read_records(decode(raw, Transaction).items))


def add_codecs(raw: bytes) -> list[bytes]:
    """Return the encoded records of a transaction, with a codec added to each."""
    return [encode(replace(record, codec=ADDED_CODEC)) for record in read_records(decode(raw, Transaction).items)]
