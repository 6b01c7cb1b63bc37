"""A node with what it stands on: a clock that can be wrong, a disk that can be full or torn, a process to be killed."""

import contextlib
import os
import shutil
import signal
import struct
import subprocess
from collections import Counter
from pathlib import Path
from random import Random
from typing import Final

from harness.local_processes import LocalNode
from harness.warm_start import start_program

from chaoslab.releases import Release
from ledgerd.setup.cluster import ClusterNode
from ledgerd.setup.data_directory import VAULT, permit_creation

DISK_MIB: Final = 512
"""Takes a chain of some hours. It is memory that is used only as far as files are there."""
PAGE_BYTES: Final = 4096
TORN_BYTES_MAX: Final = 3 * PAGE_BYTES
BLOCK_BYTES: Final = 32 * 1024
RECORD: Final = struct.Struct("<IHB")


def has_disks() -> bool:
    """Tell whether nodes can have file systems of their own: for root, in a mount namespace that ends with this."""
    return os.geteuid() == 0 and os.environ.get("CHAOS_OWN_MOUNTS") == "1"


class Machine(LocalNode):
    """One node.

    Attributes:
        down: how many faults keep its process from running at the moment.
        release: what it runs; None: the release of today.
    """

    def __init__(self, place: ClusterNode, arguments: tuple[str, ...] = (), release: Release | None = None) -> None:
        """Prepare; nothing runs yet. Raises OSError where the disk cannot be mounted."""
        super().__init__(place, arguments)
        self.down = 0
        self.release = release
        self._stopped = 0
        self._clocks: Counter[int] = Counter()
        self._clock = place.home / "clock"
        self._clock.write_bytes(bytes(8))
        self._is_mounted = has_disks()
        self._full = 0
        self._torn: dict[str, int] = {}
        """Length of the file that was torn last, by folder."""
        if self._is_mounted:
            place.data.mkdir()
            self._mount("-t", "tmpfs", "-o", f"size={DISK_MIB}m,mode=700", "ledgerd-chaos")

    def start(self) -> None:
        """See ``LocalProcess.start``."""
        _, module, *arguments = self._arguments
        with self.log.open("ab") as log:
            if self.release is None:
                self.process = start_program([module, *arguments], log, clock=self._clock)
            else:
                self.process = self.release.start(arguments, log, clock=self._clock)

    def change_release(self, earlier: Release) -> str:
        """Upgrade a stopped node, or set it back to the earlier release; return what was done.

        It is set back only as an operator would do it: the earlier release can read the disk, and the node stopped in
        good order, so that nothing is left to mend by a release that may not be able to.
        """
        if self.release is not None:
            earlier.note_format(self.place.data)
            self.release = None
            return "upgraded"
        if self.process is not None and self.process.poll() == 0 and earlier.can_read(self.place.data):
            # It does not read the vault of today, which has nothing in it here.
            shutil.rmtree(self.place.data / "vault", ignore_errors=True)
            permit_creation(self.place.data, [VAULT], owner_from=self.place.home)
            self.release = earlier
            return "set back to the earlier release"
        return "restarted"

    def terminate(self) -> None:
        """Ask the process to stop, as systemd does: one that stands still goes on, and hears it."""
        super().terminate()
        self._signal(signal.SIGCONT)

    # -- faults -------------------------------------------------------------------------------------------------------

    def set_clock(self, off_ms: int, by: int) -> None:
        """Put the clock off by so much more (``by`` = 1), or no more (-1)."""
        self._clocks[off_ms] += by
        total_ns = sum(ms * count for ms, count in self._clocks.items()) * 1_000_000
        with self._clock.open("r+b", buffering=0) as file:
            file.write(struct.pack("q", total_ns))

    def stand(self, by: int) -> None:
        """Let the process stand still for one fault more, or less."""
        self._stopped += by
        self._signal(signal.SIGSTOP if self._stopped else signal.SIGCONT)

    def fill_disk(self, by: int, room_bytes: int = 0) -> None:
        """Leave next to no room on the disk for one fault more; with one less than one, make room again."""
        self._full += by
        if self._full > 1 or (self._full and by < 0):
            return
        if not self._full:
            self._mount("-o", f"remount,size={DISK_MIB}m")
            return
        while True:
            usage = os.statvfs(self.place.data)
            used = (usage.f_blocks - usage.f_bfree) * usage.f_frsize
            # The node may write while this is done: then it does not fit.
            with contextlib.suppress(subprocess.CalledProcessError):
                self._mount("-o", f"remount,size={used + room_bytes + PAGE_BYTES}")
                return

    def tear(self, seed: int) -> None:
        """Leave the files of a node that was killed as a power cut may: with the beginning of a write that never ended.

        What was synced stays. Behind it may be anything of what was being written, and zeros in its place.
        """
        chance = Random(seed)  # noqa: S311 - damage, no secret
        for folder, ending in (("db", ".log"), ("segments", ".seg")):
            files = sorted((self.place.data / folder).glob(f"*{ending}"))
            # Where a node was killed before it had mended the last damage, nothing was written behind that.
            if files and self._torn.get(folder) != files[-1].stat().st_size and chance.random() < 0.8:
                torn = _torn(chance, files[-1])
                # Closed in vain as well, where the disk is full.
                with contextlib.suppress(OSError), files[-1].open("ab") as file:
                    file.write(torn)
                self._torn[folder] = files[-1].stat().st_size

    def _signal(self, number: int) -> None:
        if self.process is not None and self.is_running:
            os.kill(self.process.pid, number)

    def _mount(self, *options: str) -> None:
        subprocess.run(["mount", *options, str(self.place.data)], check=True, capture_output=True)

    # -- the end ------------------------------------------------------------------------------------------------------

    def keep_data(self) -> None:
        """Copy the data directory to where it outlasts this run."""
        if self._is_mounted:
            kept = self.place.home / "data-kept"
            shutil.copytree(self.place.data, kept, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.sock"))


def _torn(chance: Random, path: Path) -> bytes:
    """Return what an unfinished write may have left at the end of a file: its beginning, with zeros for some pages."""
    size = chance.randint(1, TORN_BYTES_MAX)
    written = chance.randbytes(size)
    end = path.stat().st_size
    if path.suffix == ".log":
        # LevelDB's form: checksum, length, and that it is all of a record; a record ends with its block of 32 KiB.
        room = BLOCK_BYTES - end % BLOCK_BYTES - RECORD.size
        if room <= 0:
            return b""
        written = RECORD.pack(chance.randrange(1 << 32), min(size, room), 1) + written[:room]
    if chance.random() < 0.5:
        return written[: chance.randrange(len(written))]
    # Pages are written in any order, and the length of a file may be there before them: zeros for what is missing.
    left, pages = bytearray(written), range(end - end % PAGE_BYTES, end + len(written), PAGE_BYTES)
    for page in chance.sample(pages, chance.randint(1, len(pages))):
        first, last = max(page - end, 0), min(page - end + PAGE_BYTES, len(left))
        left[first:last] = bytes(last - first)
    return bytes(left)
