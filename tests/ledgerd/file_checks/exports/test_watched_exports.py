"""From ``connect`` to the calls that the agent's watches find in exports."""

import gzip
import itertools
import os
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest
from typer.testing import CliRunner

from ledger.errors import EncodingError, StoreError
from ledgerd.agent.sources.followed_export import ExportFollower
from ledgerd.agent.sources.followed_file import FileFollower
from ledgerd.agent.sources.source_states import read_state
from ledgerd.agent.sources.watched_files import WatchedFolder, parse_file_watch_settings
from ledgerd.agent.sources.watches import DocumentSample
from ledgerd.cdr.platforms.mapping.adapter import export_adapter, preset_adapter
from ledgerd.cli.ledgerctl import app
from ledgerd.file_checks.exports.worker import read_export
from ledgerd.setup.config.options import read_toml
from tests.ledgerd.file_checks.exports.switch_kit import model, sansay

pytestmark = pytest.mark.slow
NOW = datetime.now(UTC)
HEADER = "start,caller,called,duration,status\n"


def row(duration, *, ago=2, status="ANSWERED"):
    return f"{NOW - timedelta(ago):%F} 10:00:07,+442079460100,+33199001234,{duration},{status}\n"


ASTERISK_ROW = (
    '"","+33199001234","+442079460001","out","","PJSIP/office-00000001","PJSIP/beta-00000002","Dial","",'
    '"{day} 10:00:07","{day} 10:00:09","{day} 10:01:09",62,60,"ANSWERED","DOCUMENTATION"'
)


def connect(place, *options, zone=("--timezone", "UTC")):
    return CliRunner().invoke(
        app, ["connect", str(place), "--config", str(place.parent / "agent.toml"), "--yes", *zone, *options]
    )


class Watching:
    """The watch that ``connect`` has configured, on a clock that advances an hour whenever it is read."""

    def __init__(self, kind, folder, adapter=None):
        ((name, table),) = read_toml(folder / "agent.toml")["watch"].items()
        settings, self.sample = parse_file_watch_settings(name, table), DocumentSample()
        reader = {} if adapter else {"read_file": partial(read_export, settings.profile, name)}
        self.adapter, clock = adapter or export_adapter(), partial(next, itertools.count(0, 3_600_000))
        self.watch = kind(
            settings, self.adapter, self.sample.keep, steady_ms=clock, directory=folder / "watch", **reader
        )

    async def new_calls(self):
        self.sample.found.clear()
        for _ in range(20):
            await self.watch.poll()
        return [self.adapter.parse(found.document) for found in self.sample.found if not found.fault]


def seconds(calls):
    return [call.answer_ms and (call.end_ms - call.answer_ms) // 1000 for call in calls]


async def test_a_question_is_asked_once_and_its_answer_applies_to_later_files(tmp_path):
    (inbox := tmp_path / "inbox").mkdir()
    (inbox / "a.csv").write_text(HEADER + row(3) + row(5) + row(8))
    asked = connect(inbox)
    assert "--duration-unit minutes" in f"{asked.exception} {asked.output}"
    assert not (tmp_path / "agent.toml").exists()
    assert connect(inbox, "--duration-unit", "minutes").exit_code == connect(inbox).exit_code == 0

    (inbox / "b.csv").write_text(HEADER + row(1, status="BUSY"))
    (inbox / "c.csv").write_text(HEADER.replace("duration", "ringing") + row(9))
    (inbox / "d.csv").write_text(HEADER)
    assert seconds(await Watching(WatchedFolder, tmp_path).new_calls()) == [180, 300, 480, 0]
    assert sorted(path.name for path in (inbox / "failed").iterdir()) == ["c.csv", "c.csv.reason"]


@pytest.mark.parametrize("has_unanswered", [False, True])
def test_connect_says_if_durations_are_only_assumed_to_be_talk_time(tmp_path, has_unanswered):
    (file := tmp_path / "calls.csv").write_text(HEADER + row(70) + row(95) + row(0, status="BUSY") * has_unanswered)
    result = connect(file, "--duration-unit", "seconds")
    assert (result.exit_code, "taken for talk time" in result.output) == (0, not has_unanswered)


async def test_a_followed_export_yields_each_recent_call_once(tmp_path):
    file, text = tmp_path / "calls.csv", HEADER + row(90, ago=60) + row(100) + row(100)
    file.write_text(text)
    assert "too old to be recorded, and are skipped" in connect(file).output
    watching = Watching(ExportFollower, tmp_path)
    first = await watching.new_calls()
    assert (seconds(first), len({call.call_id for call in first})) == ([100, 100], 2)
    await watching.watch.close()

    file.write_text(text + row(110))
    restarted = Watching(ExportFollower, tmp_path)
    assert seconds(await restarted.new_calls()) == [110]

    file.write_text(text + row(110) + row(120))
    file.rename(tmp_path / "calls.csv.1")
    file.write_text(HEADER + row(130) + row(100))
    later = await restarted.new_calls()
    assert (seconds(later), later[-1].call_id) == ([120, 130, 100], first[0].call_id)

    file.write_text("%PDF-1.7\n")
    with pytest.raises(EncodingError, match="PDF"):
        await restarted.new_calls()
    await restarted.watch.close()


async def test_an_old_row_does_not_hide_the_other_calls_of_a_known_platform(tmp_path):
    rest = "10:00:00,00:00:55,3,201,O,+33199001234,+33199001234,,0,1000100,0,E201,Desk,T9001,Line 1.1,45,0\n"
    (tmp_path / "smdr.csv").write_text("".join(f"{NOW - timedelta(ago):%Y/%m/%d} {rest}" for ago in (3, 60, 2)))
    assert connect(tmp_path / "smdr.csv").exit_code == 0
    watching = Watching(FileFollower, tmp_path, preset_adapter("avaya-ip-office@UTC"))
    assert seconds(await watching.new_calls()) == [100, 100]
    await watching.watch.close()


def test_the_callers_country_is_not_assumed_for_numbers_dialled_with_011(tmp_path):
    numbers = [f"{start}{n}" for start in ("0113319900123", "212555012") for n in range(5)]
    (tmp_path / "calls.csv").write_text(HEADER + "".join(row(100).replace("+33199001234", n) for n in numbers))
    assert "--country 1" in str(connect(tmp_path / "calls.csv").exception)


def test_ringing_that_is_accepted_is_saved_in_the_profile(tmp_path):
    (file := tmp_path / "calls.csv").write_text(HEADER + row(100) + row(130) + row(20, status="NO ANSWER"))
    assert "--ringing billed" in str(connect(file, "--duration-unit", "seconds").exception)
    assert connect(file, "--duration-unit", "seconds", "--ringing", "billed").exit_code == 0
    assert read_toml(tmp_path / "calls.profile.toml")["ringing"] == "billed"


async def test_watch_reads_a_switchs_records_in_the_zone_that_they_state(tmp_path):
    rows = model(NOW.replace(microsecond=0) - timedelta(2))
    (place := tmp_path / "calls").mkdir()
    (place / "1.cdr").write_text(sansay(rows, lambda _: 300))
    assert connect(place, zone=()).exit_code == 0
    calls = await Watching(WatchedFolder, tmp_path).new_calls()
    assert [call.setup_ms for call in calls] == [1000 * int(row.setup.timestamp()) for row in rows]


@pytest.mark.parametrize(
    ("is_deleted", "calls", "state"), [(False, [120], "current"), (True, [120], "gap"), (True, [], "current")]
)
async def test_a_finished_export_has_a_gap_if_no_earlier_rotation_is_left(tmp_path, is_deleted, calls, state):
    """Nothing else shows how many rotations followed. That of a quiet night is no gap."""
    (file := tmp_path / "calls.csv").write_text(HEADER + row(100) + row(101))
    assert connect(file, "--duration-unit", "seconds").exit_code == 0
    watching = Watching(ExportFollower, tmp_path)
    await watching.new_calls()
    finished = file.rename(tmp_path / "calls.csv-20261101")
    await watching.new_calls()
    (later := tmp_path / "calls.csv-20261103.gz").write_bytes(
        gzip.compress("".join(HEADER + row(duration) for duration in calls).encode())
    )
    os.utime(later, (finished.stat().st_mtime + 1,) * 2)
    if is_deleted:
        finished.unlink()
    assert seconds(await watching.new_calls()) == calls
    assert read_state(watching.watch).state == state
    await watching.watch.close()


@pytest.mark.parametrize("deleted", [None, 110, 115])
async def test_a_followed_export_continues_in_its_rotations_after_an_outage(tmp_path, deleted):
    """It fails while it is gone, and has a gap if the rotation with its last rows, or the next one, was deleted."""
    (file := tmp_path / "calls.csv").write_text(HEADER + row(100) + row(101))
    assert connect(file, "--duration-unit", "seconds").exit_code == 0
    watching = Watching(ExportFollower, tmp_path)
    assert seconds(await watching.new_calls()) == [100, 101]
    await watching.watch.close()
    text, saved_s = file.read_text(), file.stat().st_mtime
    file.unlink()
    restarted = Watching(ExportFollower, tmp_path)
    with pytest.raises(StoreError, match="the file is gone"):
        await restarted.new_calls()
    files = {110: "calls.csv.3.gz", 115: "calls.csv.2.gz", 120: "calls.csv.1", 130: "calls.csv"}
    files.pop(deleted, None)
    for later_s, (duration, name) in enumerate(files.items(), 1):
        rows = (text if duration == 110 else HEADER) + row(duration)
        (tmp_path / name).write_bytes(gzip.compress(rows.encode()) if name.endswith(".gz") else rows.encode())
        os.utime(tmp_path / name, (saved_s + later_s,) * 2)
    assert seconds(await restarted.new_calls()) == list(files)
    assert read_state(restarted.watch).state == ("gap" if deleted else "current")
    await restarted.watch.close()


@pytest.mark.parametrize(
    ("text", "is_asked"),
    [
        ("Answer Time,Called,Billsec\n{day} 10:00:07,+442079460001,65\n", True),
        ("Answer Time,Called,Billsec\n{day} 10:00:07+09:00,+442079460001,65\n", False),
        ("Answer Time (UTC),Called,Billsec\n{day} 10:00:07,+442079460001,65\n", False),
        (ASTERISK_ROW + ',"pbx-call-one",""\n', True),
        (ASTERISK_ROW + ',"{start_s}.1",""\n', False),
    ],
)
def test_connect_asks_for_the_time_zone_unless_the_data_shows_it(tmp_path, monkeypatch, text, is_asked):
    monkeypatch.setenv("TZ", "UTC")
    start = (datetime.now(UTC) - timedelta(2)).replace(hour=10, minute=0, second=7)
    file = tmp_path / "calls.csv"
    file.write_text(text.format(day=start.date(), start_s=int(start.timestamp())))
    result = connect(file, zone=())
    assert (result.exit_code, "--timezone" in str(result.exception)) == (is_asked, is_asked)
    assert (tmp_path / "agent.toml").exists() != is_asked
