"""Submits records in batches, and waits until they are final.

The ledger counts a call and leg only once, so a request without an answer can be repeated.

Source: docs/develop/api.md, "Submit records" and "From stored to final".
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import batched
from typing import Any, Final, cast, get_args

import msgspec

from ledgerd.client.errors import NodeError, WaitTimeout, WrongArgument
from ledgerd.client.node_requests import Answer, Request, Steps, Wait, parse_json_or_none, parse_success, response_error
from ledgerd.client.nodes import FIRST_PAUSE_S, Nodes
from ledgerd.client.outcome import Outcome, State, SubmitResult

RECORDS_PER_REQUEST: Final = 1_000
"""Maximum number of records in a request. For larger requests, a node does not return the result of each record."""
TRANSACTIONS_PER_REQUEST: Final = 1_000
"""Maximum number of transactions in a request. A node accepts at most 1,024."""
REQUEST_BYTES_MAX: Final = 4_000_000
"""Maximum size of a request. A node accepts sixteen times this, but reads longer requests more slowly."""
TOO_LARGE: Final = 413
TIMEOUT_S: Final = 30.0
"""Default time limit for an answer, and for a record to become final."""
TOO_EARLY: Final = "urn:ledgerd:problem:too-early"


def split_batches(
    documents: Iterable[bytes], *, bytes_max: int = REQUEST_BYTES_MAX, count_max: int = RECORDS_PER_REQUEST
) -> Iterator[list[bytes]]:
    """Yield groups of records that fit into one request each. documents: the records or CDRs, encoded as JSON."""
    group: list[bytes] = []
    size = 0
    for document in documents:
        if group and (len(group) == count_max or size + len(document) > bytes_max):
            yield group
            group = []
            size = 0
        group.append(document)
        size += len(document) + 1
    if group:
        yield group


def submit_batch(nodes: Nodes, group: Sequence[bytes], path: str) -> Steps[list[SubmitResult]]:
    """Submit a batch of records; return the result of each. Raises NodeError if the whole request fails.

    A node refuses records of calls that end in the future by its clock. Such records are submitted again when the
    calls have ended, unless this takes longer than the client repeats requests.
    """
    results = yield from _submit_once(nodes, group, path)
    left_s = nodes.retry_s
    while early := {number: ahead for number, result in enumerate(results) if (ahead := _resubmit_delay_s(result))}:
        pause_s = max(early.values())
        if pause_s > left_s:
            break
        left_s -= pause_s
        yield Wait(pause_s)
        try:
            new_results = yield from _submit_once(nodes, [group[number] for number in early], path)
        except NodeError:
            # The first results are still valid.
            break
        for number, result in zip(early, new_results, strict=True):
            results[number] = result
    return results


def _resubmit_delay_s(result: SubmitResult) -> float:
    """Return how long to wait before a refused record can be submitted again.

    This is above 0 only for records that were refused because their calls end in the future.
    """
    problem = result.problem or {}
    if problem.get("type") != TOO_EARLY:
        return 0.0
    newest = str(problem.get("expected", "")).removeprefix("<= ")
    end = str(problem.get("actual", ""))
    is_told = newest.isdecimal() and end.isdecimal()
    return max(FIRST_PAUSE_S, (int(end) - int(newest)) / 1_000 if is_told else 1.0)


def _submit_once(nodes: Nodes, group: Sequence[bytes], path: str) -> Steps[list[SubmitResult]]:
    request = Request(path, b"[" + b",".join(group) + b"]")
    answer: Answer = yield from nodes.ask(request, is_own=True)
    if answer.status == TOO_LARGE and len(group) > 1:
        # A proxy in front of the node may have a lower limit than the node.
        half = len(group) // 2
        return (yield from _submit_once(nodes, group[:half], path)) + (
            yield from _submit_once(nodes, group[half:], path)
        )
    document = parse_json_or_none(answer.body)
    results = document.get("results") if isinstance(document, dict) else None
    if isinstance(results, list) and len(results) == len(group) and all(isinstance(one, dict) for one in results):
        return [_parse_result(result) for result in results]
    fault = response_error(answer.status, answer.body, answer.url + path)
    if answer.status == TOO_LARGE:
        # Only this record is refused, so that the others can be submitted.
        problem = fault.problem or {"title": fault.what, "status": TOO_LARGE, "detail": str(fault)}
        return [SubmitResult("refused", problem=problem)]
    raise fault


def _parse_result(result: dict[str, Any]) -> SubmitResult:
    problem = result.get("problem")
    # A spooled CDR is on disk too, although it has no position yet.
    outcome = "stored" if result.get("outcome") == "spooled" else result.get("outcome")
    return SubmitResult(
        outcome=cast("Outcome", outcome) if outcome in get_args(Outcome) else "refused",
        tx_id=str(result.get("tx_id", "")),
        index=int(result.get("index", 0)),
        problem=problem if isinstance(problem, dict) else None,
        warnings=tuple(map(str, result.get("warnings", ()))),
    )


STATES: Final = ("stored", "accepted", "included", "final")
"""The states of a record, in the order in which it reaches them."""
SETTLED: Final = frozenset({"final", "void", "expired", "skipped", "refused"})
"""States that a record never leaves."""
STATUSES_PER_REQUEST: Final = 64
POLL_S: Final = 0.2
POLL_S_MAX: Final = 2.0
HOLD_S: Final = 1
"""How long a node is asked to hold a status request while its transactions are not final."""


class _TransactionStatus(msgspec.Struct):
    tx_id: str
    state: State
    void: list[int]


class _StatusResponse(msgspec.Struct):
    promises: list[_TransactionStatus]


def wait_for(
    nodes: Nodes,
    handed: Iterable[SubmitResult],
    state: str,
    *,
    timeout_s: float | None,
    request_timeout_s: float,
    now_s: Callable[[], float],
) -> Steps[list[State]]:
    """Wait until all records have reached ``state``, or their state cannot change any more; return their states.

    timeout_s: return the states reached after this time; None: raise WaitTimeout after TIMEOUT_S.
    request_timeout_s: how long the client waits for one answer.
    """
    handed = list(handed) if isinstance(handed, Iterable) else [handed]
    for result in handed:
        if not isinstance(result, SubmitResult):
            raise WrongArgument("expected the result of a submission (a SubmitResult)", where="handed", actual=result)
    if not isinstance(timeout_s, int | float | None):
        raise WrongArgument("invalid number of seconds", where="timeout_s", actual=timeout_s)
    if state not in STATES:
        raise WrongArgument("unknown state", where="state", expected=", ".join(STATES), actual=state)
    enough = SETTLED | set(STATES[STATES.index(state) :])
    limit_s = TIMEOUT_S if timeout_s is None else timeout_s
    until_s = now_s() + limit_s
    statuses = {"": _TransactionStatus("", "refused", [])}
    pause_s = POLL_S
    while True:
        settled_ids = {tx_id for tx_id, status in statuses.items() if status.state in enough}
        open_ids = {result.tx_id for result in handed} - settled_ids
        asked_s = now_s()
        is_one_wait = state == "final" and len(open_ids) <= STATUSES_PER_REQUEST
        prefer = prefer_to_wait(until_s - asked_s, request_timeout_s) if is_one_wait else ""
        for status in (yield from _request_statuses(nodes, sorted(open_ids), prefer)):
            statuses[status.tx_id] = status
        states = [_record_state(result, statuses) for result in handed]
        is_there = enough.issuperset(states)
        if not is_there and timeout_s is None and now_s() >= until_s:
            late = sum(reached not in enough for reached in states)
            what = f"{late} of {len(states)} records are not {state} after {limit_s:.0f} s"
            error = WaitTimeout(what, hint="The records may still reach that state. Retry to keep waiting")
            error.states = tuple(states)
            raise error
        if is_there or now_s() >= until_s:
            return states
        # The time for which the node held the request counts as the pause. A node may also answer at once.
        next_s = min(asked_s + pause_s, until_s)
        yield Wait(max(0.0, next_s - now_s()))
        pause_s = min(1.2 * pause_s, POLL_S_MAX)


def prefer_to_wait(left_s: float, request_timeout_s: float) -> str:
    """Return the ``Prefer`` header that has a node answer at finality; empty if there is too little time for that."""
    return f"wait={HOLD_S}" if min(left_s, request_timeout_s / 2) >= HOLD_S else ""


def _request_statuses(nodes: Nodes, tx_ids: Sequence[str], prefer: str) -> Steps[list[_TransactionStatus]]:
    promises: list[_TransactionStatus] = []
    for batch in batched(tx_ids, STATUSES_PER_REQUEST, strict=False):
        path = f"/v1/promises?tx_ids={','.join(batch)}"
        answer = yield from nodes.ask(Request(path, prefer=prefer))
        promises += parse_success(_StatusResponse, answer, "/v1/promises").promises
    return promises


def _record_state(result: SubmitResult, statuses: dict[str, _TransactionStatus]) -> State:
    if result.outcome == "skipped":
        return "skipped"
    if result.is_kept and not result.tx_id:
        return "stored"
    status = statuses.get(result.tx_id)
    if status is None:
        return "unknown"
    return "void" if result.index in status.void else status.state
