"""The file of docs/opensips: no CDR is lost while the agent is away, OpenSIPS restarts, or logrotate moves the file.

OpenSIPS is a stand-in that writes as its module event_flatstore does: each process opens the file by itself when it
writes, appends whole lines, and opens it anew only after ``evi_flat_rotate``. tests/integration has the same
with a real one.
"""

import json
import os
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.ledgerd.agent.sources.follow_kit import FollowingAgent

LINE = (Path(__file__).parents[2] / "fixtures" / "opensips" / "cdrs.jsonl").read_bytes().splitlines()[-1]
PROCESSES = 4


class FlatStore:
    """What OpenSIPS's processes do with the file."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._version = 0
        self._open: dict[int, tuple[int, int]] = {}
        self.written: list[str] = []

    def write(self, process: int) -> None:
        """Write the CDR of one call more."""
        version, fd = self._open.get(process, (-1, -1))
        if version != self._version:
            if fd >= 0:
                os.close(fd)
            fd = os.open(self._file, os.O_RDWR | os.O_APPEND | os.O_CREAT, 0o640)
            self._open[process] = (self._version, fd)
        call_id = f"call-{len(self.written)}"
        os.write(fd, json.dumps({**json.loads(LINE), "callid": call_id}).encode() + b"\n")
        self.written.append(call_id)

    def turn(self) -> None:
        """Do what the command ``evi_flat_rotate`` asks for."""
        self._version += 1

    def restart(self) -> None:
        """End all processes, and begin anew."""
        for _, fd in self._open.values():
            os.close(fd)
        self._open = {}


def moved(file: Path) -> None:
    """Move the file as logrotate does with ``rotate 8`` and ``nocreate``."""
    for number in range(7, 0, -1):
        old = Path(f"{file}.{number}")
        if old.exists():
            old.rename(f"{file}.{number + 1}")
    if file.exists():
        file.rename(f"{file}.1")


async def test_rotation_and_restart_while_the_agent_is_down_lose_no_cdrs(tmp_path: Path) -> None:
    """The file is moved, and OpenSIPS restarted, while nobody reads it."""
    file = tmp_path / "cdrs.jsonl"
    opensips, agent = FlatStore(file), FollowingAgent("opensips", tmp_path, file)
    await agent.run()
    for process in range(PROCESSES):
        opensips.write(process)
    await agent.run()
    assert agent.call_ids == opensips.written
    agent.wait()
    opensips.write(0)
    moved(file)
    # Between these two a process that had written before still has the old file, another makes the new one.
    opensips.write(1)
    opensips.turn()
    opensips.write(2)
    opensips.restart()
    opensips.write(3)
    await agent.run()
    opensips.restart()
    assert sorted(agent.call_ids) == sorted(opensips.written)


@pytest.mark.parametrize("is_told", [True, False])
async def test_moved_file_loses_no_cdrs_whether_or_not_opensips_reopens_it(tmp_path: Path, *, is_told: bool) -> None:
    """Where OpenSIPS was not told, all go on in the old file, and the agent with them: there is no new one yet."""
    file = tmp_path / "cdrs.jsonl"
    opensips, agent = FlatStore(file), FollowingAgent("opensips", tmp_path, file)
    for process in range(PROCESSES):
        opensips.write(process)
    await agent.run()
    moved(file)
    if is_told:
        opensips.turn()
    for process in range(PROCESSES):
        opensips.write(process)
        await agent.run()
    opensips.restart()
    assert file.exists() == is_told
    assert agent.call_ids == opensips.written


@pytest.mark.slow
@settings(max_examples=40, deadline=None)
@given(st.lists(st.sampled_from(["0", "1", "2", "3", "move", "restart", "agent"]), max_size=25))
async def test_whatever_happens_each_call_is_read_once(
    tmp_path_factory: pytest.TempPathFactory, steps: list[str]
) -> None:
    directory = tmp_path_factory.mktemp("opensips")
    file = directory / "cdrs.jsonl"
    opensips, agent = FlatStore(file), FollowingAgent("opensips", directory, file)
    await agent.run()
    for step in steps:
        if step == "move":
            moved(file)
            opensips.turn()
        elif step == "restart":
            opensips.restart()
        elif step == "agent":
            await agent.run()
        else:
            opensips.write(int(step))
    await agent.run()
    opensips.restart()
    assert sorted(agent.call_ids) == sorted(opensips.written)
