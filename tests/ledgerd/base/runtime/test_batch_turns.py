from concurrent.futures import ThreadPoolExecutor, wait

from ledgerd.base.runtime import batch_turns
from ledgerd.base.runtime.batch_turns import LARGE_BATCH, batch_turn
from tests.kits.waiting import WAIT_S


def work(items):
    with batch_turn(items):
        return items


def test_only_large_batches_wait_for_each_other(monkeypatch):
    monkeypatch.setattr(batch_turns, "WAIT_S", 2 * WAIT_S)
    with ThreadPoolExecutor(2) as threads:
        with batch_turn(LARGE_BATCH):
            large = threads.submit(work, LARGE_BATCH)
            assert threads.submit(work, 1).result(WAIT_S) == 1
            assert not wait([large], timeout=0.05).done
        assert large.result(WAIT_S) == LARGE_BATCH


def test_a_batch_can_wait_for_another_threads_batch(monkeypatch):
    monkeypatch.setattr(batch_turns, "WAIT_S", 0.01)
    with ThreadPoolExecutor(1) as threads, batch_turn(LARGE_BATCH):
        assert threads.submit(work, LARGE_BATCH).result(WAIT_S) == LARGE_BATCH
