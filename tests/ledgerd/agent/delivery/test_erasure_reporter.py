"""An agent reports each erasure to the chain once, despite failures, and without delaying records."""

import json
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import msgspec
import pytest

from ledger.codec import decode
from ledger.crypto import PrivateKey
from ledger.genesis import Role, chain_id_of
from ledger.rules.ruleset import RuleSet
from ledger.state.erasures import ErasureNote, ErasureNotes
from ledger.state.validation import CheckedTransaction, check_transaction
from ledger.state_entries import KeyEntry, KeyStatus
from ledger.transaction import Kind, Transaction
from ledgerd.agent.delivery.erasure_reporter import ErasureReporter
from ledgerd.agent.delivery.node_answers import NodeAnswer
from ledgerd.agent.delivery.node_selection import NodeSelector
from ledgerd.agent.delivery.outbox import Signer
from ledgerd.base.runtime.clock import LedgerClock
from ledgerd.records.vault.erasure_reports import LIFETIME_MS
from ledgerd.records.vault.vault import Vault
from tests.ledgerd.agent.agent_kit import GENESIS, KEY, MEMBER
from tests.ledgerd.records.vault.erasure_kit import ANNA, NOW_MS, Keeper

CHAIN_ID = chain_id_of(GENESIS)
RULES = RuleSet(GENESIS.rules, carbon_basis="lifecycle", version=2)


@dataclass
class Chain:
    """A chain of version 2, by way of a node that does as its fields say."""

    now_ms: int = NOW_MS
    key: PrivateKey = KEY
    is_offline: bool = False
    is_cut_off: bool = False
    """It takes what it is given, and nobody hears of it."""
    pool: dict[bytes, CheckedTransaction] = field(default_factory=dict)
    final: dict[bytes, list[ErasureNote]] = field(default_factory=dict)
    requests: Counter[str] = field(default_factory=Counter)

    def seal(self) -> None:
        for tx_id, tx in self.pool.items():
            if tx.envelope.expires_ms > self.now_ms:
                assert isinstance(tx.payload, ErasureNotes)
                self.final[tx_id] = tx.payload.erased
        self.pool.clear()

    async def ask(self, method: str, url: str, body: bytes | None) -> NodeAnswer:
        self.requests[method] += 1
        if self.is_offline:
            return NodeAnswer(0, b"nobody there")
        if body is not None:
            results = [self._take(raw) for raw in msgspec.msgpack.decode(body, type=list[bytes])]
            return (
                NodeAnswer(0, b"cut off")
                if self.is_cut_off
                else NodeAnswer(201, json.dumps({"results": results}).encode())
            )
        ids = parse_qs(urlsplit(url).query)["tx_ids"][0].split(",")
        promises = [{"tx_id": one, "state": self._state(bytes.fromhex(one)), "void": []} for one in ids]
        point = {"height": 1, "time_ms": self.now_ms}
        return NodeAnswer(
            200, json.dumps({"head": point, "final": point, "now_ms": self.now_ms, "promises": promises}).encode()
        )

    def _state(self, tx_id: bytes) -> str:
        return "final" if tx_id in self.final else "stored" if tx_id in self.pool else "unknown"

    def _take(self, raw: bytes) -> dict[str, object]:
        key_id = decode(raw, Transaction).envelope.key_id
        if key_id != self.key.key_id:
            problem = {"type": "urn:ledgerd:problem:unusable-transaction", "field": "envelope.key_id", "detail": "no"}
            return {"status": 422, "problem": problem}
        entry = KeyEntry(MEMBER, self.key.public_key, Role.SUBMIT, KeyStatus.ACTIVE)
        tx = check_transaction(raw, chain_id=CHAIN_ID, key_of={key_id: entry}.get, rules=RULES)
        self.pool[tx.tx_id] = tx
        return {"status": 201}


class Teller(ErasureReporter):
    """An agent's, on a vault."""

    def __init__(self, vault: Vault, chain: Chain, *, key: PrivateKey = KEY, version: int = 2) -> None:
        clock = LedgerClock(wall_ms=lambda: chain.now_ms, steady_ms=lambda: chain.now_ms)
        clock.set_to_node_time(chain.now_ms)
        super().__init__(
            vault.erasure_reports,
            NodeSelector(["http://node.test"], lambda: 0.0),
            signer=Signer(key, member_id=MEMBER, chain_id=CHAIN_ID, parameters=GENESIS.parameters),
            clock=clock,
            ask=chain.ask,
            version=lambda: version,
            steady_ms=lambda: chain.now_ms,
        )


@pytest.fixture
def keeper(tmp_path: Path) -> Iterator[Keeper]:
    """Return a vault in which somebody was forgotten."""
    made = Keeper(tmp_path / "vault")
    made.put(1)
    made.vault.erasure.erase_party(ANNA, reason="asked to", now_ms=NOW_MS)
    yield made
    made.vault.close()


async def test_erasure_is_reported_once_despite_a_lost_response_and_a_restart(keeper: Keeper) -> None:
    chain, expected = Chain(is_offline=True), keeper.vault.erasure_reports.unreported_erasures()
    assert await Teller(keeper.vault, chain).report_next()
    keeper.reopen()
    chain.is_offline, chain.is_cut_off = False, True
    assert await Teller(keeper.vault, chain).report_next()
    assert len(chain.pool) == 1
    keeper.reopen()
    chain.seal()
    teller = Teller(keeper.vault, chain)
    assert [await teller.report_next(), await teller.report_next()] == [True, False]
    assert list(chain.final.values()) == [expected]
    assert [one.tx_id for one in keeper.vault.erasure_reports.final_reports()] == list(chain.final)
    assert chain.requests["POST"] == 1


async def test_expired_report_is_recreated_only_after_expiry(keeper: Keeper) -> None:
    """With a key that ended none is taken; another key may have come since."""
    old, chain = PrivateKey.from_seed(b"old"), Chain()
    assert await Teller(keeper.vault, chain, key=old).report_next()
    chain.now_ms += LIFETIME_MS - 1
    teller = Teller(keeper.vault, chain)
    assert await teller.report_next()
    assert not chain.pool
    chain.now_ms += 1
    for _ in range(2):
        assert await teller.report_next()
    chain.seal()
    assert await teller.report_next()
    assert len(chain.final) == 1
    assert not await teller.report_next()


async def test_nothing_is_reported_to_a_version_1_chain(keeper: Keeper) -> None:
    chain = Chain()
    assert not await Teller(keeper.vault, chain, version=1).report_next()
    assert (chain.requests, keeper.vault.erasure_reports.pending_reports()) == (Counter(), [])
    assert len(keeper.vault.erasure_reports.unreported_erasures()) == 1


def test_report_is_signed_as_an_erasure_transaction(keeper: Keeper) -> None:
    keeper.vault.erasure_reports.create_report(Teller(keeper.vault, Chain())._sign)
    (one,) = keeper.vault.erasure_reports.pending_reports()
    envelope = decode(one.raw, Transaction).envelope
    assert (envelope.kind, envelope.member_id, envelope.expires_ms) == (Kind.ERASURE, MEMBER, one.expires_ms)
