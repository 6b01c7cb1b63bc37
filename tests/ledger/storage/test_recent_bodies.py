"""Recently written small bodies are cached for a while, but never after the store has dropped them."""

from pathlib import Path

import pytest

from ledger.storage import recent_bodies
from ledger.storage.leveldb import LevelStore
from ledger.storage.recent_bodies import RecentBodies
from ledger.storage.store import WriteBatch, transaction_key

ONE, TWO = b"\1" * 32, b"\2" * 32


def test_bodies_are_kept_for_a_number_of_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recent_bodies, "KEPT_WRITES", 2)
    bodies, found = RecentBodies(), []
    for number in range(6):
        bodies.add([(b"%d" % number, b"body")])
        found.append(b"".join(sorted(bodies.find(b"%d" % one for one in range(6)))))
    assert found == [b"0", b"01", b"012", b"0123", b"234", b"2345"]


def test_oldest_bodies_are_evicted_over_the_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recent_bodies, "KEPT_BYTES_MAX", 3)
    bodies = RecentBodies()
    for tx_id in (b"1", b"2", b"3"):
        bodies.add([(tx_id, b"body")])
    assert bodies.find([b"1", b"2", b"3"]) == {b"2": b"body", b"3": b"body"}


def test_dropped_bodies_are_not_found(tmp_path: Path) -> None:
    store = LevelStore(tmp_path)
    store.write(WriteBatch([], [(ONE, b"one"), (TWO, b"two")]))
    assert list(store.bodies([ONE, TWO])) == [b"one", b"two"]
    store.write(WriteBatch([(transaction_key(ONE), None)], []))
    store.write(WriteBatch([(transaction_key(TWO), None)], [(TWO, b"two")]))
    assert list(store.bodies([ONE, TWO])) == [None, None]
    store.close()
