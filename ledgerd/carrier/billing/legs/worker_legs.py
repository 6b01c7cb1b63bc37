"""Lets workers make and price the legs of the records that they build.

Each leg begins with the version of the terms that priced it. The service uses it only if these are still in force.

Source: docs/adr/0069.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from hashlib import sha256
from typing import Final, NamedTuple

import msgspec

from ledger.errors import StoreError
from ledger.partner_references import AgreementStarts, ReferenceSecret
from ledgerd.agent.building.build_results import BuiltRecord
from ledgerd.agent.building.worker_pricing import WorkerPricer
from ledgerd.carrier.billing.legs.leg import Leg
from ledgerd.carrier.billing.legs.making import LegMaker
from ledgerd.carrier.billing.legs.new_records import NewRecordReader
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.rating.schedule.database import MemoryCopy, export_database
from ledgerd.rating.schedule.store import Schedule
from ledgerd.records.partners.partner_references import PartnerReferences

VERSION_BYTES: Final = 8
SCHEDULE_BYTES_MAX: Final = 256 * 1024 * 1024
"""A larger schedule is not copied to other machines, because the service would need as much memory to send it."""
_encode: Final = msgspec.msgpack.Encoder().encode


class TermsCopy(NamedTuple):
    """The ``PricingCopy`` of the own accounts."""

    version: bytes
    terms: Sequence[PartnerTerms]
    links: Sequence[ReferenceSecret]
    starts: AgreementStarts

    @classmethod
    def of(
        cls,
        terms_version: bytes,
        terms: Sequence[PartnerTerms],
        links: Sequence[ReferenceSecret],
        starts: AgreementStarts,
    ) -> TermsCopy:
        """Copy terms without their corrections, which apply only to records that are already on the chain."""
        version = sha256(terms_version + _encode([links, sorted(starts.items())])).digest()[:VERSION_BYTES]
        return cls(version, [replace(each, changes=(), amendments={}, shifts=()) for each in terms], links, starts)

    def current_legs(self, records: Sequence[BuiltRecord]) -> dict[bytes, msgspec.Raw]:
        """Return by record key the encoded legs that workers have priced by these terms."""
        version = self.version
        return {
            record.entry.record_key: msgspec.Raw(record.leg[VERSION_BYTES:])
            for record in records
            if record.leg.startswith(version)
        }

    def schedules(self) -> dict[str, Schedule]:
        """Return the rate schedules, each under a name that changes with its steps."""
        by_partner = {each.partner: each.schedule for each in self.terms if each.schedule is not None}
        return {f"{partner}/{len(schedule.steps)}": schedule for partner, schedule in by_partner.items()}

    def export_schedule(self, name: str) -> bytes:
        """On the service, return a rate schedule; empty if it is outdated, unreadable or too large. Blocks."""
        if (schedule := self.schedules().get(name)) is None:
            return b""
        try:
            return export_database(schedule.path, SCHEDULE_BYTES_MAX)
        except StoreError:
            # The service then prices this partner's calls, and reports the damage.
            return b""

    def remote_pricer(self, previous: WorkerPricer | None) -> WorkerPricer:
        """Return a pricer for another machine, with those copies of an earlier one that are still current."""
        return _Pricer(self, previous.copies if isinstance(previous, _Pricer) else {})


class _Pricer:
    """The ``WorkerPricer`` of the own accounts. One thread at a time may use it.

    Attributes:
        copies: of the schedules, by name; None for one that the service does not send.
    """

    def __init__(self, terms: TermsCopy, copies: Mapping[str, MemoryCopy | None]) -> None:
        self._version = terms.version
        self._maker = LegMaker(terms.terms)
        self._reader = NewRecordReader(self._maker, terms.links, terms.starts)
        self._remote = terms.schedules()
        self._without_rates = set(map(_partner_of, self._remote))
        self.copies: dict[str, MemoryCopy | None] = {}
        # The previous pricer's thread may be adding one.
        for name, copy in dict(copies).items():
            if name in self._remote and copy is not None:
                self._keep(name, copy)

    def missing_schedules(self) -> list[str]:
        return [name for name in self._remote if name not in self.copies]

    def add_schedule(self, name: str, exported: bytes) -> None:
        if name in self._remote:
            self._keep(name, MemoryCopy(self._remote[name].path, exported) if exported else None)

    def _keep(self, name: str, copy: MemoryCopy | None) -> None:
        self.copies[name] = copy
        if copy is not None:
            self._maker.read_copy(self._remote[name].path, copy)
            self._without_rates.discard(_partner_of(name))

    def add_legs(self, linking: PartnerReferences, records: Sequence[BuiltRecord]) -> None:
        if (described := self._reader.describe(linking, records)) is None:
            return
        skipped = set(self._without_rates)
        calls = [call for call in described.calls if call[0].partner not in skipped]
        # The service prices the calls of an unusable rate again, so that the warning is in its log.
        self._maker.price(calls, lambda leg, _problem: skipped.add(leg.partner))
        for record, leg in zip(records, described.outcomes, strict=True):
            if isinstance(leg, Leg) and leg.partner not in skipped:
                record.leg = self._version + _encode(leg)


def _partner_of(schedule_name: str) -> str:
    return schedule_name.rpartition("/")[0]
