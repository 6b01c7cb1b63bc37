"""Finds the attempts to or from a number in the vaults of all chains."""

import asyncio
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Final

from msgspec.structs import asdict, replace

from ledger.errors import FieldError, StoreError
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.carrier.assurance.traffic.call_list import TrafficCall, find_calls
from ledgerd.carrier.assurance.traffic.report import Omission
from ledgerd.carrier.assurance.traffic.selection import Selection
from ledgerd.carrier.assurance.traffic.service.traffic_upkeep import TrafficService
from ledgerd.carrier.mediation.duplicates.chain_vaults import ChainVault, open_vault
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.cdr.numbers import normalize_party
from ledgerd.cdr.trunks.declarations import TrunkDeclaration
from ledgerd.cdr.trunks.number_formats import (
    POSSIBLE,
    dial_string,
    find_readings,
    normalize_format,
    remove_prefix,
)
from ledgerd.records.vault.call_destinations import CallParties, read_parties
from ledgerd.records.vault.key_files import month_of
from ledgerd.records.vault.stored_spellings import calls_of_party

RECORDS_MAX: Final = 50_000
"""How many of a number's records are examined in each vault, the latest first."""
_Records = dict[str, tuple[str, bytes]]
"""The chain and the key of each record, by ``TX_ID/INDEX``."""


async def search_number(
    service: CarrierService, traffic: TrafficService, number: str, selection: Selection, offset: int
) -> tuple[list[TrafficCall], list[Omission]]:
    """Return a page of attempts, and what could not be searched. Raises LedgerError."""
    region = service.platform.region
    if not (party := normalize_party(number.strip(), region)):
        raise FieldError("a number is required", where=Setting("number"))
    parties = {party, *possible_numbers(number.strip(), region, service.trunks.declared.values())}
    vaults = {name: vault for name, vault in service.router.store.earlier.vaults.by_chain.items() if vault.exists}
    records, omissions = await asyncio.to_thread(_find_records, vaults, parties, region, selection)
    calls = await traffic.read(partial(find_calls, selection=selection, records=records, offset=offset))
    return await asyncio.to_thread(_with_parties, calls, records, vaults), omissions


def possible_numbers(written: str, region: str, trunks: Iterable[TrunkDeclaration]) -> set[str]:
    """Return the international numbers that a switch may have written in this way, in any format of its trunks."""
    dialled = dial_string(written)
    regions = {region}
    spellings = set[str]()
    for trunk in trunks:
        number_format = normalize_format(trunk.number_format) or ""
        regions.add(number_format.partition(":")[2])
        if trunk.tech_prefix and (rest := remove_prefix(dialled, trunk.tech_prefix, number_format)):
            spellings.add(rest)
    readings = (reading for spelling in {dialled, *spellings} for reading in find_readings(spelling, regions))
    return {reading.number for reading in readings if reading.fit >= POSSIBLE}


def _find_records(
    vaults: Mapping[str, ChainVault], parties: Collection[str], region: str, selection: Selection
) -> tuple[_Records, list[Omission]]:
    first_day, last_day = selection.days
    # A call that began on the last day may be stored under the next month.
    months = month_of(first_day * DAY_MS), month_of((last_day + 1) * DAY_MS)
    records = _Records()
    omissions = []
    for chain, location in vaults.items():
        try:
            with open_vault(location, read_secret(location.secret_file)) as vault:
                found = {
                    each.number: each for party in parties for each in calls_of_party(vault, party, region, months)
                }
                numbered = [found[number] for number in sorted(found, reverse=True)]
                rows = vault.find_by_number(numbered[:RECORDS_MAX])
        except StoreError as error:
            omissions.append(Omission("chain", f"The chain {chain} was not searched: {error.sentence()}"))
            continue
        records |= {f"{row.tx_id.hex()}/{row.index}": (chain, key) for key, row in rows.items() if row.tx_id}
        if len(numbered) > RECORDS_MAX:
            text = f"Only the latest {RECORDS_MAX:,} records of this number on {chain} were searched."
            omissions.append(Omission("chain", text))
    return records, omissions


def _with_parties(
    calls: Sequence[TrafficCall], records: _Records, vaults: Mapping[str, ChainVault]
) -> list[TrafficCall]:
    places = [
        next(records[side.record] for side in (call.customer, call.supplier) if side and side.record in records)
        for call in calls
    ]
    parties: dict[bytes, CallParties | None] = {}
    for chain in {chain for chain, _ in places}:
        with open_vault(vaults[chain], read_secret(vaults[chain].secret_file)) as vault:
            parties |= {key: read_parties(vault, key) for own, key in places if own == chain}
    return [
        replace(call, **asdict(known)) if (known := parties[key]) else call
        for call, (_, key) in zip(calls, places, strict=True)
    ]
