"""Lets the services in a test's process read each small rate deck once: most tests give their partners the same few.

Reading is a pure function of the file, its name, the job and the present year. Refusals are not remembered.
"""

import os
import pickle
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from ledgerd.rating.schedule.staging import DeckJob, StagedDeck

DECK_BYTES_MAX = 100_000


class _Result(NamedTuple):
    pickled: bytes
    content: bytes
    mode: int


_results: dict[tuple[bytes, bytes, int], _Result] = {}


def stage_once(job: DeckJob) -> StagedDeck:
    """Return what ``stage_deck`` would, with a file of its own in the job's directory."""
    from ledgerd.rating.schedule.deck_worker import stage_deck

    if not os.access(job.path, os.R_OK) or not job.path.is_file() or job.path.stat().st_size > DECK_BYTES_MAX:
        return stage_deck(job)
    key = job.path.read_bytes(), pickle.dumps(job._replace(path=job.path.name, folder=None)), datetime.now(UTC).year
    if (result := _results.get(key)) is None:
        deck = stage_deck(job)
        file = deck.file.path
        pickled = pickle.dumps(_moved(deck, file.relative_to(job.folder)))
        # A result that names one of these directories is of no use to another job.
        if not any(os.fsencode(folder.name) in pickled for folder in (job.path.parent, job.folder)):
            _results[key] = _Result(pickled, file.read_bytes(), file.stat().st_mode)
        return deck
    deck = pickle.loads(result.pickled)
    file = job.folder / deck.file.path
    file.write_bytes(result.content)
    file.chmod(result.mode)
    return _moved(deck, file)


def _moved(deck: StagedDeck, path: Path) -> StagedDeck:
    return deck._replace(file=deck.file._replace(path=path))


def pytest_collection_finish() -> None:
    if drafts := sys.modules.get("ledgerd.carrier.backoffice.partners.rate_drafts"):
        drafts.stage_deck = stage_once
