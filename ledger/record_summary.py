"""Computes what a block needs to know about valid records: their totals, record keys and times.

This module is also compiled, see ``ledger.compiled``.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from ledger.block import EMPTY_TOTALS, MosTotal, Totals
from ledger.cdr import CallRecord, record_keys_of_calls
from ledger.codec import INT_MAX
from ledger.emergency_priority import are_all_emergency
from ledger.models.rounding import divide_half_up
from ledger.util.time_units import MINUTE_MS

EDGE_MS: Final = 5_000
"""A second record of a call may differ this much in its setup time and still be found as a duplicate."""

KeysByMinute = dict[int, tuple[list[bytes], list[bytes], list[bytes]]]
"""For each setup minute: all record keys, those near the minute before, and those near the minute after."""


class RecordSummary(NamedTuple):
    """The summary of a transaction's records; ``ledger.state.validation.CheckedTransaction`` explains the fields."""

    totals: Totals
    keys_by_minute: KeysByMinute
    has_repeats: bool
    first_end_ms: int
    last_end_ms: int
    is_urgent: bool


def summarise(member_id: str, records: Sequence[CallRecord]) -> RecordSummary:
    """Return the summary of one member's records, of which there is at least one."""
    keys = record_keys(member_id, records)
    first_end_ms = INT_MAX
    last_end_ms = 0
    for record in records:
        first_end_ms = min(first_end_ms, record.end_ms)
        last_end_ms = max(last_end_ms, record.end_ms)
    return RecordSummary(
        totals=totals_of(records),
        keys_by_minute=_group_by_minute(keys, records),
        has_repeats=len(set(keys)) != len(keys),
        first_end_ms=first_end_ms,
        last_end_ms=last_end_ms,
        is_urgent=are_all_emergency(records),
    )


def record_keys(member_id: str, records: Sequence[CallRecord]) -> list[bytes]:
    """Return the record key of each record of one member."""
    calls = [(record.call_commitment, record.leg) for record in records]
    return record_keys_of_calls(member_id, calls)


def _group_by_minute(keys: Sequence[bytes], records: Sequence[CallRecord]) -> KeysByMinute:
    groups: KeysByMinute = {}
    for index, record in enumerate(records):
        key = keys[index]
        minute = record.setup_ms // MINUTE_MS
        group = groups.get(minute)
        if group is None:
            group = groups[minute] = ([], [], [])
        group[0].append(key)
        offset_ms = record.setup_ms % MINUTE_MS
        if offset_ms < EDGE_MS and minute:
            group[1].append(key)
        elif offset_ms >= MINUTE_MS - EDGE_MS:
            group[2].append(key)
    return groups


def totals_of(records: Sequence[CallRecord]) -> Totals:
    """Return the totals of records, none of which is a duplicate."""
    if not records:
        return EMPTY_TOTALS
    talk = octets = device = network = server = co2 = 0
    mos: dict[tuple[int, int], list[int]] = {}
    for record in records:
        answer_ms = record.answer_ms
        # A chain may lack the rule that a call ends after it is answered, and the sum must never be negative.
        if answer_ms and answer_ms < record.end_ms:
            talk += record.end_ms - answer_ms
        octets += record.octets_sent + record.octets_received
        energy = record.energy
        if energy is not None:
            device += energy.device_mj
            network += energy.network_mj
            server += divide_half_up(energy.server_mj * energy.pue_milli, 1000)
            co2 += energy.co2_ug
        quality = record.quality
        if quality is not None:
            kind = (quality.method, quality.kind)
            found = mos.get(kind)
            if found is None:
                mos[kind] = [quality.mean.mos_milli]
            else:
                found.append(quality.mean.mos_milli)
    return Totals(
        records=len(records),
        void=0,
        talk_ms=talk,
        octets=octets,
        device_mj=device,
        network_mj=network,
        server_mj=server,
        co2_ug=co2,
        mos=[MosTotal(int(m), int(k), len(v), sum(v), min(v)) for (m, k), v in sorted(mos.items())],
    )
