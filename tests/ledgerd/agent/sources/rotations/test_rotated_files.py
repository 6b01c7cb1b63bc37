"""With Debian's logrotate in its usual modes, each row of a followed file arrives once, or a gap is reported."""

import gzip
import os
import re
import shutil
import subprocess
from collections.abc import AsyncIterator
from compression import zstd
from dataclasses import replace
from pathlib import Path

import pytest

from ledger.errors import StoreError
from ledgerd.agent.sources.source_states import read_state
from tests.ledgerd.agent.sources.test_followed_file import Log

LOGROTATE = shutil.which("logrotate", path=f"{os.defpath}:/usr/sbin") or ""
MODES = {
    "manual": "nocreate\ncompress\ndelaycompress",
    "plain": "create",
    "compress": "create\ncompress",
    "copytruncate": "copytruncate\ncompress",
    "dated": "create\ncompress\ndelaycompress\ndateext\ndateformat -%Y%m%d{number}",
    "extension": "create\ncompress\nextension .csv\ncompresscmd /usr/bin/xz\ncompressext .xz",
}
needs_logrotate = pytest.mark.skipif(not LOGROTATE, reason="not installed: logrotate")


class Switch(Log):
    """Writes numbered rows in real time, and rotates them with logrotate."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        super().__init__(directory)
        self.file = directory / "cdr" / "Master.csv"
        self.file.parent.mkdir(mode=0o755)
        self.settings = replace(self.settings, file=self.file)
        self.follower = self._made()
        self.written: list[bytes] = []

    def call(self, count: int = 2) -> None:
        rows = [b"call %d,%s" % (len(self.written) + number, b"x" * 300) for number in range(count)]
        self.written += rows
        with self.file.open("ab") as file:
            file.write(b"".join(row + b"\n" for row in rows))

    def logrotate(self, mode: str, kept: int = 8) -> None:
        self.rotations += 1
        options = MODES.get(mode, mode).format(number=self.rotations)
        (config := self.directory / "logrotate.conf").write_text(f"{self.file} {{\nrotate {kept}\n{options}\n}}\n")
        config.chmod(0o644)
        subprocess.run([LOGROTATE, "--force", "--state", self.directory / "status", config], check=True)

    def savelog(self, options: list[str]) -> None:
        subprocess.run(["savelog", "-q", "-c", "3", *options, self.file.name], cwd=self.file.parent, check=True)

    async def catch_up(self) -> str:
        """Return the state once there is nothing more to read."""
        rests = 0
        while rests < 3:
            self.now_ms += 3_000
            rests = 0 if await self.follower.poll() else rests + 1
        return read_state(self.follower).state


@pytest.fixture
async def switch(tmp_path: Path) -> AsyncIterator[Switch]:
    made = Switch(tmp_path / "switch")
    yield made
    await made.follower.close()


@needs_logrotate
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("is_just_rotated", [False, True])
async def test_each_row_arrives_once_after_outages_of_up_to_three_rotations(
    switch: Switch, mode: str, *, is_just_rotated: bool
) -> None:
    """Rotations from before the first start are not read. An outage may begin while the file is empty or absent."""
    switch.call()
    switch.logrotate(mode)
    switch.written = [b"before the first start"] * 2
    switch.call()
    for rotations in range(4):
        assert await switch.catch_up() == "current"
        if is_just_rotated:
            switch.call()
            switch.logrotate(mode)
            assert await switch.catch_up() == "current"
        await switch.restart()
        for _ in range(rotations):
            switch.call(500 if rotations == 2 else 2)
            switch.logrotate(mode)
        switch.call()
    assert (await switch.catch_up(), switch.kept) == ("current", switch.written[2:])


@needs_logrotate
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("is_just_rotated", [False, True])
@pytest.mark.parametrize("rotations", [1, 3])
async def test_there_is_a_gap_only_if_unread_rotations_were_deleted(
    switch: Switch, mode: str, rotations: int, *, is_just_rotated: bool
) -> None:
    """The rotations that remain are read all the same, and the gap outlasts a restart."""
    switch.call()
    await switch.catch_up()
    if is_just_rotated:
        switch.logrotate(mode, kept=2)
        await switch.catch_up()
    await switch.restart()
    for _ in range(rotations):
        switch.call()
        switch.logrotate(mode, kept=2)
    switch.call()
    await switch.catch_up()
    await switch.restart()
    # logrotate deletes only the dated files that match its present format, which changes here.
    if rotations == 1 or mode == "dated":
        assert (await switch.catch_up(), switch.kept) == ("current", switch.written)
    else:
        assert (await switch.catch_up(), switch.kept) == ("gap", switch.written[:2] + switch.written[4:])


@needs_logrotate
@pytest.mark.parametrize("is_empty", [False, True])
async def test_a_rotation_into_another_directory_is_a_gap_only_after_an_outage(
    switch: Switch, *, is_empty: bool
) -> None:
    mode = "create\nolddir old\ncreateolddir"
    switch.call()
    await switch.catch_up()
    switch.call()
    switch.logrotate(mode)
    switch.call(0 if is_empty else 2)
    assert (await switch.catch_up(), switch.kept) == ("current", switch.written)
    await switch.restart()
    switch.call()
    switch.logrotate(mode)
    assert await switch.catch_up() == "gap"


@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize("error", ["no such directory", "the file is gone"])
async def test_a_file_fails_while_its_share_is_unmounted(switch: Switch, error: str, *, is_restarted: bool) -> None:
    """The mount point may remain. Reading continues where it stopped."""
    switch.call()
    await switch.catch_up()
    if is_restarted:
        await switch.restart()
    switch.call()
    share = switch.file.parent.rename(switch.directory / "unmounted")
    if error == "the file is gone":
        switch.file.parent.mkdir()
    for _ in range(2):
        with pytest.raises(StoreError, match=error):
            await switch.catch_up()
    share.replace(switch.file.parent)
    assert (await switch.catch_up(), switch.kept) == ("current", switch.written)


@needs_logrotate
@pytest.mark.parametrize("mode", [mode for mode in MODES if mode != "dated"])
async def test_a_rotation_that_was_deleted_between_two_others_is_a_gap(switch: Switch, mode: str) -> None:
    """As when somebody frees disk space during the outage."""
    switch.call()
    await switch.catch_up()
    await switch.restart()
    for _ in range(3):
        switch.call()
        switch.logrotate(mode)
    (second,) = switch.file.parent.glob("Master*.2*")
    second.unlink()
    assert (await switch.catch_up(), switch.kept) == ("gap", switch.written[:4] + switch.written[6:])
    assert re.fullmatch(r"a rotation between \S+\.3\S* and \S+\.1\S* is missing", read_state(switch.follower).cause)


@needs_logrotate
async def test_a_leftover_with_a_high_number_is_no_gap(switch: Switch) -> None:
    switch.file.with_name("Master.csv.30").write_text("from an earlier setting of rotate\n")
    switch.call(0)
    await switch.catch_up()
    await switch.restart()
    switch.call()
    switch.logrotate("compress")
    assert (await switch.catch_up(), switch.kept) == ("current", switch.written)


@needs_logrotate
@pytest.mark.parametrize("last_calls", [0, 2])
async def test_rotations_that_were_deleted_while_the_reader_was_held_up_are_a_gap(
    switch: Switch, last_calls: int
) -> None:
    """It keeps its file open meanwhile, as while the spool's disk is full."""
    switch.call()
    await switch.catch_up()
    for calls in (0, 2, last_calls):
        switch.call(calls)
        switch.logrotate("plain", kept=1)
    assert (await switch.catch_up(), switch.kept) == ("gap", switch.written[:2] + switch.written[4:])


async def test_rotations_that_were_compressed_with_zstd_are_read(switch: Switch) -> None:
    """The one of a quiet night is empty."""
    switch.call()
    await switch.catch_up()
    await switch.restart()
    for number, calls in ((3, 2), (2, 0), (1, 2)):
        switch.call(calls)
        switch.file.with_name(f"Master.csv.{number}.zst").write_bytes(zstd.compress(switch.file.read_bytes()))
        switch.file.unlink()
    assert (await switch.catch_up(), switch.kept) == ("current", switch.written)


async def test_a_damaged_rotation_is_read_as_far_as_possible_and_reported_once(switch: Switch) -> None:
    switch.call()
    await switch.catch_up()
    await switch.restart()
    switch.call(2_000)
    packed = gzip.compress(switch.file.read_bytes())
    switch.file.with_name("Master.csv.1.gz").write_bytes(packed[: len(packed) // 2])
    switch.file.unlink()
    assert await switch.catch_up() == "gap"
    switch.call()
    assert (await switch.catch_up(), switch.follower.counters.failed) == ("gap", 1)
    assert len(switch.kept) > 500
    assert switch.kept == switch.written[: len(switch.kept) - 2] + switch.written[-2:]


@needs_logrotate
async def test_a_file_is_behind_until_its_last_rotation_is_read(switch: Switch) -> None:
    """Also while an older rotation is given time to settle, and there is no new file."""
    switch.call()
    await switch.catch_up()
    await switch.restart()
    for _ in range(2):
        switch.call()
        switch.logrotate("nocreate")
    while read_state(switch.follower).state == "behind":
        switch.now_ms += 500
        await switch.poll()
    assert switch.kept == switch.written


async def test_a_busy_file_is_current(switch: Switch) -> None:
    """It has new rows, and a part of another, at every look."""
    for _ in range(3):
        switch.write(b"1\ncall,2\ncall,")
        assert await switch.follower.poll()
        assert (switch.follower.counters.waiting, read_state(switch.follower).state) == (5, "current")


async def test_other_files_beside_a_followed_one_are_not_read(switch: Switch) -> None:
    switch.call()
    await switch.catch_up()
    for name in ("Master.csv.lock", "Master.csv.1.md5", "Master-2.csv", "Master.csv2"):
        switch.file.with_name(name).write_text("not a call\n")
    switch.file.rename(switch.file.with_name("Master.csv.1"))
    switch.call()
    assert (await switch.catch_up(), switch.kept) == ("current", switch.written)


@needs_logrotate
@pytest.mark.parametrize("rotations", [0, 2])
async def test_a_position_of_an_earlier_release_continues_through_rotations(switch: Switch, rotations: int) -> None:
    """It has no history of the rotations that were read."""
    for _ in range(2):
        switch.call()
        await switch.catch_up()
        switch.logrotate("manual")
    switch.call()
    await switch.catch_up()
    await switch.restart()
    (switch.directory / "state" / "log.rotations.json").unlink()
    for _ in range(rotations):
        switch.call()
        switch.logrotate("manual")
    switch.call()
    assert (await switch.catch_up(), switch.kept) == ("current", switch.written)


@pytest.mark.skipif(not shutil.which("savelog"), reason="not installed: savelog")
@pytest.mark.parametrize("options", [[], ["-t"]])
async def test_a_quiet_file_that_savelog_rotates_has_no_gap(switch: Switch, options: list[str]) -> None:
    switch.call()
    for _ in range(7):
        assert await switch.catch_up() == "current"
        switch.savelog(options)
    switch.call()
    assert await switch.catch_up() == "current"
    assert switch.kept == switch.written
