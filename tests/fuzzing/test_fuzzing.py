"""Runs every fuzz target on some mutated inputs, and on the inputs that once made it fail."""

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.fuzzing.__main__ import TARGETS
from tests.fuzzing.run import CPU_S

ROOT = Path(__file__).parents[2]

RECEIPT = TARGETS["receipt"].samples()[2]

FOUND = [
    # Bytes beyond ASCII in an address.
    ("http-query", b"id=1\xcf"),
    # Time that grew with the square of the length.
    ("record-filters", b"from=" + b"2026-11-24T10:00" * 12_000),
    ("text-cmcd-1", b'1 - - [24/Nov/2026:10:00:26 +0000] "GET /?CMCD=' + b"b" * 120_000),
    ("text-player-1", b'{"a"true\n' + b"{\n" * 12_000),
    # A name that an object has twice, within another one.
    ("text-opensips-2", b'{"params":{"a":"1","b":"2","c":"3","a":"4"}}'),
    # A number of more than 64 bits.
    ("receipt", RECEIPT.replace(b'"answer_ms":', b'"answer_ms":9999999999999')),
    # More brackets than Python calls functions within each other.
    ("topic-message", b'{"a":1}' + b"}" * 2_000),
    # Half a character of two.
    ("receipt", RECEIPT.replace(b'"tx_id":"', b'"tx_id":"\\ud800')),
    # A number of more digits than Python reads.
    ("written-rule", b"sip_code == " + b"9" * 5_000),
    # A place beyond what a file can have.
    ("archive", TARGETS["archive"].samples()[0][:-16] + b"\xff" * 16),
    # A number in a context that was another one when it was read again.
    ("party", b"tel:-44-20-7183-8750;phone-context=+41"),
]
"""Parsers, and what they failed at."""

PLANTED = """
import os, signal, sys, time
from pathlib import Path
from tests.fuzzing.run import run
from tests.fuzzing.target import Target

def hang(data):
    while True:
        pass

FAULTS = {
    "undeclared": lambda data: {}[data],
    "hang": hang,
    "crash": lambda data: os.kill(os.getpid(), signal.SIGSEGV),
    "memory": lambda data: bytes(1 << 40),
    "good": lambda data: int(data),
}
targets = [Target(name, lambda: [b"1"], check, (ValueError,)) for name, check in FAULTS.items()]
for path in run(targets, 1, 50, time.monotonic(), Path(sys.argv[1])):
    print(path.name.partition(".")[0], path.read_bytes())
"""


def python(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run Python in a process of its own: it forks, and this one may have threads."""
    return subprocess.run([sys.executable, *arguments], cwd=ROOT, capture_output=True, text=True, check=False)


def test_parsers_survive_fuzzed_inputs() -> None:
    done = python("-m", "tests.fuzzing")
    assert done.returncode == 0, done.stderr
    assert done.stdout.count(" inputs\n") == len(TARGETS)


@pytest.mark.timeout(900)
def test_compiled_modules_survive_fuzzing_under_sanitizers() -> None:
    command = [str(ROOT / "scripts" / "fuzz"), "--sanitize", "--count", "30"]
    # Recording a stack for each allocation is slow, and only adds to the report. Replaying the input shows it.
    environment = os.environ | {"ASAN_OPTIONS": "malloc_context_size=0"}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    if done.returncode == 2:
        pytest.skip(f"the modules cannot be built here: {done.stderr.strip()[-300:]}")
    assert done.returncode == 0, done.stderr


def test_each_kind_of_fault_is_found_and_its_input_kept(tmp_path: Path) -> None:
    done = python("-c", PLANTED, str(tmp_path))
    found = [line for line in done.stdout.splitlines() if not line.endswith(" inputs")]
    assert found == [f"{name} b'1'" for name in ("undeclared", "hang", "crash", "memory")], done.stderr


@pytest.mark.parametrize(("name", "data"), FOUND, ids=[name for name, _ in FOUND])
def test_past_parser_failures_stay_fixed(name: str, data: bytes) -> None:
    begin_s = time.process_time()
    TARGETS[name].attempt(data)
    assert time.process_time() - begin_s < CPU_S
