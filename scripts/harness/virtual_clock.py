"""Virtual time for a thread and all threads that it starts.

Time stands still while any of them works. Once all are waiting, it jumps to the earliest end of a wait. Every way of
waiting in ``threading``, ``queue`` and ``concurrent.futures`` is built on one kind of lock, which is replaced here.
A thread that waits for something else, such as the disk or a child process, counts as working.
"""

import _thread
import heapq
import itertools
import math
import queue
import threading
import time
from collections import deque
from contextlib import suppress

NS = 1_000_000_000
TICK_NS = 1_000
"""Waits end on a multiple of this, after their time: rounding must not leave a deadline just ahead."""

_real_time_ns, _real_monotonic_ns, _real_sleep = time.time_ns, time.monotonic_ns, time.sleep
_real_start, _real_join = threading.Thread.start, threading.Thread.join
_mutex = _thread.RLock()
"""Guards all clocks and locks. The garbage collector may release a lock in a thread that holds this."""
_local = threading.local()


class VirtualClock:
    """Begins at a whole second, by default the next, so that slots and regular checks coincide alike in each run."""

    def __init__(self, start_s=None):
        self.wall_ns = (start_s or _real_time_ns() // NS + 1) * NS
        self.steady_ns = (_real_monotonic_ns() // NS // 10 + 1) * 10 * NS
        self.is_running = True
        self._working = 1
        self._deadlines, self._order = [], itertools.count()

    def install(self, patch):
        """Put the calling thread on this clock. patch: a ``pytest.MonkeyPatch``."""
        _local.clock = self
        for owner, name, replacement in _REPLACEMENTS:
            patch.setattr(owner, name, replacement)

    def stop(self):
        """Return all threads to real time, and end their timed waits."""
        with _mutex:
            self.is_running = False
            while self._deadlines:
                heapq.heappop(self._deadlines)[-1].end(is_granted=False)

    def jump(self, seconds):
        """Move on at once, like a machine that was suspended."""
        with _mutex:
            self._move_to(self.steady_ns + round(seconds * NS))

    def add_deadline(self, wait, seconds):
        end_ns = ((self.steady_ns + math.ceil(seconds * NS)) // TICK_NS + 1) * TICK_NS
        heapq.heappush(self._deadlines, (end_ns, next(self._order), wait))

    def count_working(self, change):
        with _mutex:
            self._working += change
            while not self._working and self._deadlines:
                end_ns, _, wait = heapq.heappop(self._deadlines)
                if wait.is_granted is None:
                    self._move_to(max(end_ns, self.steady_ns))
                    wait.end(is_granted=False)

    def _move_to(self, steady_ns):
        self.wall_ns += steady_ns - self.steady_ns
        self.steady_ns = steady_ns


def current_clock():
    """Return the clock of the calling thread; None if it is on real time."""
    clock = getattr(_local, "clock", None)
    return clock if clock is not None and clock.is_running else None


class _Wait:
    """One thread's wait for a lock."""

    def __init__(self, timeout_s):
        self.is_granted = None
        self._clock, self._timeout_s, self._gate = current_clock(), timeout_s, _thread.allocate_lock()
        self._gate.acquire()

    def begin(self):
        if self._clock is not None:
            if self._timeout_s >= 0:
                self._clock.add_deadline(self, self._timeout_s)
            self._clock.count_working(-1)

    def block(self):
        self._gate.acquire(timeout=self._timeout_s if self._clock is None else -1)

    def end(self, *, is_granted):
        """Return False if it had ended before. The thread counts as working from now on, not only once it wakes."""
        if self.is_granted is not None:
            return False
        self.is_granted = is_granted
        if self._clock is not None:
            self._clock.count_working(1)
        self._gate.release()
        return True


class Lock:
    """A ``threading.Lock`` that tells the clock who is waiting. It also works for threads on real time."""

    def __init__(self):
        self._held, self._waits = _thread.allocate_lock(), deque()

    _at_fork_reinit = __init__

    def acquire(self, blocking=True, timeout=-1):
        if self._held.acquire(blocking=False):
            return True
        if not blocking or timeout == 0:
            return False
        wait = _Wait(timeout)
        with _mutex:
            if self._held.acquire(blocking=False):
                return True
            self._waits.append(wait)
            wait.begin()
        try:
            wait.block()
        finally:
            with _mutex, suppress(ValueError):
                wait.end(is_granted=False)
                self._waits.remove(wait)
        return wait.is_granted

    def release(self):
        with _mutex:
            while self._waits:
                if self._waits.popleft().end(is_granted=True):
                    return
            self._held.release()

    def locked(self):
        return self._held.locked()

    __enter__ = acquire

    def __exit__(self, *_):
        self.release()


def _time_ns():
    return _real_time_ns() if (clock := current_clock()) is None else clock.wall_ns


def _monotonic_ns():
    return _real_monotonic_ns() if (clock := current_clock()) is None else clock.steady_ns


def _monotonic():
    return _monotonic_ns() / NS


def _sleep(seconds):
    if seconds <= 0 or current_clock() is None:
        _real_sleep(seconds)
        return
    never = Lock()
    never.acquire()
    never.acquire(timeout=seconds)


def _start(thread):
    if (clock := current_clock()) is None:
        _real_start(thread)
        return
    work, thread.has_ended = thread.run, threading.Event()

    def run():
        _local.clock = clock
        try:
            work()
        finally:
            del thread.run
            thread.has_ended.set()
            _local.clock = None
            clock.count_working(-1)

    thread.run = run
    clock.count_working(1)
    _real_start(thread)


def _join(thread, timeout=None):
    if not hasattr(thread, "has_ended") or thread.has_ended.wait(timeout):
        _real_join(thread, timeout)


_REPLACEMENTS = (
    (time, "time", lambda: _time_ns() / NS),
    (time, "time_ns", _time_ns),
    (time, "monotonic", _monotonic),
    (time, "monotonic_ns", _monotonic_ns),
    (time, "sleep", _sleep),
    (threading, "_time", _monotonic),
    (threading, "Lock", Lock),
    (threading, "_allocate_lock", Lock),
    (threading, "_CRLock", None),
    (threading.Thread, "start", _start),
    (threading.Thread, "join", _join),
    (queue, "time", _monotonic),
    (queue, "SimpleQueue", queue._PySimpleQueue),  # noqa: SLF001 - the one in C has its own locks
)
