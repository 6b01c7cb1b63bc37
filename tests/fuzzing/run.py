"""Hands damaged inputs to parsers, in a process of its own: the input that ends this process is kept in a file.

Each input is written down before the parser gets it. So it is known even if the parser reads memory that is not its
own, never ends, or wants more memory than there may be.
"""

import faulthandler
import mmap
import os
import resource
import signal
import sys
import time
import traceback
from collections.abc import Sequence
from hashlib import sha256
from pathlib import Path
from random import Random
from typing import Final

from tests.fuzzing.damage import damaged
from tests.fuzzing.target import Target

CPU_S: Final = 4.0
"""For one input, of the processor's time: that other programs keep the machine busy is no fault of the parser."""
MEMORY_BYTES: Final = 256 << 20
"""What one input may take beside what the process has. None is longer than a thousandth of that."""
KEPT_MAX: Final = 300
"""Inputs that were refused at a new place, and are damaged further."""
SLICE_S: Final = 0.5
"""For each parser in turn, where a run has minutes."""
_NAME_BYTES: Final = 80
_LENGTH_BYTES: Final = 4
_INPUT_BYTES_MAX: Final = 1 << 20


class Inputs:
    """The inputs for one parser: good ones first, then damaged ones without end."""

    def __init__(self, target: Target, seed: int) -> None:
        self.given = 0
        self._random = Random(f"{seed} {target.name}")
        self._samples = list(target.samples())
        self._places: set[tuple[object, ...]] = set()

    def make(self) -> bytes:
        """Return the next input."""
        self.given += 1
        if self.given <= len(self._samples):
            return self._samples[self.given - 1]
        return damaged(self._random, self._samples)

    def note(self, data: bytes, place: tuple[object, ...]) -> None:
        """Note where the parser refused an input: one that came further than others is damaged again."""
        if place not in self._places and len(self._samples) < KEPT_MAX:
            self._places.add(place)
            self._samples.append(data)


class CurrentInput:
    """The input that a parser is at, in memory that two processes share."""

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, _NAME_BYTES + _LENGTH_BYTES + _INPUT_BYTES_MAX)

    def write(self, name: str, data: bytes) -> None:
        """Write down what comes next."""
        head = name.encode().ljust(_NAME_BYTES) + len(data).to_bytes(_LENGTH_BYTES)
        self._memory[: len(head) + len(data)] = head + data

    def read(self) -> tuple[str, bytes]:
        """Return the parser's name, and the input."""
        begin = _NAME_BYTES + _LENGTH_BYTES
        length = int.from_bytes(self._memory[_NAME_BYTES:begin])
        return self._memory[:_NAME_BYTES].decode().strip(), self._memory[begin : begin + length]


def run(targets: Sequence[Target], seed: int, count: int, until_s: float, folder: Path) -> list[Path]:
    """Give each parser ``count`` inputs, then more until ``until_s`` of the steady clock; return a file for each fault.

    A parser that has failed gets no more inputs.
    """
    found, current = [], CurrentInput()
    while targets:
        child = os.fork()
        if not child:
            _end_after(targets, seed, count, until_s, current)
        status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        if not status:
            break
        name, data = current.read()
        folder.mkdir(parents=True, exist_ok=True)
        found.append(folder / f"{name}.{sha256(data).hexdigest()[:12]}")
        found[-1].write_bytes(data)
        how = "failed" if status > 0 else f"was ended by {signal.Signals(-status).name}"
        print(f"{name} {how}. Again: ./scripts/fuzz --input {found[-1]}\n", file=sys.stderr, flush=True)
        targets = [target for target in targets if target.name != name]
    return found


def _end_after(targets: Sequence[Target], seed: int, count: int, until_s: float, current: CurrentInput) -> None:
    """Do the work of the process that was forked, and end it. Its status is 0 where no parser failed."""
    status = 1
    try:
        limit()
        _give_inputs(targets, seed, count, until_s, current)
        status = 0
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(status)


def _give_inputs(targets: Sequence[Target], seed: int, count: int, until_s: float, current: CurrentInput) -> None:
    streams = [(target, Inputs(target, seed)) for target in targets]
    is_first = True
    while is_first or time.monotonic() < until_s:
        for target, inputs in streams:
            end_s = min(time.monotonic() + SLICE_S, until_s)
            while inputs.given < count or time.monotonic() < end_s:
                data = inputs.make()
                current.write(target.name, data)
                signal.setitimer(signal.ITIMER_VIRTUAL, CPU_S)
                place = target.attempt(data)
                signal.setitimer(signal.ITIMER_VIRTUAL, 0)
                inputs.note(data, place)
        is_first = False
    for target, inputs in streams:
        print(f"{target.name:<50} {inputs.given:>12,} inputs")


def limit() -> None:
    """Have this process end, with a traceback, at an input that takes too long, and get no memory beyond the bound."""
    faulthandler.enable()
    faulthandler.register(signal.SIGVTALRM, all_threads=False, chain=True)
    # The sanitizers reserve all addresses there are, and have a bound of their own.
    if "ASAN_OPTIONS" not in os.environ:
        pages = int(Path("/proc/self/statm").read_text().split()[0])
        most = pages * resource.getpagesize() + MEMORY_BYTES
        resource.setrlimit(resource.RLIMIT_AS, (most, resource.getrlimit(resource.RLIMIT_AS)[1]))
