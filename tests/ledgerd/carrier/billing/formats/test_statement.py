"""Statement totals, inclusion proofs for calls, and comparing two carriers' statements."""

import hmac
import random
from hashlib import sha256
from struct import pack
from typing import Any, NamedTuple

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from ledger.codec import INT_MAX, decode, encode
from ledger.errors import FieldError, InvalidProof, StoreError
from ledgerd.carrier.billing.formats import call_trees, sum_tree
from ledgerd.carrier.billing.formats.statement import (
    CallProof,
    Statement,
    StatementLine,
    make_statement,
    new_period,
    prove_calls,
    statement_digest,
    verify_call_proof,
)
from ledgerd.carrier.billing.formats.sum_tree import PathStep, SumNode, root_from_path
from tests.ledger.ledger_samples import CHAIN_ID

SECRET = bytes(range(32))
DAY = 20_000


class PricedCall(NamedTuple):
    record: str
    charged_by: int
    destination: str
    talk_ms: int
    amount: int

    @property
    def seconds(self) -> int:
        return -(-self.talk_ms // 1000)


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


def rows_of(*days: list[PricedCall]) -> list[list[sum_tree.CallRow]]:
    """Return the calls of some days in batches of three, in no particular order."""
    rows = [
        (2 * day + call.charged_by, call.record, call.destination, call.seconds, call.amount)
        for day, calls in enumerate(days)
        for call in calls
    ]
    random.Random(1).shuffle(rows)
    return [rows[at : at + 3] for at in range(0, len(rows), 3)]


def stated(*days: list[PricedCall], secret: bytes = SECRET) -> Statement:
    period = new_period(CHAIN_ID, "bora", "alba", agreement=1, days=(DAY, DAY + len(days) - 1), currency="EUR")
    grouped = [{}, {}]
    for call in (call for calls in days for call in calls):
        grouped[call.charged_by].setdefault(call.destination, []).append(call)
    lines = [
        [
            StatementLine(name, len(calls), sum(call.seconds for call in calls), sum(call.amount for call in calls))
            for name, calls in side.items()
        ]
        for side in grouped
    ]
    return make_statement(period, rows_of(*days), lines, secret)


def prove_call(call: PricedCall, calls: list[PricedCall]) -> CallProof:
    return prove_calls(stated(calls), rows_of(calls), SECRET, {call.record})[call.record]


def test_a_statement_has_the_totals_of_its_calls() -> None:
    statement = stated(CALLS)
    total = statement.charges[0].total
    assert (total.calls, total.seconds, total.amount) == (4, 122, 1210)
    assert (statement.period.members, statement.period.made_by) == (["alba", "bora"], 1)
    assert decode(encode(statement), Statement) == statement


def digest_by_the_document(*days: list[PricedCall]) -> bytes:
    """Return the digest of a statement, computed with nothing but docs/spec/protocol.md, "Statements"."""

    def mac(text: bytes, secret: bytes = SECRET) -> bytes:
        return hmac.digest(secret, text, "sha256")

    def node(kind: bytes, sums: tuple[int, ...], content: bytes) -> tuple[Any, ...]:
        return sha256(kind + content).digest(), *sums

    def root(level: list[tuple[Any, ...]]) -> tuple[Any, ...]:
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
        return level[0] if level else (bytes(32), 0, 0, 0)

    charges = []
    for side in (0, 1):
        roots, lines = [], {}
        for day, calls in enumerate(days, DAY):
            secret, leaves = mac(b"day" + day.to_bytes(4)) if len(days) > 1 else SECRET, []
            for call in (each for each in calls if each.charged_by == side):
                seconds = (call.talk_ms + 999) // 1000
                drawn, (tx_id, index) = mac(b"call" + call.record.encode(), secret), call.record.split("/")
                first = [int.from_bytes(drawn[16:24]) % (seconds + 1), int.from_bytes(drawn[24:]) % (call.amount + 1)]
                leaf = msgpack.packb([drawn[:16], bytes.fromhex(tx_id), int(index), call.destination])
                parts = (1, *first), (0, seconds - first[0], call.amount - first[1])
                leaves += [node(b"\0", sums, pack(">3Q", *sums) + leaf) for sums in parts]
                line = lines.setdefault(call.destination, [0, 0, 0])
                lines[call.destination] = [a + b for a, b in zip(line, (1, seconds, call.amount), strict=True)]
            roots += [root(sorted(leaves))] if leaves else []
        listed = msgpack.packb([mac(b"lines"), side, [[name, *lines[name]] for name in sorted(lines)]])
        charges.append([root(roots), sha256(b"ledgerd/settlement/lines/1\0" + listed).digest()])
    period = [CHAIN_ID, ["alba", "bora"], 1, 1, DAY, DAY + len(days) - 1, "EUR"]
    statement = msgpack.packb([1, mac(b"statement"), period, charges, []])
    return sha256(b"ledgerd/settlement/statement/1\0" + statement).digest()


def check_digest_and_proofs(days: list[list[PricedCall]]) -> None:
    statement, calls = stated(*days), {call.record: call for calls in days for call in calls}
    assert statement_digest(statement) == digest_by_the_document(*days)
    proofs = prove_calls(statement, rows_of(*days), SECRET, {*calls, record(10_000)})
    assert proofs.keys() == calls.keys()
    for name, proof in proofs.items():
        verify_call_proof(decode(encode(proof), CallProof), statement)
        call = calls[name]
        assert (proof.charged_by, proof.destination) == (call.charged_by, call.destination)
        assert (proof.seconds, proof.amount) == (call.seconds, call.amount)


@given(st.lists(calls_of_a_day, min_size=1, max_size=3))
def test_the_digest_is_that_of_the_document_and_every_call_has_a_proof(days: list[list[PricedCall]]) -> None:
    named = [[call._replace(record=f"{call.record}{day}") for call in calls] for day, calls in enumerate(days)]
    check_digest_and_proofs(
        [[call._replace(record=call.record.replace("/0", "/1")) for call in each] for each in named]
    )


@pytest.mark.parametrize(("in_memory", "chunk"), [(1, 1), (7, 4), (50, 2), (64, 32), (10_000, 8)])
def test_leaves_that_do_not_fit_into_memory_give_the_same_statement(monkeypatch, in_memory: int, chunk: int) -> None:
    monkeypatch.setattr(call_trees, "LEAVES_IN_MEMORY", in_memory)
    monkeypatch.setattr(call_trees, "CHUNK_LEAVES", chunk)
    calls = [rated(number, number % 3 % 2, talk_ms=977 * number) for number in range(150)]
    check_digest_and_proofs([calls[:96], [], calls[96:97], calls[97:]])


def test_unwritable_temporary_directory_is_reported(tmp_path) -> None:
    with pytest.raises(StoreError, match="cannot write a temporary file"):
        prove_calls(stated(CALLS), rows_of(CALLS), SECRET, (), tmp_path / "missing")


def test_the_secret_changes_the_digest() -> None:
    assert statement_digest(stated(CALLS, secret=bytes(32))) != statement_digest(stated(CALLS))


def test_calls_that_give_another_total_get_no_proofs() -> None:
    proofs = prove_calls(stated(CALLS), rows_of(CALLS[1:]), SECRET, {call.record for call in CALLS})
    assert list(proofs) == [CALLS[3].record]


@pytest.mark.parametrize("row", [(2, record(1), "", 1, 1), (0, "ours/1", "", 1, 1), (0, record(1), "", None, 1), (0,)])
def test_an_invalid_row_is_refused(row) -> None:
    with pytest.raises((ValueError, TypeError, IndexError)):
        sum_tree.call_leaves([SECRET, SECRET], [row])


def test_tampered_call_proof_is_refused() -> None:
    statement = stated(CALLS)
    shown = prove_call(CALLS[1], CALLS)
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


def test_proof_path_does_not_reveal_the_figures_of_other_calls() -> None:
    calls = [rated(number, talk_ms=1_000_000 + 1_000 * number) for number in range(200)]
    whole = {(call.seconds, call.amount) for call in calls}
    for call in calls[:8]:
        beside = [path[0].node for path in prove_call(call, calls).paths]
        assert not {(node.seconds, node.amount) for node in beside} & whole


def test_proof_with_an_overflowing_sum_is_refused() -> None:
    step = PathStep(0, SumNode(bytes(32), 1, INT_MAX, 0))
    with pytest.raises(InvalidProof, match="too large"):
        root_from_path(SumNode(bytes(32), 1, 1, 0), [step])


def test_a_period_has_at_most_31_days() -> None:
    for wrong in ((DAY, DAY - 1), (DAY, DAY + 31)):
        with pytest.raises(FieldError, match="invalid statement period"):
            new_period(CHAIN_ID, "bora", "alba", agreement=1, days=wrong, currency="EUR")
