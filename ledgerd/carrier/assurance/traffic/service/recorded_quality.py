"""Adds to listed calls the quality in their records, which shows the cause of a MOS. Legs have only the MOS."""

from collections.abc import Sequence
from contextlib import suppress
from functools import cache

from msgspec.structs import replace

from ledger.cdr import Quality, read_record
from ledger.codec import decode
from ledger.errors import StoreError
from ledger.readable_json import to_readable
from ledger.transaction import Transaction
from ledgerd.carrier.assurance.traffic.call_list import TrafficCall, TrafficSide
from ledgerd.carrier.service.carrier_service import CarrierService


def with_recorded_quality(service: CarrierService, calls: Sequence[TrafficCall], side: str) -> list[TrafficCall]:
    """Return the calls, each with the quality of the record that gave its MOS. Blocks.

    side: ``customer`` or ``supplier`` to prefer that side's record, if the MOS of that side is known.
    """

    @cache
    def read_items(chain: str, tx_id: str) -> Sequence[bytes]:
        runner = service.chains.get(chain)
        running = None if runner is None else runner.running
        # A call whose chain is stopped or whose block is unavailable is listed without its cause.
        with suppress(StoreError):
            if running is not None and (encoded := running.node.store.body(bytes.fromhex(tx_id))) is not None:
                return decode(encoded, Transaction).items
        return ()

    def read_quality(leg: TrafficSide | None) -> Quality | None:
        if leg is None or not leg.record:
            return None
        tx_id, index = leg.record.split("/")
        items = read_items(leg.chain, tx_id)
        return read_record(items[int(index)]).quality if items else None

    def with_quality(call: TrafficCall) -> TrafficCall:
        if call.mos is None:
            return call
        judged = {"customer": call.customer, "supplier": call.supplier}.get(side)
        quality = read_quality(judged) if judged and judged.mos else None
        if quality is None:
            recorded = filter(None, map(read_quality, (call.supplier, call.customer)))
            quality = next((each for each in recorded if each.mean.mos_milli / 1000 == call.mos), None)
        return call if quality is None else replace(call, quality=to_readable(quality))

    return list(map(with_quality, calls))
