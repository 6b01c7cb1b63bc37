"""Finds the sides of a file's calls for which the switch states a charge or a billed duration.

Source: docs/connect/import.md, "The switch's own charges".
"""

from collections.abc import Iterator
from typing import Final

from ledgerd.carrier.backoffice.imports.checks.source_messages import StatedCharge, StatedCharges, UnpricedCharge
from ledgerd.carrier.mediation.routed_calls.examination import ReadCall
from ledgerd.carrier.mediation.routed_calls.table import Route, RoutingTable
from ledgerd.carrier.mediation.sources.waiting_charges import WaitingCharge
from ledgerd.cdr.files.file_summary import StatedRow, StatedSample
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.cdr.trunks.assigned import trunks_of_call
from ledgerd.cdr.trunks.call_numbers import NumberReader
from ledgerd.records.partners.call_routes import talk_seconds

_FIELD_PREFIX: Final = {INCOMING: "", OUTGOING: "supplier_"}
"""What precedes ``charge`` and ``billed`` in the names of each side's fields."""


def route_charges(sample: StatedSample, table: RoutingTable, region: str) -> StatedCharges:
    """Return each side of the calls with its partner, and with what the switch states for it."""
    numbers = NumberReader(region)
    charges = list[StatedCharge]()
    waiting = list[UnpricedCharge]()
    unrouted = 0
    for row in sample.rows:
        route = table.route(row.call, trunks_of_call(row.call), row.call.end_ms, (), ())
        call = _RoutedRow(sample, row, route, ReadCall.of(row.call, route, numbers))
        charges += call.list_routed_charges()
        waiting += call.list_waiting_charges()
        if call.lacks_stated_side():
            unrouted += 1
    return StatedCharges(charges, unrouted, sample.step, waiting)


class _RoutedRow:
    """A row of the sample, with the sides of its call that have a partner and a readable number."""

    def __init__(self, sample: StatedSample, row: StatedRow, route: Route, read: ReadCall) -> None:
        self._sample = sample
        self._row = row
        self._route = route
        self._read = read
        self._sides = [(side, direction) for side, direction, called in read.sides() if called.number]
        supplier = _FIELD_PREFIX[OUTGOING]
        self._file_prefixes = {supplier if field.startswith(supplier) else "" for field in sample.columns}
        # Such columns do not say whose they are: they may be called "Cost" for a customer too.
        self._are_columns_for_any_side = len(self._file_prefixes) == 1 and not route.unknown_side

    def lacks_stated_side(self) -> bool:
        """Return whether the call has no side at all, or lacks one for which the file has columns."""
        unknown_side = self._route.unknown_side
        return not self._sides or (bool(unknown_side) and _FIELD_PREFIX[unknown_side] in self._file_prefixes)

    def list_routed_charges(self) -> Iterator[StatedCharge]:
        """Yield the figures that can be compared with a partner's rates now."""
        for side, direction in self._sides:
            prefix = self._prefix_of(direction)
            if stated := _stated_for(self._row, prefix, direction, self._sample.step):
                columns = self._sample.columns
                names = tuple(columns[field] for field in (f"{prefix}charge", f"{prefix}billed") if field in columns)
                quoted = self._read.to_price(side, direction)[0]
                unpriced = UnpricedCharge(self._row.call.call_id, stated)
                yield StatedCharge(quoted, stated.amount, stated.billed_s, names, unpriced)

    def list_waiting_charges(self) -> Iterator[UnpricedCharge]:
        """Yield the figures of a side that may still get a partner, or a readable number."""
        route = self._route
        may_gain_side = route.is_open or route.unknown_side or len(self._sides) < len(route.routes)
        if not may_gain_side:
            return
        unused = self._file_prefixes - {self._prefix_of(direction) for _, direction in self._sides}
        for direction, prefix in _FIELD_PREFIX.items():
            if prefix in unused and (stated := _stated_for(self._row, prefix, direction, self._sample.step)):
                stated = stated._replace(may_be_other_side=self._are_columns_for_any_side)
                yield UnpricedCharge(self._row.call.call_id, stated)

    def _prefix_of(self, direction: str) -> str:
        """Return the prefix of a side's fields. If a file has one set of them, it is that of a call's only partner."""
        if self._are_columns_for_any_side and len(self._route.routes) == 1:
            return min(self._file_prefixes)
        return _FIELD_PREFIX[direction]


def _stated_for(row: StatedRow, prefix: str, direction: str, step: int) -> WaitingCharge | None:
    """Return a row's figures in the fields with a prefix; None if it has none."""
    call = row.call
    amount = row.amounts.get(f"{prefix}charge", "")
    billed_s = row.billed_s.get(f"{prefix}billed")
    if not amount and billed_s is None:
        return None
    return WaitingCharge(
        setup_ms=call.setup_ms or call.end_ms,
        seconds=talk_seconds(call),
        direction=direction,
        may_be_other_side=False,
        amount=amount,
        billed_s=billed_s,
        step=step,
    )
