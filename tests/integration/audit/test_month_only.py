"""A month's shares from only its own blocks: by ``ledger-verify rule --month-only``, and by the node for its page."""

import asyncio
import json
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from dataclasses import replace as replace_field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from ledger.block import BodyItem, SealedHeader, block_id_of
from ledger.codec import decode, encode
from ledger.genesis import chain_id_of, genesis_to_json
from ledger.rules.ruleset import default_rule_set_pin
from ledger.state.decision import Decision, KeySignature, SignedDecision, decision_id_of
from ledger.transaction import Kind, Transaction, make_transaction
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.audit.chain import export
from ledgerd.audit.chain.month_blocks import MonthBounds
from ledgerd.audit.chain.raw_blocks import RawBlock, read_raw_block
from ledgerd.governance.levels import level_history
from tests.integration.api_node import KEY, MEMBER, ApiNode, make_genesis
from tests.integration.node.api.api_kit import Api, call_record, serving
from tests.ledgerd.cli.verify.test_verify import Run, run

__all__ = ["run"]

RULE = "duration > 100s"
MONTH = "2027-01"


def at(month: int, day: int) -> int:
    return int(datetime(2027, month, day, tzinfo=UTC).timestamp()) * 1_000


@dataclass
class Chain:
    """A served chain, and the calls that were submitted to it, by month and by whether they match the rule."""

    api: Api
    genesis_file: Path
    calls: Counter[tuple[str, bool]]

    async def submit(self, kind: Kind, items: list[bytes], time_ms: int) -> None:
        node = self.api.node
        node.now_ms = time_ms - 1_000
        times = {"created_ms": node.now_ms, "expires_ms": time_ms + HOUR_MS}
        signed = make_transaction(items, key=KEY, member_id=MEMBER, chain_id=node.chain_id, kind=kind, **times)
        await node.submit_transactions([encode(signed)])
        await node.tick(3)
        assert not len(node.engine.pool)

    async def call(self, setup_ms: int, end_ms: int, time_ms: int) -> None:
        """Record a call in the block at about ``time_ms``, together with a duplicate."""
        record = encode(call_record(self.calls.total(), setup_ms=setup_ms, answer_ms=setup_ms, end_ms=end_ms))
        await self.submit(Kind.RECORDS, [record, record], time_ms)
        self.calls[f"{datetime.fromtimestamp(setup_ms // 1_000, UTC):%Y-%m}", end_ms - setup_ms > 100_000] += 1

    async def set_window(self, days: int, time_ms: int) -> None:
        node = self.api.node
        state = node.engine.final.chain.state
        parameters = replace(state.parameters, record_window_ms=days * DAY_MS)
        decision = Decision(state.protocol.decisions + 1, 3, parameters, None, 0, 1_000)
        consent = KeySignature(KEY.key_id, KEY.sign(decision_id_of(node.chain_id, decision)))
        await self.submit(Kind.AMEND, [encode(SignedDecision(decision, [consent]))], time_ms)

    def expected(self, month: str) -> list[tuple[str, int, int]]:
        matched = self.calls[month, True]
        return [(month, matched + self.calls[month, False], matched)]

    async def verify(self, run: Run, *options: str) -> tuple[int, str, Any]:
        url = str(self.api.client.make_url("")).rstrip("/")
        arguments = ["rule", url, RULE, "--genesis", self.genesis_file, "--json", "report.json", "--month-only"]
        status, out, err = await asyncio.to_thread(run, *arguments, *options)
        return status, out + err, json.loads(await asyncio.to_thread(Path("report.json").read_bytes))


@asynccontextmanager
async def old_chain(folder: Path, windows: tuple[int, ...] = ()) -> AsyncIterator[Chain]:
    """Serve calls from December to November, with one at each edge of January.

    windows: the record windows in days that decisions set; the first in February, the second in November.
    """
    genesis = make_genesis(3)
    first, second = genesis.members
    members = [replace(first, weight=9), second]
    genesis = replace(genesis, members=members, rules=default_rule_set_pin("lifecycle", 3))
    (folder / "genesis.json").write_bytes(genesis_to_json(genesis))
    async with serving(folder, ApiNode(genesis=genesis)) as api:
        assert api.node.chain_id == chain_id_of(genesis)
        chain = Chain(api, folder / "genesis.json", Counter())
        for days in (20, 15, 10, 5):
            await chain.call(at(1, 1) - days * DAY_MS - 50_000, at(1, 1) - days * DAY_MS, at(1, 1) - days * DAY_MS)
        # A block that is dated December may have a call of January.
        await chain.call(at(1, 1), at(1, 1), at(1, 1) - 1_000)
        await chain.call(at(1, 15), at(1, 15) + 200_000, at(1, 16))
        if windows:
            await chain.set_window(windows[0], at(2, 2))
        # The last call of January lasted a month, and arrives at the end of the record window.
        end_ms = at(2, 1) - 1 + 30 * DAY_MS
        await chain.call(at(2, 1) - 1, end_ms, end_ms + (windows[0] if windows else 35) * DAY_MS - HOUR_MS)
        for month in (8, 9, 10, 11):
            await chain.call(at(month, 2), at(month, 2) + 200_000, at(month, 3))
        if windows[1:]:
            await chain.set_window(windows[1], at(11, 20))
        yield chain


def counts(shares: list[dict[str, Any]]) -> list[tuple[str, int, int]]:
    return [(share["month"], share["answered"], share["matched"]) for share in shares]


@pytest.mark.parametrize(("windows", "is_closed"), [((), True), ((100,), True), ((100, 10), False)])
async def test_month_has_all_its_calls_without_reading_the_others(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, windows: tuple[int, ...], is_closed: bool
) -> None:
    read: set[int] = set()
    for module in (export, level_history):
        monkeypatch.setattr(module, "read_raw_block", lambda store, at: read.add(at) or read_raw_block(store, at))
    monkeypatch.setattr("ledgerd.cli.verify.month_reader.BLOCKS_PER_REQUEST", 3)
    async with old_chain(tmp_path, windows) as chain:
        status, text, report = await chain.verify(run, "--month", MONTH)
        _, page = await chain.api.get(f"/v1/governance/shares?rule={RULE}&month={MONTH}")
        assert (status, counts(report["shares"]), counts(page["shares"])) == (0, *[chain.expected(MONTH)] * 2)
        assert chain.expected(MONTH) == [(MONTH, 3, 2)]
        assert "Taken from the quorum: which records are duplicates" in text
        assert report["chain"]["is_month_closed"] == is_closed
        assert min(read) > 4
        assert (max(read) < page["final_height"] - 4) == is_closed


@pytest.mark.parametrize("month", ["2026-12", "2027-11"])
async def test_first_and_open_months_are_counted(run: Run, tmp_path: Path, month: str) -> None:
    async with old_chain(tmp_path) as chain:
        status, _, report = await chain.verify(run, "--month", month)
        assert (status, counts(report["shares"])) == (0, chain.expected(month))
        assert report["incomplete_months"] == ([month] if month == "2027-11" else [])


def with_other_record(block: RawBlock) -> RawBlock:
    transaction = decode(block.transactions[0], Transaction)
    return replace_field(block, transactions=[encode(replace(transaction, items=[encode(call_record(99))] * 2))])


def with_other_signature(block: RawBlock) -> RawBlock:
    transaction = decode(block.transactions[0], Transaction)
    return replace_field(block, transactions=[encode(replace(transaction, signature=KEY.sign(bytes(32))))])


def without_duplicate_marks(block: RawBlock) -> RawBlock:
    return replace_field(block, body=encode([BodyItem(item.tx_id, b"") for item in decode(block.body, list[BodyItem])]))


def resealed(block: RawBlock) -> RawBlock:
    sealed = decode(block.sealed, SealedHeader)
    header = replace(sealed.header, state_root=bytes(32))
    return replace_field(block, sealed=encode(replace(sealed, header=header, signature=KEY.sign(block_id_of(header)))))


async def test_node_that_changes_or_hides_blocks_is_found_out(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def serve(change: Callable[[RawBlock], RawBlock], height: int) -> None:
        def read(store: Any, wanted: int) -> RawBlock:
            block = read_raw_block(store, wanted)
            return change(block) if wanted == height else block

        monkeypatch.setattr(export, "read_raw_block", read)

    async with old_chain(tmp_path) as chain:
        honest = (await chain.verify(run, "--month", MONTH))[2]["chain"]
        heights = range(honest["first_height"], honest["height"] + 1)
        with_calls = next(height for height in heights if read_raw_block(chain.api.node.store, height).transactions)
        forgeries = [
            (with_other_record, with_calls, "invalid hash or signature"),
            (with_other_signature, with_calls, "invalid hash or signature"),
            (without_duplicate_marks, with_calls, "do not match the header"),
            (lambda block: replace_field(block, transactions=[]), with_calls, "do not match the header"),
            (resealed, with_calls, "does not follow"),
            (resealed, heights[-1], "history does not include"),
        ]
        for change, height, words in forgeries:
            serve(change, height)
            status, text, _ = await chain.verify(run, "--month", MONTH)
            assert (status, words in text) == (1, True), text
        serve(resealed, 0)
        # False headers can lead the search to any range.
        for shortened in (heights[2:], heights[1:-1]):
            monkeypatch.setattr(MonthBounds, "find_heights", lambda *_, found=shortened: found)
            status, text, _ = await chain.verify(run, "--month", MONTH)
            assert (status, "skipped blocks of the month" in text) == (1, True), text


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        ("http://127.0.0.1:1", "requires --month"),
        ("chain.export --month 2027-01", "requires a node URL"),
        ("http://127.0.0.1:1 --month 2027-01 --since report.json", "mutually exclusive"),
    ],
)
def test_unsuitable_arguments_are_rejected(run: Run, arguments: str, words: str) -> None:
    target, *options = arguments.split()
    status, _, err = run("rule", target, RULE, "--month-only", *options)
    assert (status, words in err) == (2, True), err
