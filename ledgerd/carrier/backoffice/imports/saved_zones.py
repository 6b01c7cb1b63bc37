"""Decides whether a saved time zone applies to a file, because two switches may write the same columns.

Source: docs/connect/import.md, "Columns and profiles".
"""

import re
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from ledger.util.time_units import HOUR_MS
from ledgerd.carrier.backoffice.imports.import_messages import ZONE_QUESTION, Batch, ImportJob, ImportReport
from ledgerd.carrier.backoffice.imports.rereading.imported_rows import ImportedRows
from ledgerd.carrier.mediation.duplicates.same_call import ZONE_SHIFTS_MS
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.sources.file_log import ZoneUse, without_numbers
from ledgerd.file_checks.web.messages import Question

RECENT_IMPORTS: Final = 20
"""Once so many have had one zone, an earlier one is no longer a reason to ask."""
LATE_CALLS_RATIO: Final = 10
"""A file of late calls has at most one for this many in the file that it completes."""
TRUNKS_MAX: Final = 1_000
_VARYING: Final = re.compile(
    r"[\d*]{4,}(?:[-_.:t ]?[\d*]{2,})*|\(\d+\)|(?<![a-z])(?:jan(?:uary)?|feb(?:ruary)?|mar(?:ch)?|apr(?:il)?|may|june?"
    r"|july?|aug(?:ust)?|sep(?:tember)?|oct(?:ober)?|nov(?:ember)?|dec(?:ember)?)(?![a-z])|[\W_]"
)
_SWITCH_IN_NAME: Final = re.compile(r"(?:sbc|switch|node|gateway|gw|pbx|proxy|server)\d{1,3}")
_REASON: Final = (
    "The saved time zone was not used, because files with these columns seem to come from several switches. "
    "Check that the earlier ones were read in the right zone too."
)


def series_of(name: str) -> str:
    """Return a file's name without what changes from one export of a switch to the next."""
    return _VARYING.sub("", without_numbers(name).lower())


class SavedZones:
    """The zones of earlier imports, as they concern one file. Methods block, and raise StoreError.

    Attributes:
        job: the file's, in which each saved profile has the zone for this file, or none if that is in doubt.
        trunks: those of the batches that have been read.
    """

    def __init__(self, job: ImportJob, is_doubted: bool, router: Router) -> None:
        """is_doubted: no saved zone is to be used."""
        files = sorted(router.store.sources.files.files().values(), key=lambda file: file.changed_ms)
        self._series = series_of(job.file)
        self._saved = job.saved_profiles
        self.trunks = set[str]()
        self._uses = [file.zone for file in files if file.zone and not file.undo]
        profiles = {
            layout: replace(saved, timezone="" if is_doubted else self._zone_for(layout, saved.timezone))
            for layout, saved in job.saved_profiles.items()
        }
        self.job = replace(job, saved_profiles=profiles)

    def _uses_of(self, layout: str) -> Sequence[ZoneUse]:
        """Return the imports that may be from this file's switch. A series whose zone was chosen is one switch's."""
        uses = [use for use in self._uses if use.layout == layout]
        chosen = {use.series for use in uses if use.is_chosen}
        others = chosen - {self._series} if self._series in chosen else ()
        return [use for use in uses if use.series not in others]

    def _zone_for(self, layout: str, saved: str) -> str:
        uses = self._uses_of(layout)
        own = [use for use in uses if use.series == self._series]
        zones = {use.zone for use in (own or uses)[-RECENT_IMPORTS:]} or {saved}
        return zones.pop() if len(zones) == 1 else ""

    def shows_other_switch(self, first: Batch, router: Router) -> bool:
        """Return whether a file's first batch was read in a saved zone, although it seems to be another switch's."""
        saved = self.job.saved_profiles.get(first.layout)
        if saved is None or not saved.timezone or self.job.choices.timezone:
            return False
        uses = self._uses_of(first.layout)
        if not (_has_other_calls(first, uses, router) or self._names_other_switch(first, uses, router)):
            return False
        return not ImportedRows(router.vault).count_repeated(list(filter(None, first.rows)))

    def _names_other_switch(self, first: Batch, uses: Sequence[ZoneUse], router: Router) -> bool:
        """Return whether a file has only new switches, or a new name with a switch's number or only new trunks."""
        known = {trunk for use in uses for trunk in use.trunks}

        def are_new(names: Collection[str]) -> bool:
            return bool(known and names) and known.isdisjoint(_hash_trunks(names, router))

        if are_new(first.switches):
            return True
        if not uses or any(use.series == self._series for use in uses):
            return False
        numbered = {switch for use in uses for switch in _SWITCH_IN_NAME.findall(use.series)}
        return not numbered.issuperset(_SWITCH_IN_NAME.findall(self._series)) or are_new(first.trunks)

    def finish(self, report: ImportReport, number: int, router: Router) -> None:
        """Remember the zone of a file that was imported, or explain why it is asked for again."""
        layout = report.source.layout
        log = router.store.sources.files
        if report.is_imported and report.choices.timezone and (file := log.files().get(number)):
            use = ZoneUse(
                layout=layout,
                series=self._series,
                zone=report.choices.timezone,
                is_chosen=bool(self.job.choices.timezone or (file.zone and file.zone.is_chosen)),
                first_ms=report.first_ms,
                last_ms=report.last_ms,
                begin_ms=report.begin_ms,
                calls=report.calls,
                trunks=_hash_trunks(sorted(self.trunks)[:TRUNKS_MAX], router),
            )
            log.save(replace(file, zone=use))
        elif layout in self._saved and self._saved[layout].timezone and not self.job.saved_profiles[layout].timezone:
            report.questions = [
                Question(f"{each.text} {_REASON}", []) if each.text == ZONE_QUESTION else each
                for each in report.questions
            ]


def _has_other_calls(first: Batch, uses: Sequence[ZoneUse], router: Router) -> bool:
    """Return whether a file begins at a time for which an earlier one has calls, and does not only add late ones."""
    covering = [use for use in uses if _covers(use, first.begin_ms)]
    if not covering:
        return False
    # A few late calls also lie within an earlier file, but they are on its switch's trunks.
    is_small = 100 * LATE_CALLS_RATIO * len(first.rows) <= first.percent * max(use.calls for use in covering)
    return not (is_small and _hash_trunks(first.trunks, router) <= {trunk for use in uses for trunk in use.trunks})


def _hash_trunks(trunks: Iterable[str], router: Router) -> frozenset[bytes]:
    return frozenset(router.store.sources.files.short_hash(trunk.encode(errors="replace")) for trunk in trunks)


def _covers(use: ZoneUse, begin_ms: int) -> bool:
    """Return whether a file begins during an earlier one, or with it in another zone. Their edges may overlap."""
    half_ms = (use.last_ms - use.first_ms) // 2
    if half_ms < HOUR_MS:
        return use.begin_ms <= begin_ms < (use.begin_ms + use.last_ms) // 2
    is_within = use.first_ms + HOUR_MS < begin_ms < use.last_ms - HOUR_MS
    return is_within or abs(begin_ms - use.begin_ms) < min(half_ms, max(ZONE_SHIFTS_MS))
