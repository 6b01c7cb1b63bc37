"""Virtual time passes only while all threads wait."""

import asyncio
import os
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.virtual.dates import START
from tests.virtual.real_resources import real_resources

pytestmark = pytest.mark.usefixtures("virtual_machine")
HOUR_S = 3_600


def test_threads_and_tasks_wake_in_the_order_of_their_times():
    began_s, woken = time.time(), []

    def note():
        woken.append(round((time.time() - began_s) / HOUR_S))

    async def sleep_in_task_and_thread():
        await asyncio.sleep(2 * HOUR_S)
        note()
        await asyncio.to_thread(time.sleep, 2 * HOUR_S)
        note()

    with real_resources() as used, ThreadPoolExecutor() as threads:
        threads.submit(asyncio.run, sleep_in_task_and_thread())
        threads.submit(lambda: threading.Event().wait(3 * HOUR_S) or note())
        threading.Timer(HOUR_S, note).start()
    assert (woken, used) == ([1, 2, 3, 4], [])


def test_work_takes_no_time_and_beats_any_timeout():
    began_ns = time.monotonic_ns()
    with ThreadPoolExecutor() as threads:
        assert threads.submit(sum, range(1_000_000)).result(timeout=0.000_001)
    assert time.monotonic_ns() == began_ns


def test_time_passes_while_the_holder_of_a_lock_sleeps():
    began_s, lock = time.monotonic(), threading.RLock()

    def hold(seconds):
        with lock:
            time.sleep(seconds)

    with ThreadPoolExecutor(3) as threads:
        list(threads.map(hold, 3 * [HOUR_S]))
    assert time.monotonic() - began_s == pytest.approx(3 * HOUR_S)


def test_a_real_socket_is_noticed():
    with real_resources() as used:
        for end in socket.socketpair():
            end.close()
    assert len(used) == 2


def test_the_clock_and_new_files_have_the_fixed_date(tmp_path):
    assert time.time() == START.timestamp()
    file = tmp_path / "new"
    file.touch()
    (entry,) = os.scandir(tmp_path)
    assert file.stat().st_ctime == entry.stat().st_ctime == pytest.approx(time.time(), abs=HOUR_S)
    os.utime(file, (0, time.time() + HOUR_S))
    assert file.stat().st_mtime == time.time() + HOUR_S
