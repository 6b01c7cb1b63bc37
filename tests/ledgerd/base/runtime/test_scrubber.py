"""Everything on the disk is read again and again; what is found is told once, and remembered across restarts."""

import asyncio
from collections.abc import Iterator

import pytest

from ledger.errors import StoreDamaged, StoreError
from ledger.storage.store import VerifiedPortion
from ledgerd.base.runtime import scrubber as scrubber_module
from ledgerd.base.runtime.scrubber import PAUSE_RATIO_MAX, PAUSE_RATIO_MIN, Scrubber, pause_after
from tests.kits.waiting import until

DAY_S = 86_400.0


class Disk:
    """Parts of ten portions each; ``faults``: what is met where one begins."""

    def __init__(self, faults: dict[tuple[str, int], StoreError]) -> None:
        self.faults = faults
        self.read: list[tuple[str, int]] = []
        self.row = b""
        self.damage: StoreDamaged | None = None
        self.damaged_files: dict[int, StoreDamaged] = {}

    def check(self, part: str, place: bytes) -> Iterator[VerifiedPortion]:
        for number in range(int.from_bytes(place), 10):
            self.read.append((part, number))
            fault = self.faults.get((part, number))
            if isinstance(fault, StoreDamaged):
                self.damage = self.damage or (fault if part == "store" else None)
                yield VerifiedPortion(0, bytes([number + 1]), fault)
            elif fault is not None:
                raise fault
            else:
                yield VerifiedPortion(1, bytes([number + 1]))

    def verify_checksums(self, place: bytes = b"") -> Iterator[VerifiedPortion]:
        return self.check("store", place)

    async def keep(self, row: bytes) -> None:
        self.row = row

    def scrubber(self) -> Scrubber:
        vault = {"vault": lambda place: self.check("vault", place)}
        return Scrubber(self, vault, progress=self.row, save_progress=self.keep, size=lambda: 20, clock=lambda: 1_000)  # type: ignore[arg-type]


@pytest.fixture(autouse=True)
def told(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, str]]:
    """What was logged, with no time between the portions."""
    told: list[tuple[str, str]] = []

    class Log:
        def error(self, event: str, *, error: str, of: str = "") -> None:
            told.append((event, error))

        warning = error

    monkeypatch.setattr(scrubber_module, "get_log", lambda _part: Log())
    monkeypatch.setattr(scrubber_module, "pause_after", lambda *_, **__: 0)
    monkeypatch.setattr(scrubber_module, "STEP_S", 0)
    monkeypatch.setattr(scrubber_module, "BUSY_CPU_SHARE", 1_000)
    return told


async def test_everything_is_read_and_damage_is_reported_once(told: list[tuple[str, str]]) -> None:
    disk = Disk({("store", 3): StoreDamaged("a row is damaged"), ("vault", 2): StoreDamaged("a call is damaged")})
    scrubber = disk.scrubber()
    for _ in range(2):
        await scrubber.run_round()
    assert disk.read == 2 * [(part, number) for part in ("store", "vault") for number in range(10)]
    from_peers = (
        "a row is damaged. A running node fetches the damaged data from its peers. If no peer has it, restore a backup"
    )
    assert told == [("store damaged", from_peers), ("scrub found damage", "a call is damaged")]
    assert scrubber.status().found == [from_peers, "a call is damaged"]
    assert scrubber.status().finished_ms == 1_000


async def test_damage_that_peers_can_repair_is_reported_by_the_repairer(told: list[tuple[str, str]]) -> None:
    damage = StoreDamaged("a stored transaction is damaged")
    disk = Disk({("store", 3): damage})
    disk.damaged_files[0] = damage
    await disk.scrubber().run_round()
    assert told == []


async def test_scrubbing_resumes_after_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scrubber_module, "SAVE_S", 0)
    disk = Disk({})

    async def keep_and_stop(row):
        disk.row = row
        if len(disk.read) == 14:
            raise asyncio.CancelledError

    monkeypatch.setattr(disk, "keep", keep_and_stop)
    with pytest.raises(asyncio.CancelledError):
        await disk.scrubber().run_round()
    last, disk.read = disk.read[-1], []
    again = disk.scrubber()
    assert again.status().finished_ms is None
    await again.run_round()
    assert last == ("vault", 3)
    assert disk.read == [("vault", number) for number in range(4, 10)]
    assert again.status().finished_ms == 1_000


async def test_damage_found_before_a_restart_is_checked_first() -> None:
    """Until the round comes by again, nobody else may meet it."""
    damage = StoreDamaged("a call is damaged")
    disk = Disk({("vault", 2): damage, ("vault", 5): damage})
    await disk.scrubber().run_round()
    del disk.faults["vault", 5]
    disk.read = []
    again = disk.scrubber()
    await again.check_damaged_places()
    assert disk.read == [("vault", 2), ("vault", 5)]
    assert again.status().found == ["a call is damaged"]


async def test_unreadable_part_does_not_block_the_next(told: list[tuple[str, str]]) -> None:
    disk = Disk({("store", 3): StoreError("too many files are open")})
    scrubber = disk.scrubber()
    await scrubber.run_round()
    assert disk.read[-1] == ("vault", 9)
    assert told == [("scrub failed", "too many files are open")]
    assert scrubber.status().finished_ms is None


def test_pause_depends_on_the_remaining_bytes_and_time() -> None:
    """A small store is read at once; a large one evenly, and never so that anybody notices."""
    megabyte = 1 << 20
    small = pause_after(0.005, megabyte, left_bytes=10 * megabyte, left_s=30 * DAY_S)
    assert small == PAUSE_RATIO_MAX * 0.005
    # Ten terabytes in thirty days are four megabytes a second.
    large = pause_after(0.005, megabyte, left_bytes=10_000_000 * megabyte, left_s=30 * DAY_S)
    assert large == pytest.approx(0.2542)
    late = pause_after(0.005, megabyte, left_bytes=megabyte, left_s=-DAY_S)
    assert late == PAUSE_RATIO_MIN * 0.005


async def test_the_scrubbers_of_a_process_share_one_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    shares = []

    def note_share(_took_s, size, **options):
        shares.append(1 / pause_after(1.0, size, **options))
        return 0

    monkeypatch.setattr(scrubber_module, "pause_after", note_share)
    monkeypatch.setattr(scrubber_module, "BUSY_CPU_SHARE", 1_000)
    running = [asyncio.create_task(Disk({}).scrubber().run()) for _ in range(20)]
    await until(lambda: len(shares) >= 20)
    for task in running:
        task.cancel()
    await asyncio.wait(running)
    assert sum(shares[:20]) == pytest.approx(0.005)
    await Disk({}).scrubber().run_round()
    assert shares[-1] == pytest.approx(0.005)


async def test_scrubbing_pauses_on_a_busy_node_while_the_round_is_on_schedule(monkeypatch: pytest.MonkeyPatch) -> None:
    """Half of the time is over: half of the bytes are read, busy or not."""
    monkeypatch.setattr(scrubber_module, "BUSY_CPU_SHARE", -1)
    monkeypatch.setattr(scrubber_module, "BUSY_S", 1_000)
    disk = Disk({})
    scrubber = Scrubber(
        disk,  # type: ignore[arg-type]
        {},
        progress=None,
        save_progress=disk.keep,
        size=lambda: 10,
        period_ms=1_000,
        clock=lambda: 500 if disk.read else 0,
    )
    task = asyncio.create_task(scrubber.run_round())
    await until(lambda: len(disk.read) >= 5)
    await asyncio.sleep(0.02)
    task.cancel()
    assert len(disk.read) == 5
