"""While nobody takes its CDRs, Kamailio writes them to a file that the agent follows: none is lost."""

import asyncio
import json
import os
import shutil
import sys
import time
from pathlib import Path

import pytest

from tests.integration.proxy_kit import CALLER, MISSING, proxy_with
from tests.kits.waiting import until
from tests.ledgerd.agent.sources.follow_kit import FollowingAgent

sys.path.insert(0, str(Path(__file__).parents[3] / "scripts"))

from siplab.calls import BUSY, Plan
from siplab.lab import place_all

pytestmark = [
    pytest.mark.system,
    pytest.mark.skipif(bool(MISSING), reason=f"Debian packages missing: {' '.join(MISSING)}"),
    pytest.mark.xdist_group("sip-lab"),
]
BUSY_CALLS = [Plan("busy", callee=BUSY) for _ in range(60)]
UNSENT_S = 5


def cdrs_in(file: Path) -> int:
    """Return how many calls have a CDR in a whole line: an array, or one CDR that was recovered after a restart."""
    *lines, _ = file.read_bytes().split(b"\n") if file.exists() else [b""]
    values = [json.loads(line) for line in lines if line.strip()]
    return len({cdr["call_id"] for value in values for cdr in (value if isinstance(value, list) else [value])})


async def test_cdr_is_posted_later_if_the_fallback_file_is_unwritable(tmp_path: Path) -> None:
    """Also where the file took others just before: whoever is away is asked again all the same."""
    file = tmp_path / "unsent.jsonl"
    async with proxy_with(tmp_path, {"UNSENT_FILE": f'"{file}"', "UNSENT_S": "2"}) as proxy:
        proxy.sink.refuse = 1_000_000
        await place_all(proxy.exchange, BUSY_CALLS[:1], None)
        await until(lambda: cdrs_in(file) == 1)
        file.rename(tmp_path / "taken.jsonl")
        file.mkdir()
        made = await place_all(proxy.exchange, BUSY_CALLS[:1], None)
        await until(lambda: "cannot be written" in proxy._kamailio.output())
        proxy.sink.refuse = 0
        await until(lambda: bool(proxy.sink.cdrs))
        assert [cdr["call_id"] for cdr in proxy.sink.cdrs] == [call.call_id for call in made]


async def test_no_cdr_is_lost_while_the_agent_is_unavailable(tmp_path: Path) -> None:
    """Not even where Kamailio restarts meanwhile. When somebody answers again, CDRs are posted again."""
    file = tmp_path / "unsent.jsonl"
    agent = FollowingAgent("kamailio", tmp_path, file)
    async with proxy_with(tmp_path, {"UNSENT_FILE": f'"{file}"', "UNSENT_S": str(UNSENT_S)}) as proxy:
        proxy.sink.refuse, began_s = 1_000_000, time.monotonic()
        made = await place_all(proxy.exchange, BUSY_CALLS, None)
        await until(lambda: cdrs_in(file) == len(made))
        await proxy.restart()
        made += await place_all(proxy.exchange, BUSY_CALLS, None)
        await until(lambda: cdrs_in(file) == len(made))
        # One post after each start, and one whenever the time is up.
        assert proxy.sink.refused <= 2 + (time.monotonic() - began_s) / UNSENT_S
        proxy.sink.refuse = 0
        await asyncio.sleep(UNSENT_S + 1)
        made += await place_all(proxy.exchange, BUSY_CALLS, None)
        await until(lambda: len(proxy.sink.cdrs) == len(BUSY_CALLS))
    await agent.run()
    found = [*agent.call_ids, *(cdr["call_id"] for cdr in proxy.sink.cdrs)]
    assert set(found) == {call.call_id for call in made}


async def test_no_number_is_in_the_arguments_or_the_environment_of_a_command(tmp_path: Path, monkeypatch) -> None:
    """Every user of the machine can read arguments. Stand-ins note their own and those of the shell that runs them."""
    (folder := tmp_path / "bin").mkdir()
    seen, file = tmp_path / "seen", tmp_path / "unsent.jsonl"
    for name in ("cat", "find", "mkdir", "rm", "wc"):
        note = f"{shutil.which('cat')} /proc/$PPID/cmdline /proc/$$/cmdline /proc/$$/environ >> {seen}"
        (folder / name).write_text(f'#!/bin/sh\n{note}\nexec {shutil.which(name)} "$@"\n')
        (folder / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{folder}:{os.environ['PATH']}")
    async with proxy_with(tmp_path, {"UNSENT_FILE": f'"{file}"'}) as proxy:
        proxy.sink.refuse = 1_000_000
        await place_all(proxy.exchange, BUSY_CALLS[:1], None)
        await until(lambda: cdrs_in(file) == 1)
        assert CALLER in file.read_text()
        assert CALLER not in proxy._kamailio.output()
    assert 'cat "$batch"' in seen.read_text()
    assert CALLER not in seen.read_text()
