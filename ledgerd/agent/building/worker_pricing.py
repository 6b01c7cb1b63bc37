"""The interface by which workers price the records that they build. The accounts of the carrier's chain implement it.

Source: docs/adr/0069.
"""

from collections.abc import Sequence
from typing import Protocol

from ledgerd.agent.building.build_results import BuiltRecord
from ledgerd.records.partners.partner_references import PartnerReferences


class WorkerPricer(Protocol):
    """Prices by the terms of all own accounts at one moment."""

    def add_legs(self, linking: PartnerReferences, records: Sequence[BuiltRecord]) -> None:
        """Set ``leg`` in those of the records that it can price. linking: with which they were built."""

    def missing_schedules(self) -> list[str]:
        """Return the names of the rate schedules of which it needs a copy. Until then, it skips their partners."""

    def add_schedule(self, name: str, exported: bytes) -> None:
        """Keep a result of ``PricingCopy.export_schedule`` in memory."""


class PricingCopy(Protocol):
    """What a worker needs to price as the service does, apart from the rates. It can be serialized."""

    @property
    def version(self) -> bytes:
        """Changes with anything that can change a leg."""

    def export_schedule(self, name: str) -> bytes:
        """On the service, return a rate schedule; empty if it is outdated, unreadable or too large. Blocks."""

    def remote_pricer(self, previous: WorkerPricer | None) -> WorkerPricer:
        """Return a pricer for another machine, with those copies of an earlier one that are still current."""
