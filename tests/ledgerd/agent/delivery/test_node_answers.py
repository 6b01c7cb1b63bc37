"""What a node's answers mean: what is about a record costs that record, everything else is tried again."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgerd.agent.delivery.node_answers import (
    NodeAnswer,
    StatusAnswer,
    SubmitOutcome,
    TransactionAnswer,
    TransactionStatus,
    parse_status_answer,
    parse_submit_answer,
)

Json = dict[str, object]


def answer(status: int, *results: object) -> NodeAnswer:
    return NodeAnswer(status, json.dumps({"results": list(results)}).encode() if results else b"")


def problem(code: str, field: str = "", expected: str = "", *, status: int = 422) -> Json:
    document = {"type": f"urn:ledgerd:problem:{code}", "detail": "why", "field": field, "expected": expected}
    return {"status": status, "problem": document}


def test_submit_response_gives_a_separate_outcome_per_transaction() -> None:
    found = parse_submit_answer(
        answer(422, {"status": 201}, problem("rule-violation", "items[7].mos"), {"status": 503}), 3
    )
    assert found == [
        TransactionAnswer(SubmitOutcome.STORED),
        TransactionAnswer(SubmitOutcome.RECORD, "HTTP 422: why", index=7),
        TransactionAnswer(SubmitOutcome.AGAIN, "HTTP 503"),
    ]


@pytest.mark.parametrize(
    ("result", "expected"),
    [
        ({"status": 200}, TransactionAnswer(SubmitOutcome.STORED)),
        (
            problem("field", "items[3].codec", status=400),
            TransactionAnswer(SubmitOutcome.RECORD, "HTTP 400: why", index=3),
        ),
        (
            problem("encoding", "items[999]", status=400),
            TransactionAnswer(SubmitOutcome.RECORD, "HTTP 400: why", index=999),
        ),
        (
            problem("unusable-transaction", "envelope.expires_ms"),
            TransactionAnswer(SubmitOutcome.ENDED, "HTTP 422: why"),
        ),
        (problem("unusable-transaction", "envelope.key_id"), TransactionAnswer(SubmitOutcome.KEY, "HTTP 422: why")),
        (problem("unusable-transaction", "items"), TransactionAnswer(SubmitOutcome.HALVES, "HTTP 422: why")),
        (
            problem("unusable-transaction", "end_ms", ">= 1700000000000"),
            TransactionAnswer(SubmitOutcome.OLD, "HTTP 422: why", 0, 17 * 10**11, "end_ms"),
        ),
        (
            problem("unusable-transaction", "setup_ms", ">= 1700000000000"),
            TransactionAnswer(SubmitOutcome.OLD, "HTTP 422: why", 0, 17 * 10**11, "setup_ms"),
        ),
        (
            problem("unusable-transaction", "end_ms", "<= 1700000000000"),
            TransactionAnswer(SubmitOutcome.LATER, "HTTP 422: why"),
        ),
        (
            problem("unusable-transaction", "envelope.created_ms"),
            TransactionAnswer(SubmitOutcome.LATER, "HTTP 422: why"),
        ),
        (problem("allowance-exceeded", "allowance", status=429), TransactionAnswer(SubmitOutcome.ALLOWANCE, "why")),
        # Of the sender, or of another kind: no record is given up for it.
        (problem("unusable-transaction", "envelope.chain_id"), TransactionAnswer(SubmitOutcome.AGAIN, "HTTP 422: why")),
        (problem("bad-signature", "envelope"), TransactionAnswer(SubmitOutcome.AGAIN, "HTTP 422: why")),
        (problem("rule-violation", "record.mos"), TransactionAnswer(SubmitOutcome.AGAIN, "HTTP 422: why")),
        (problem("rule-violation", "items[1].mos", status=409), TransactionAnswer(SubmitOutcome.AGAIN, "HTTP 409")),
        ({"status": 422}, TransactionAnswer(SubmitOutcome.AGAIN, "HTTP 422")),
    ],
)
def test_each_submit_result_maps_to_the_expected_outcome(result: Json, expected: TransactionAnswer) -> None:
    assert parse_submit_answer(answer(422, result), 1) == [expected]


@pytest.mark.parametrize("status", [0, 200, 201, 302, 400, 401, 403, 404, 408, 413, 415, 422, 429, 500, 503, 507])
def test_response_without_results_retries_every_transaction(status: int) -> None:
    """Not even a success: nothing is forgotten for an answer that does not name each transaction."""
    assert [outcome.fate for outcome in parse_submit_answer(NodeAnswer(status, b"?"), 2)] == [SubmitOutcome.AGAIN] * 2


def test_response_with_the_wrong_result_count_retries_every_transaction() -> None:
    assert [outcome.fate for outcome in parse_submit_answer(answer(200, {"status": 200}), 2)] == [
        SubmitOutcome.AGAIN
    ] * 2


_JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(
            st.sampled_from(["status", "problem", "field", "type", "tx_id", "state", "void", "head", "final"]), inner
        )
    ),
    max_leaves=8,
)


@given(st.integers(0, 599), st.binary(max_size=60) | st.text(max_size=60).map(str.encode), st.integers(1, 5))
def test_whatever_comes_back_is_survived(status: int, body: bytes, count: int) -> None:
    assert len(parse_submit_answer(NodeAnswer(status, body), count)) == count
    assert parse_status_answer(NodeAnswer(status, body)) is None


@given(_JSON)
def test_answers_of_any_shape_are_survived(found: object) -> None:
    assert len(parse_submit_answer(NodeAnswer(200, json.dumps({"results": found}).encode()), 2)) == 2
    assert parse_status_answer(NodeAnswer(200, json.dumps({"promises": found}).encode())) is None


def test_status_response_gives_the_time_and_each_transaction_state() -> None:
    document = {
        "now_ms": 5,
        "head": {"height": 4},
        "final": {"height": 3, "time_ms": 2},
        "promises": [
            {"tx_id": "aa", "state": "final", "height": 3, "void": [1, 2]},
            {"tx_id": "bb", "state": "unknown", "height": None, "void": []},
        ],
    }
    expected = StatusAnswer(5, 2, {b"\xaa": TransactionStatus("final", 2), b"\xbb": TransactionStatus("unknown", 0)})
    assert parse_status_answer(NodeAnswer(200, json.dumps(document).encode())) == expected
    document["now_ms"] = "5"
    assert parse_status_answer(NodeAnswer(200, json.dumps(document).encode())) is None
