"""The part of the review that judges sources as a whole, where no single call can be shown to be a copy.

Source: docs/operate/duplicates.md, "Sources that run in parallel".
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from ledger.cdr import Leg
from ledgerd.agent.routing.delivered_calls import DeliveredCalls
from ledgerd.agent.routing.doubts.review_state import SPAN_BITS, keys_of_span
from ledgerd.cdr.identity.clock_shifts import SHIFT_MS_MAX
from ledgerd.cdr.identity.look_alikes import RecordedCall
from ledgerd.cdr.identity.parallel_calls import ParallelCalls, find_parallel_calls
from ledgerd.cdr.identity.rhythm import find_echoes, select_long_calls
from ledgerd.vault.vault import Vault

_REACH_SPANS: Final = (SHIFT_MS_MAX >> SPAN_BITS) + 2


def review_parallel_sources(
    vault: Vault, delivered: DeliveredCalls, by_span: Mapping[int, Sequence[RecordedCall]], leg: Leg
) -> None:
    """Note what the calls of some spans show of their sources. Blocks; raises StoreError."""
    state = delivered.parallel
    found = [(span, each) for span, calls in by_span.items() for each in find_parallel_calls(calls)]
    long_calls = {span: select_long_calls(calls) for span, calls in by_span.items()}
    with vault.transaction() as db:
        for span, own in long_calls.items():
            state.save_long_calls(db, span, own)
        state.save(db, found)
    near = state.read_long_calls({span + step for span in by_span for step in range(-_REACH_SPANS, _REACH_SPANS + 1)})
    if len({call.writer for call in near}) < 2:
        return
    shifts_ms = {
        (echo.copy.setup_ms >> SPAN_BITS, echo.copy.writer, echo.original.writer): echo.shift_ms
        for echo in find_echoes(near, {call for own in long_calls.values() for call in own})
    }
    mirrored = [
        (span, ParallelCalls.of(copies, other, is_mirrored=True)._replace(shift_ms=shift_ms))
        for (span, writer, other), shift_ms in shifts_ms.items()
        if (copies := delivered.recorded.read(keys_of_span(span), leg, writer=writer))
    ]
    if mirrored:
        with vault.transaction() as db:
            state.save(db, mirrored)
