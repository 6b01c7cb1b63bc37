"""Reads a rate deck for a schedule in the limited worker."""

from functools import partial

from ledgerd.base.runtime.limited_worker import read_within_limits
from ledgerd.rating.schedule.staging import DeckJob, StagedDeck, stage_here


def stage_deck(job: DeckJob) -> StagedDeck:
    """Read a deck within the limits on memory and time. Raises LedgerError."""
    return read_within_limits(job.path, partial(stage_here, job))
