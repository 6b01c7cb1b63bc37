"""Reading a packet capture: ``ledgerctl check`` beside tshark, each as a whole process."""

import resource
import shutil
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import dpkt

from benchmarks.agent.way_documents import sip_messages
from benchmarks.report import Figure
from benchmarks.scale import sized

AUDIO_CALLS: Final = sized(500, 100, step=100)
TALK_S: Final = 10
SIGNALLING_CALLS: Final = sized(10_000, 100, step=100)
CALLER, PROXY, CALLEE = (bytes([192, 0, 2, last]) for last in (7, 8, 9))


def run() -> list[Figure]:
    """Return the MB per second of CPU time, for a capture with audio and for one of SIP alone."""
    figures = []
    kinds = (("audio", "with audio", AUDIO_CALLS, TALK_S), ("sip", "of SIP alone", SIGNALLING_CALLS, 0))
    for key, label, calls, talk_s in kinds:
        with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
            path = Path(directory) / "calls.pcap"
            with path.open("wb") as file:
                dpkt.pcap.Writer(file, snaplen=65_535).writepkts(_frames(calls, talk_s))
            megabytes = path.stat().st_size / 1e6
            cpu_s, output = _run(sys.executable, "-m", "ledgerd.cli.ledgerctl", "check", str(path))
            if f"{calls:,} calls, 0 refused" not in output or (talk_s and "calculated by G.107" not in output):
                raise RuntimeError(f"the capture was not read as expected: {output[-500:]}")
            note = f"{megabytes:.0f} MB, {calls:,} calls"
            figures.append(
                Figure(f"way_capture_{key}_mb_per_s", f"a capture {label}", megabytes / cpu_s, "MB/s", note=note)
            )
            if shutil.which("tshark"):
                cpu_s, _ = _run("tshark", "-n", "-q", "-r", str(path), "-z", "sip,stat", "-z", "rtp,streams")
                figures.append(Figure(f"way_tshark_{key}_mb_per_s", "the same by tshark", megabytes / cpu_s, "MB/s"))
    return figures


def _run(*command: str) -> tuple[float, str]:
    """Return the CPU time and the output of a command."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    output = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime, output


def _frames(calls: int, talk_s: int) -> Iterator[tuple[float, bytes]]:
    """Yield the frames of calls through a proxy, a hundred at a time, with their times in seconds."""
    now_s = time.time() - 86_400
    for first in range(0, calls, 100):
        numbers = range(first, first + 100)
        for step in zip(*(sip_messages(number, CALLER, PROXY, CALLEE) for number in numbers), strict=True):
            if step[0][2].startswith(b"BYE") and step[0][0] == CALLER:
                for tick in range(50 * talk_s):
                    yield from ((now_s + tick / 50, frame) for number in numbers for frame in _audio(number, tick))
                now_s += talk_s or 3
            now_s += 0.1
            yield from ((now_s, _frame(source, destination, 5060, text)) for source, destination, text in step)


def _audio(number: int, tick: int) -> Iterator[bytes]:
    for source, destination in ((CALLER, CALLEE), (CALLEE, CALLER)):
        header = struct.pack(">BBHII", 0x80, 8, tick, 160 * tick, number << 8 | source[3])
        yield _frame(source, destination, 20_000 + 2 * number, header + bytes(160))


def _frame(source: bytes, destination: bytes, port: int, payload: bytes) -> bytes:
    ip = struct.pack(">BxH4xBBxx", 0x45, 28 + len(payload), 64, 17) + source + destination
    return bytes(12) + b"\x08\0" + ip + struct.pack(">HHHxx", port, port, 8 + len(payload)) + payload
