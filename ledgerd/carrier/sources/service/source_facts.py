"""Reads what all questions about sources need, once and only on demand."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import cached_property

from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.router.router import Router
from ledgerd.carrier.sources.gaps.empty_hours import Hours
from ledgerd.carrier.sources.service.import_progress import format_file_id
from ledgerd.carrier.sources.source_counts import HourCount


class SourceFacts:
    """The sources at one moment. Methods and properties block, and raise StoreError.

    Attributes:
        files: the imported and the undone ones, by number.
    """

    def __init__(self, router: Router) -> None:
        self.router, self.now_ms, self.files = router, now_ms(), router.sources.files.files()

    @cached_property
    def hours(self) -> Mapping[str, Hours]:
        """The hours of each source."""
        return self.router.sources.counts.read_hours(self.now_ms)

    @cached_property
    def totals(self) -> HourCount:
        """The sum of all hours of all sources."""
        return sum_counts(count for hours in self.hours.values() for count in hours.values())

    @cached_property
    def title_of(self) -> Callable[[str], str]:
        """Names a source for a person."""
        return self.router.sources.read_titles()

    def name_of(self, file: int) -> str:
        """Return a file's name for a person."""
        known = self.files.get(file)
        name = (known and known.name) or "".join(each.name for each in self.router.sources.files.watched(file))
        return name or f"the file {format_file_id(file)}"


def sum_counts(counts: Iterable[HourCount]) -> HourCount:
    """Return the sum of some hours."""
    return HourCount(*map(sum, zip(HourCount(0, 0, 0), *counts, strict=True)))
