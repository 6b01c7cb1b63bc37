"""Records on their way to a node."""

import json
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgerd import CallRecord, Refused, WrongArgument
from ledgerd.client.node_requests import Request
from ledgerd.client.outcome import SubmitResult
from ledgerd.client.record_encoding import RECORDS_PATH, encode_records
from ledgerd.client.submission import RECORDS_PER_REQUEST, split_batches, submit_batch
from tests.ledgerd.client.network import Network, problem

URL = "http://a:1"
RECORD: dict[str, Any] = {
    "service": "voice", "leg": "originating", "party_commitment": "00" * 32, "call_commitment": "11" * 16,
    "setup_ms": 1, "answer_ms": 2, "end_ms": 3, "sip_code": 200,
}  # fmt: skip

DEFAULTS: dict[str, Any] = {
    "version": 1, "q850_cause": 0, "released_by": "unknown", "codec": 0, "packets_sent": 0, "packets_received": 0,
    "octets_sent": 0, "octets_received": 0, "quality": None, "levels": None, "energy": None,
}  # fmt: skip
"""Of the fields that may be missing."""


def keeping(bytes_max: int):  # type: ignore[no-untyped-def]
    """A node behind a proxy that takes no more than so many bytes."""

    def answer(request: Request) -> tuple[int, Any]:
        assert request.body is not None
        if len(request.body) > bytes_max:
            return 413, b"<html>too large</html>"
        results = [{"outcome": "stored", "tx_id": str(one), "index": 0} for one in json.loads(request.body)]
        return 201, {"results": results}

    return answer


def handed_in(network: Network, documents: Sequence[Any]) -> list[SubmitResult]:
    return network.run(
        submit_batch(network.client_of(), list(encode_records(documents, "/v1/ingest/x")), "/v1/ingest/x")
    )


def test_spooled_cdr_counts_as_stored() -> None:
    network = Network({URL: lambda _: (202, {"results": [{"status": 202, "outcome": "spooled"}]})})
    assert handed_in(network, [{"call_id": "a"}]) == [SubmitResult("stored")]


@given(st.lists(st.binary(min_size=1, max_size=50)), st.integers(10, 200))
def test_groups_have_every_document_in_order_and_fit(documents: list[bytes], bytes_max: int) -> None:
    groups = list(split_batches(documents, bytes_max=bytes_max))
    assert [one for group in groups for one in group] == documents
    assert all(len(group) == 1 or len(b",".join(group)) <= bytes_max for group in groups)


def test_records_are_split_into_batches_of_the_request_limit() -> None:
    assert [len(group) for group in split_batches([b"1"] * 2_500)] == [RECORDS_PER_REQUEST, RECORDS_PER_REQUEST, 500]


def test_bare_record_is_wrapped_and_given_defaults() -> None:
    documents = [RECORD, CallRecord(**RECORD), {"record": RECORD, "private": None}, {"mine": 1}]
    found = [json.loads(one) for one in encode_records(documents, RECORDS_PATH)]
    assert found[0] == found[1] == {"record": {**RECORD, **DEFAULTS}}
    assert found[2:] == [{"record": {**RECORD, **DEFAULTS}, "private": None}, {"mine": 1}]
    assert [json.loads(one) for one in encode_records([RECORD], "/v1/ingest/kamailio")] == [RECORD]
    assert list(encode_records(RECORD, RECORDS_PATH)) == list(encode_records([RECORD], RECORDS_PATH))


def test_cdr_is_sent_unchanged_instead_of_being_wrapped_as_a_record() -> None:
    """As a record, it is refused for its first field; as it stands, the node names the path for CDRs."""
    cdr = {"call_id": "1@pbx", "leg": "transit", "sip_code": "200", "start_time": "1795219200"}
    assert [json.loads(one) for one in encode_records([cdr], RECORDS_PATH)] == [cdr]


def test_bytes_and_datetimes_are_converted_to_json_values() -> None:
    moment = datetime(2026, 11, 21, tzinfo=UTC)
    (found,) = encode_records([{"a": b"\xab", "b": moment}], "/x")
    assert json.loads(found) == {"a": "ab", "b": 1_795_219_200_000}
    # Kamailio writes seconds.
    (found,) = encode_records({"start_time": moment.replace(microsecond=250_000)}, "/v1/ingest/kamailio")
    assert json.loads(found) == {"start_time": "1795219200.250"}


def test_objects_in_a_record_get_their_defaults_too() -> None:
    mean = {"mos_milli": 4_300, "rtt_us": 1, "jitter_us": 1, "loss_ppm": 0}
    (found,) = encode_records({**RECORD, "quality": {"method": "g107", "mean": mean}}, RECORDS_PATH)
    quality = json.loads(found)["record"]["quality"]
    assert (quality["observer"], quality["mean"]) == ("unknown", {**mean, "at_ms": 0})


@pytest.mark.parametrize("records", [5, None, "calls.csv", b"{}"])
def test_invalid_records_get_a_readable_error(records: Any) -> None:
    with pytest.raises(WrongArgument, match="records: invalid type"):
        list(encode_records(records, RECORDS_PATH))


@pytest.mark.parametrize("count", [1, 3])
def test_early_record_is_retried_whether_sent_alone_or_in_a_batch(count: int) -> None:
    """Alone, the client tried for a minute; among others, the record was refused."""

    def answer(request: Request) -> tuple[int, Any]:
        sent = json.loads(request.body or b"")
        stored, ahead_ms = {"outcome": "stored", "tx_id": "ab"}, 2_500 - 1_000 * network.now
        early = problem(503, "too-early", expected="<= 1000", actual=str(1_000 + round(ahead_ms)))[1]
        is_early = ahead_ms > 0 and 2 in sent
        results = [{"outcome": "refused", "problem": early} if is_early and one == 2 else stored for one in sent]
        return (503, {**early, "results": results}) if is_early else (201, {"results": results})

    network = Network({URL: answer})
    assert [one.outcome for one in handed_in(network, [1, 2, 3] if count == 3 else [2])] == ["stored"] * count
    assert network.waits == [2.5]


def test_a_record_that_stays_too_early_is_refused() -> None:
    early = problem(503, "too-early", expected="<= 1000", actual="301000")[1]
    answer = {**early, "results": [{"outcome": "refused", "problem": early}]}
    (one,) = handed_in(network := Network({URL: lambda _request: (503, answer)}), [1])
    assert (one.outcome, one.may_be_taken_later, network.waits) == ("refused", True, [])


@pytest.mark.parametrize(
    ("value", "message"),
    [
        (float("nan"), ".*not JSON compliant"),
        ({1}, ".*set"),
        (datetime(2026, 1, 1), "a datetime must have a time zone"),  # noqa: DTZ001
    ],
)
def test_unserialisable_record_is_reported_by_its_index(value: object, message: str) -> None:
    with pytest.raises(WrongArgument, match=f"^record 1: {message}"):
        list(encode_records([{}, {"x": value}], "/x"))


def test_a_request_that_is_too_large_for_a_proxy_is_halved() -> None:
    network = Network({URL: keeping(10)})
    documents = [1, 2, 3, 4, 5, 6, 7]
    assert [one.tx_id for one in handed_in(network, documents)] == [str(one) for one in documents]
    assert len(network.asked) == 3


def test_oversized_record_does_not_block_the_others() -> None:
    found = handed_in(Network({URL: keeping(10)}), [1, "x" * 50, 3])
    assert [one.outcome for one in found] == ["stored", "refused", "stored"]
    assert found[1].problem is not None
    assert (found[1].problem["status"], found[1].is_kept, found[1].may_be_taken_later) == (413, False, False)


def test_each_record_has_its_own_outcome() -> None:
    early = problem(503, "overloaded")[1]
    results = [
        {"outcome": "already stored", "tx_id": "ab", "index": 4, "warnings": ["no MOS"]},
        {"outcome": "refused", "problem": early},
    ]
    network = Network({URL: lambda _request: (422, {**problem(422, "not-all-kept")[1], "results": results})})
    first, second = handed_in(network, [1, 2])
    assert first == SubmitResult("already stored", "ab", 4, None, ("no MOS",))
    assert (second, second.may_be_taken_later) == (SubmitResult("refused", problem=early), True)


@pytest.mark.parametrize("body", [b"<html>", {"results": []}, {"results": [1, 2]}, {"results": None}, []])
def test_invalid_response_is_an_error(body: object) -> None:
    with pytest.raises(
        Exception, match=r"http://a:1/v1/ingest/x: the response is not from a ledgerd node \(found status 201"
    ):
        handed_in(Network({URL: lambda _request: (201, body)}), [1, 2])


def test_unauthorised_request_raises_an_error_with_a_token_hint() -> None:
    network = Network({URL: lambda _request: problem(401, "unauthorized", field="Authorization")})
    with pytest.raises(Refused, match=r"Client\(url, token=...\)"):
        handed_in(network, [1])
