"""Finds the answered calls of a period whose documents the router has not joined yet.

Source: docs/operate/service.md, "Reconciliation".
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence

from ledgerd.agent.building.call_assembly import JoinTimeouts, assemble_calls
from ledgerd.agent.building.pending_documents import PendingDocument, PendingDocuments
from ledgerd.carrier.mediation.router.sorter import CallSorter
from ledgerd.cdr.platforms.base import TIME_MS_MAX
from ledgerd.cdr.platforms.parsed_calls import PARTIAL, Source, SourceCall


class UnjoinedCalls:
    """Keeps the time of each waiting document, because a closing asks once for each partner."""

    def __init__(self, parts: PendingDocuments, sorter: CallSorter) -> None:
        self._parts = parts
        self._sorter = sorter
        self._times_ms: dict[int, int] = {}
        """The result of ``earliest_ms`` for each waiting document, by its number."""

    def find(self, from_ms: int, until_ms: int) -> Iterator[Source]:
        """Yield the complete calls, and the lone starts and ends, of the calls with a document in a span of time.

        Blocks; raises StoreError.
        """
        # 1. Update the times: forget the documents that no longer wait, and parse only the new ones.
        call_of = self._parts.calls_by_number()
        known = self._times_ms
        times_ms = {number: known[number] for number in call_of if number in known}
        new = self._read([number for number in call_of if number not in known])
        self._times_ms = times_ms | {part.number: earliest_ms(source) for part, source in new}

        # 2. Read all documents of each call that has one in the span.
        wanted = {call_of[number] for number, time_ms in self._times_ms.items() if from_ms <= time_ms < until_ms}
        by_call = defaultdict[bytes, dict[PendingDocument, Source]](dict)
        for part, source in self._read([number for number, call in call_of.items() if call in wanted]):
            by_call[part.call][part] = source

        # 3. Join them as if every wait had ended. What cannot be joined is *lone*. Nothing is stored.
        for sources in by_call.values():
            assembled = assemble_calls(list(sources.items()), times=JoinTimeouts(), now_ms=TIME_MS_MAX)
            yield from (joined.call for joined in assembled.calls)
            lone = [sources[part] for part, _ in assembled.dead]
            partial = [source for source in lone if isinstance(source, SourceCall) and source.group == PARTIAL]
            # The partial records that have arrived are of one call, so only the first is yielded.
            yield from (source for source in lone if not any(source is other for other in partial[1:]))

    def _read(self, numbers: Sequence[int]) -> Iterator[tuple[PendingDocument, Source]]:
        for part in self._parts.read(numbers):
            if not isinstance(source := self._sorter.parse(part.kind, part.document), str):
                yield part, source


def earliest_ms(source: Source) -> int:
    """Return when a call was set up or, if a document has only its end, when it ended; 0 if it has neither."""
    call = source if isinstance(source, SourceCall) else source.call
    return 0 if call is None else call.setup_ms or call.end_ms
