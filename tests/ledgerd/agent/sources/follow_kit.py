"""An agent of which only the following of one file is there, on a clock of its own."""

from collections.abc import Sequence
from pathlib import Path

from ledger.errors import LedgerError
from ledgerd.agent.sources.followed_file import FileFollower
from ledgerd.agent.sources.watched_files import FollowedFileSettings
from ledgerd.cdr.files.document_reader import FoundDocument
from ledgerd.cdr.platforms.base import Adapter
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.registry import Adapters

HOUR_MS = 3_600_000


class FollowingAgent:
    """What an agent takes from a file that it follows.

    source: whose records are in ``file``. How far it was read is kept in ``directory``.
    """

    def __init__(self, source: str, directory: Path, file: Path) -> None:
        self._adapter = Adapters().by_name[source]
        self._settings = FollowedFileSettings(source, source, file, 5, is_from_end=False)
        self._directory = directory
        self._now_ms = 0
        self.call_ids: list[str] = []

    async def _keep(self, _adapter: Adapter, found: Sequence[FoundDocument]) -> list[LedgerError | None]:
        self.call_ids += [self._parsed(one).call_id for one in found]
        return [one.fault for one in found]

    def _parsed(self, found: FoundDocument) -> SourceCall:
        assert found.fault is None
        call = self._adapter.parse(found.document)
        assert isinstance(call, SourceCall)
        return call

    async def run(self) -> None:
        """Run until there is nothing more to read, and stop."""
        follower = FileFollower(
            self._settings,
            self._adapter,
            self._keep,
            steady_ms=lambda: self._now_ms,
            directory=self._directory / "state",
        )
        rests = 0
        while rests < 3:
            rests = 0 if await follower.poll() else rests + 1
            self._now_ms += 6_000
        await follower.close()

    def wait(self) -> None:
        """Be away for an hour."""
        self._now_ms += HOUR_MS
