"""Threads that read ahead: all results in their order, whoever read."""

import threading
from functools import partial

from ledgerd.audit.chain.raw_blocks import ReaderThreads


def test_results_are_in_the_order_asked_for() -> None:
    readers = ReaderThreads()
    assert not readers
    readers.use_threads(3)
    assert readers
    assert [readers.start_reading([partial(int, number) for number in range(count)])() for count in (0, 1, 40)] == [
        [],
        [0],
        list(range(40)),
    ]
    readers.close()
    assert not readers


def test_caller_runs_the_reads_that_no_thread_has_started() -> None:
    """From the end, while the threads come from the beginning."""
    readers, is_begun, may_end = ReaderThreads(), threading.Event(), threading.Event()
    by_whom = []

    def read(number: int) -> int:
        by_whom.append((number, threading.current_thread() is threading.main_thread()))
        if number == 0:
            is_begun.set()
            assert may_end.wait(60)
        if number == 1:
            may_end.set()
        return number

    readers.use_threads(1)
    finish = readers.start_reading([partial(read, number) for number in range(4)])
    assert is_begun.wait(60)
    assert finish() == [0, 1, 2, 3]
    assert by_whom == [(0, False), (3, True), (2, True), (1, True)]
    readers.close()
