"""Statements: totals of days and months, one call shown to be in them, and where two carriers' differ."""

from __future__ import annotations

import hmac
from hashlib import sha256
from struct import pack
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from ledger.codec import INT_MAX, decode, encode
from ledger.errors import FieldError, InvalidProof
from ledgerd.settlement.documents.statement import (
    CallProof,
    PricedCall,
    Statement,
    StatementLine,
    StatementWithLines,
    _lines_digest,
    make_day_statement,
    merge_day_statements,
    new_period,
    prove_call,
    statement_digest,
    verify_call_proof,
)
from ledgerd.settlement.documents.sum_tree import (
    EMPTY,
    PathStep,
    SumNode,
    make_leaves,
    path_of,
    root_from_path,
    root_of,
)
from tests.ledger.ledger_samples import CHAIN_ID

SECRET = bytes(range(32))
DAY = 20_000


def has_matching_lines(account: StatementWithLines, secret: bytes) -> bool:
    """Return whether the lines add up to the totals of the statement."""
    return all(
        charge.lines == _lines_digest(secret, side, lines)
        and lines == sorted(lines, key=lambda line: line.destination)
        and (charge.total.calls, charge.total.seconds, charge.total.amount)
        == tuple(sum(getattr(line, name) for line in lines) for name in ("calls", "seconds", "amount"))
        for side, (charge, lines) in enumerate(zip(account.statement.charges, account.lines, strict=True))
    )


def record(number: int) -> str:
    return f"{sha256(str(number).encode()).hexdigest()}/{number}"


def rated(number: int, charged_by: int = 0, destination: str = "Austria", talk_ms: int = 60_000) -> PricedCall:
    return PricedCall(record(number), charged_by, destination, talk_ms, talk_ms // 100)


CALLS = [
    rated(1, talk_ms=1),
    rated(2, talk_ms=61_000),
    rated(3, destination="Albania"),
    rated(4, charged_by=1),
    rated(5, talk_ms=0),
]
calls_of_a_day = st.lists(
    st.builds(
        rated,
        st.integers(0, 9_999),
        st.integers(0, 1),
        st.sampled_from(["", "Austria", "Zürich"]),
        st.integers(0, 10**7),
    ),
    unique_by=lambda call: call.record,
    max_size=6,
)


def stated(calls: list[PricedCall], day: int = DAY, secret: bytes = SECRET) -> StatementWithLines:
    period = new_period(CHAIN_ID, "bora", "alba", agreement=1, days=(day, day), currency="EUR")
    return make_day_statement(period, calls, secret)


def test_seconds_of_a_call_are_rounded_up() -> None:
    assert [rated(1, talk_ms=talk_ms).seconds for talk_ms in (0, 1, 60_000, 60_001)] == [0, 1, 60, 61]


def test_a_day_has_a_line_for_each_destination() -> None:
    account = stated(CALLS)
    assert account.lines == (
        [StatementLine("Albania", 1, 60, 600), StatementLine("Austria", 3, 62, 610)],
        [StatementLine("Austria", 1, 60, 600)],
    )
    total = account.statement.charges[0].total
    assert (total.calls, total.seconds, total.amount) == (4, 122, 1210)
    assert account.statement.period.members == ["alba", "bora"]
    assert account.statement.period.made_by == 1
    assert has_matching_lines(account, SECRET)
    assert decode(encode(account.statement), Statement) == account.statement


def digest_by_the_document(calls: list[PricedCall]) -> bytes:
    """Return the digest of a day's statement, reckoned with nothing but docs/spec/protocol.md, "Statements"."""

    def mac(text: str) -> bytes:
        return hmac.digest(SECRET, text.encode(), "sha256")

    def node(kind: bytes, sums: tuple[int, ...], content: bytes) -> tuple[Any, ...]:
        return sha256(kind + content).digest(), *sums

    charges = []
    for side in (0, 1):
        level: list[tuple[Any, ...]] = []
        lines: dict[str, list[int]] = {}
        for call in (each for each in calls if each.charged_by == side):
            seconds = (call.talk_ms + 999) // 1000
            drawn, (tx_id, index) = mac("call" + call.record), call.record.split("/")
            first = [int.from_bytes(drawn[16:24]) % (seconds + 1), int.from_bytes(drawn[24:]) % (call.amount + 1)]
            leaf = msgpack.packb([drawn[:16], bytes.fromhex(tx_id), int(index), call.destination])
            parts = (1, *first), (0, seconds - first[0], call.amount - first[1])
            level += [node(b"\0", sums, pack(">3Q", *sums) + leaf) for sums in parts]
            line = lines.setdefault(call.destination, [0, 0, 0])
            lines[call.destination] = [a + b for a, b in zip(line, (1, seconds, call.amount), strict=True)]
        level.sort()
        while len(level) > 1:
            level = [
                pair[0]
                if len(pair) == 1
                else node(
                    b"\1",
                    tuple(a + b for a, b in zip(pair[0][1:], pair[1][1:], strict=True)),
                    b"".join(one[0] + pack(">3Q", *one[1:]) for one in pair),
                )
                for pair in (level[at : at + 2] for at in range(0, len(level), 2))
            ]
        listed = msgpack.packb([mac("lines"), side, [[name, *lines[name]] for name in sorted(lines)]])
        total = level[0] if level else (bytes(32), 0, 0, 0)
        charges.append([total, sha256(b"ledgerd/settlement/lines/1\0" + listed).digest()])
    period = [CHAIN_ID, ["alba", "bora"], 1, 1, DAY, DAY, "EUR"]
    statement = msgpack.packb([1, mac("statement"), period, charges, []])
    return sha256(b"ledgerd/settlement/statement/1\0" + statement).digest()


@pytest.mark.parametrize("calls", [[*CALLS, rated(6, talk_ms=1_001)], CALLS[:3], []], ids=len)
def test_the_digest_is_the_one_of_the_document(calls: list[PricedCall]) -> None:
    assert statement_digest(stated(calls).statement) == digest_by_the_document(calls)


def test_lines_that_are_not_of_the_statement_are_noticed() -> None:
    account = stated(CALLS)
    more = [*account.lines[0][:-1], replace(account.lines[0][-1], amount=611)]
    assert not has_matching_lines(account._replace(lines=(more, account.lines[1])), SECRET)
    assert not has_matching_lines(account._replace(lines=(account.lines[0][::-1], account.lines[1])), SECRET)
    assert not has_matching_lines(account, bytes(32))


def test_the_order_of_calls_does_not_matter_and_the_secret_does() -> None:
    digest = statement_digest(stated(CALLS).statement)
    assert statement_digest(stated(CALLS[::-1]).statement) == digest
    assert statement_digest(stated(CALLS, secret=bytes(32)).statement) != digest


@given(st.lists(calls_of_a_day, min_size=1, max_size=3))
def test_every_call_can_be_shown_in_its_day_and_its_month(days: list[list[PricedCall]]) -> None:
    accounts = [stated(calls, DAY + place, bytes([place]) * 32) for place, calls in enumerate(days)]
    period = new_period(CHAIN_ID, "bora", "alba", agreement=1, days=(DAY, DAY + 30), currency="EUR")
    month = merge_day_statements(period, accounts, SECRET)
    assert has_matching_lines(month, SECRET)
    assert sum(charge.total.calls for charge in month.statement.charges) == sum(map(len, days))
    for place, calls in enumerate(days):
        for call in calls:
            shown = prove_call(call.record, calls, bytes([place]) * 32)
            verify_call_proof(shown, accounts[place].statement)
            assert (shown.charged_by, shown.destination, shown.seconds, shown.amount) == (
                call.charged_by,
                call.destination,
                call.seconds,
                call.amount,
            )
            above = [account.statement for account in accounts]
            shown = prove_call(call.record, calls, bytes([place]) * 32, days=above, day=place)
            verify_call_proof(decode(encode(shown), CallProof), month.statement)


def test_no_call_can_be_shown_otherwise_than_it_is() -> None:
    statement = stated(CALLS).statement
    shown = prove_call(CALLS[1].record, CALLS, SECRET)
    verify_call_proof(shown, statement)
    for wrong in (
        replace(shown, seconds=62),
        replace(shown, amount=0),
        replace(shown, first_seconds=shown.seconds + 1),
        replace(shown, first_amount=(shown.first_amount + 1) % shown.amount),
        replace(shown, charged_by=1),
        replace(shown, destination="Albania"),
        replace(shown, index=3),
        replace(shown, salt=bytes(16)),
        replace(shown, paths=shown.paths[::-1]),
        replace(shown, paths=[shown.paths[0], shown.paths[0]]),
        replace(shown, paths=[shown.paths[0][:-1], shown.paths[1]]),
    ):
        with pytest.raises(InvalidProof):
            verify_call_proof(wrong, statement)
    with pytest.raises(KeyError):
        prove_call(record(77), CALLS, SECRET)


def test_a_path_shows_no_other_call() -> None:
    calls = [rated(number, talk_ms=1_000_000 + 1_000 * number) for number in range(200)]
    whole = {(call.seconds, call.amount) for call in calls}
    for call in calls[:20]:
        beside = [path[0].node for path in prove_call(call.record, calls, SECRET).paths]
        assert not {(node.seconds, node.amount) for node in beside} & whole


def test_sums_cannot_run_over() -> None:
    step = PathStep(0, SumNode(bytes(32), 1, INT_MAX, 0))
    with pytest.raises(InvalidProof, match="too large"):
        root_from_path(SumNode(bytes(32), 1, 1, 0), [step])


@pytest.mark.parametrize("size", [1, 2, 3, 5, 8, 13])
def test_empty_trees_count_for_nothing(size: int) -> None:
    leaves = make_leaves([bytes([number]) for number in range(size)], [(1, number, 2) for number in range(size)])
    root = root_of(leaves)
    assert (root.calls, root.seconds, root.amount) == (size, size * (size - 1) // 2, 2 * size)
    with_gaps = [each for leaf in leaves for each in (EMPTY, leaf)]
    assert root_of(with_gaps) == root
    for index, leaf in enumerate(leaves):
        assert root_from_path(leaf, path_of(with_gaps, 2 * index + 1)) == root
    assert root_of([]) == root_of([EMPTY]) == EMPTY


def test_a_period_holds_its_own_days_in_order() -> None:
    period = new_period(CHAIN_ID, "bora", "alba", agreement=1, days=(DAY, DAY + 1), currency="EUR")
    first, second, third = (stated(CALLS, DAY + place) for place in range(3))
    for days in ([second, first], [first, first], [third]):
        with pytest.raises(FieldError, match="no day of this period"):
            merge_day_statements(period, days, SECRET)
    for wrong in ((DAY, DAY - 1), (DAY, DAY + 31)):
        with pytest.raises(FieldError, match="not a period"):
            new_period(CHAIN_ID, "bora", "alba", agreement=1, days=wrong, currency="EUR")
