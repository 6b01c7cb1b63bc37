"""Parses the answers of nodes to submitted transactions and status requests.

If a node refuses a transaction because of one record, because its calls are too old, or because of its size, its
records are signed again in other transactions. All other refusals concern the agent's key, the node or the time, and
the same transaction is submitted again later.

Source: docs/develop/api.md, "Submit records".
"""

import re
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from typing import Any, Final, NamedTuple

import msgspec

REASON_CHARACTERS_MAX: Final = 2_000
"""The most characters of a node's answer that a dead letter contains."""

_ITEM: Final = re.compile(r"items\[([0-9]{1,4})\](?:\..*)?", re.ASCII | re.DOTALL)
_BOUND: Final = re.compile(r"(<=|>=) ([0-9]{1,16})", re.ASCII)
_OF_A_RECORD: Final = frozenset({"rule-violation", "field", "encoding", "non-canonical-encoding"})
_URN: Final = "urn:ledgerd:problem:"


class NodeAnswer(NamedTuple):
    """A node's HTTP answer. If the node did not answer, ``status`` is 0 and ``body`` has the reason."""

    status: int
    body: bytes


class SubmitOutcome(Enum):
    """The possible results of submitting a transaction, each with the next step."""

    STORED = "stored"
    """The node has stored the transaction on its disk."""
    AGAIN = "again"
    """The answer does not concern the transaction: submit it again, to another node or later."""
    LATER = "later"
    """By the node's clock, the transaction or one of its calls is from the future: submit it again in a few seconds."""
    ALLOWANCE = "allowance"
    """The member has used up its daily allowance: submit this and all other transactions later."""
    ENDED = "ended"
    """The transaction has expired: ask whether the chain has it, and sign its records again if not."""
    RECORD = "record"
    """One record is invalid: sign the others again without it."""
    OLD = "old"
    """Some records are of calls that ended, or were set up, too long ago: sign the others again without them."""
    HALVES = "halves"
    """The transaction is too large: sign its records in smaller ones."""
    KEY = "key"
    """The signing key may not submit: it is no longer valid, or the node does not know it yet."""


@dataclass(frozen=True, slots=True)
class TransactionAnswer:
    """A node's answer about one submitted transaction."""

    fate: SubmitOutcome
    reason: str = ""
    index: int = 0
    """For RECORD, the index of the invalid record."""
    bound_ms: int = 0
    """For OLD, the earliest time that is accepted."""
    field: str = ""
    """For OLD, the field of the record that is compared with ``bound_ms``."""


class TransactionStatus(NamedTuple):
    """The status of a submitted transaction."""

    state: str
    """``stored``, ``accepted``, ``included``, ``final``, ``void``, ``expired`` or ``unknown``."""
    void: int
    """How many records of the transaction are duplicates, and so do not count."""


class StatusAnswer(NamedTuple):
    """The statuses of several transactions, and the node's time."""

    now_ms: int
    final_time_ms: int
    """The time of the latest final block. A transaction that expired before it cannot get into a block any more."""
    of: dict[bytes, TransactionStatus]


class _Conflicts(msgspec.Struct):
    indexes: list[int]


def parse_submit_answer(answer: NodeAnswer, count: int) -> list[TransactionAnswer]:
    """Return a node's answer about each of ``count`` submitted transactions."""
    try:
        results = msgspec.json.decode(answer.body)["results"] if answer.status else None
        if isinstance(results, list) and len(results) == count:
            return [_parse_outcome(result) for result in results]
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError, LookupError, TypeError, ValueError:
        pass
    return [TransactionAnswer(SubmitOutcome.AGAIN, failure_reason(answer))] * count


def failure_reason(answer: NodeAnswer) -> str:
    """Return the reason why a node's answer has no results for the submitted transactions, such as ``HTTP 503``."""
    reason = f"HTTP {answer.status}" if answer.status else answer.body.decode("utf-8", "replace")
    return reason[:REASON_CHARACTERS_MAX]


def _parse_outcome(result: Any) -> TransactionAnswer:
    status = result["status"]
    if status in {200, 201}:
        return TransactionAnswer(SubmitOutcome.STORED)
    problem = result.get("problem")
    if isinstance(problem, dict) and problem.get("type") == _URN + "allowance-exceeded":
        return TransactionAnswer(SubmitOutcome.ALLOWANCE, str(problem.get("detail"))[:REASON_CHARACTERS_MAX])
    if status not in {400, 422} or not isinstance(problem, dict):
        return TransactionAnswer(SubmitOutcome.AGAIN, f"HTTP {status}")
    reason = f"HTTP {status}: {problem.get('detail')}"[:REASON_CHARACTERS_MAX]
    kind = str(problem.get("type")).removeprefix(_URN)
    where = str(problem.get("field"))
    expected = str(problem.get("expected"))
    item = _ITEM.fullmatch(where)
    bound = _BOUND.fullmatch(expected)
    if kind in _OF_A_RECORD and item is not None:
        return TransactionAnswer(SubmitOutcome.RECORD, reason, index=int(item[1]))
    if kind == "unusable-transaction":
        if where == "envelope.expires_ms":
            return TransactionAnswer(SubmitOutcome.ENDED, reason)
        if where == "envelope.key_id":
            return TransactionAnswer(SubmitOutcome.KEY, reason)
        if where == "items":
            return TransactionAnswer(SubmitOutcome.HALVES, reason)
        if where in {"end_ms", "setup_ms"} and bound is not None and bound[1] == ">=":
            return TransactionAnswer(SubmitOutcome.OLD, reason, bound_ms=int(bound[2]), field=where)
        if where in {"end_ms", "envelope.created_ms"}:
            return TransactionAnswer(SubmitOutcome.LATER, reason)
    return TransactionAnswer(SubmitOutcome.AGAIN, reason)


def parse_status_answer(answer: NodeAnswer) -> StatusAnswer | None:
    """Return the transaction statuses in an answer; None if it contains none."""
    if answer.status != 200:
        return None
    try:
        found = msgspec.json.decode(answer.body)
        promises = {
            bytes.fromhex(promise["tx_id"]): TransactionStatus(str(promise["state"]), len(promise["void"]))
            for promise in found["promises"]
        }
        numbers = found["now_ms"], found["final"]["time_ms"]
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError, LookupError, TypeError, ValueError:
        return None
    return StatusAnswer(*numbers, promises) if all(type(number) is int for number in numbers) else None


def parse_conflicts(answer: NodeAnswer) -> list[int] | None:
    """Return the indexes of the duplicates that contradict the records that count; None if the node may know later."""
    if answer.status == 200:
        with suppress(msgspec.MsgspecError, UnicodeDecodeError):
            return msgspec.json.decode(answer.body, type=_Conflicts).indexes
    # A node cannot compare records if it lacks the transaction or its table of records.
    is_unable = answer.status == 404 or f"{_URN}not-configured".encode() in answer.body
    return [] if is_unable else None


def is_key_revoked(answer: NodeAnswer) -> bool:
    """Return whether a key's entry in the final state, as ``/v1/state`` returns it, is no longer active."""
    if answer.status != 200:
        return False
    try:
        return msgspec.json.decode(answer.body)["value"]["standing"] in {"revoked", "retiring"}
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError, LookupError, TypeError:
        return False
