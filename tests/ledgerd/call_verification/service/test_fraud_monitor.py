"""The fraud monitor tracks calls and saves their baselines, and no call waits for the disk."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event
from types import SimpleNamespace

import pytest

from ledger.storage.durable_files import replacing_file
from ledgerd.call_verification.alarms import Alarm
from ledgerd.call_verification.service import fraud_monitor
from ledgerd.call_verification.service.fraud_monitor import FILE, FraudMonitor

CALL = bytes(16)
PATIENCE_S = 10


def desk_with_a_call(talk: Callable[[], object] = int) -> FraudMonitor:
    alarms: list[Alarm] = []
    desk = FraudMonitor(bytes(32), "GB", alarms.append)
    desk.on_call_started(CALL, "442071838750", "33142685300", "1@a")
    assert desk.on_call_answered(CALL)
    talk()
    assert desk.on_call_ended(CALL)
    return desk


async def stop(keeping: asyncio.Task[None]) -> None:
    keeping.cancel()
    with suppress(asyncio.CancelledError):
        await keeping


@pytest.mark.parametrize("is_watched_between", [False, True])
def test_call_is_tracked_from_its_start_until_it_ends(*, is_watched_between: bool) -> None:
    desk = FraudMonitor(bytes(32), "GB", lambda _alarm: None)

    def look() -> None:
        if is_watched_between:
            desk.process_events()

    assert not desk.on_call_answered(CALL)
    desk.on_call_started(CALL, "442071838750", "33142685300", "1@a")
    for _ in range(2):
        look()
        assert desk.on_call_answered(CALL)
    look()
    assert desk.on_call_ended(CALL)
    look()
    assert not desk.on_call_ended(CALL)
    assert not desk.on_call_answered(CALL)


def test_talk_time_uses_event_times_rather_than_processing_time(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = [0]
    monkeypatch.setattr(fraud_monitor, "steady_ms", lambda: clock[0])
    monkeypatch.setattr(fraud_monitor, "now_ms", lambda: clock[0] + 1_798_761_600_000)
    desk = desk_with_a_call(lambda: clock.append(clock.pop() + 60_000))
    clock[0] += 3_600_000
    desk.process_events()
    assert desk._detector._irsf.pairs["".join(desk._detector._irsf.pairs.entries())].talk.value == 60_000


async def test_baseline_survives_a_restart(tmp_path: Path) -> None:
    keeping = asyncio.create_task(desk_with_a_call().keep_saving(tmp_path))
    await asyncio.sleep(0)
    await stop(keeping)
    kept = (tmp_path / FILE).read_bytes()
    assert b"442071838750" not in kept
    after = FraudMonitor(bytes(32), "GB", lambda _alarm: None)
    after.load(tmp_path)
    assert len(after._detector._irsf.pairs) == 1


async def test_hung_disk_does_not_block_call_tracking(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    disk_hangs, disk_recovers, has_timed_out = Event(), Event(), Event()

    @contextmanager
    def hanging_file(path: Path) -> Iterator[SimpleNamespace]:
        def write(part: bytes) -> None:
            disk_hangs.set()
            if not disk_recovers.wait(PATIENCE_S):
                has_timed_out.set()
                disk_recovers.set()
            file.write(part)

        with replacing_file(path) as file:
            yield SimpleNamespace(write=write)

    monkeypatch.setattr(fraud_monitor, "SAVE_S", 0)
    monkeypatch.setattr(fraud_monitor, "replacing_file", hanging_file)
    desk = desk_with_a_call()
    keeping = asyncio.create_task(desk.keep_saving(tmp_path))
    assert await asyncio.to_thread(disk_hangs.wait, PATIENCE_S)
    desk.on_call_started(CALL, "442071838750", "33142685300", "2@a")
    assert desk.on_call_ended(CALL)
    desk.process_events()
    assert not has_timed_out.is_set(), "the call waited for the disk"
    disk_recovers.set()
    await stop(keeping)
    assert (tmp_path / FILE).is_file()


@pytest.mark.parametrize("wrong_ms", [0, 2_500_000_000_000])
async def test_a_clock_that_is_set_after_the_start_raises_no_alarm(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, wrong_ms: int
) -> None:
    """A machine without a battery begins in 1970, another one years ahead."""
    day_ms, right_ms, clock = 86_400_000, 1_798_761_600_000, {"wall": wrong_ms, "steady": 5}
    monkeypatch.setattr(fraud_monitor, "now_ms", lambda: clock["wall"] + clock["steady"])
    monkeypatch.setattr(fraud_monitor, "steady_ms", lambda: clock["steady"])
    alarms: list[Alarm] = []
    desk = FraudMonitor(bytes(32), "GB", alarms.append)

    def steal(country: str) -> None:
        """Call expensive numbers abroad, on many lines at once."""
        for number in range(20):
            desk.on_call_started(number.to_bytes(16), "442079460000", f"{country}61001{number:02}", f"{number}@a")
            desk.on_call_answered(number.to_bytes(16))
        desk.process_events()

    def hang_up() -> None:
        clock["steady"] += 60_000
        for number in range(20):
            desk.on_call_ended(number.to_bytes(16))
        desk.process_events()

    steal("252")
    clock["wall"] = right_ms
    hang_up()
    steal("252")
    hang_up()
    for hour in range(5 * 24):
        if hour == 4 * 24:
            steal("253")
            hang_up()
            assert alarms == []
        for number in range(10):
            desk.on_call_started(number.to_bytes(16), "442079460001", f"4416149600{number:02}", "baseline")
        hang_up()
        clock["steady"] += day_ms // 24
    steal("257")
    assert [alarm.kind for alarm in alarms] == ["dear-numbers"]


def test_baseline_learned_with_an_unset_clock_is_learned_again(tmp_path: Path) -> None:
    desk = desk_with_a_call()
    desk._detector._week.began_ms = 60_000
    desk._save(tmp_path / FILE, 0)
    after = FraudMonitor(bytes(32), "GB", lambda _alarm: None)
    after.load(tmp_path)
    assert len(after._detector._irsf.pairs) == 0
