"""Keeps the workers' plan in step with the router's table, the chains' builders and the accounts' terms."""

import secrets
from collections.abc import Callable, Mapping
from hashlib import blake2b
from typing import Final, NamedTuple

from ledgerd.agent.building.call_assembly import JoinTimeouts
from ledgerd.agent.building.record_builder import BuilderCopy
from ledgerd.agent.building.settings_copies import portable_adapters
from ledgerd.agent.building.worker_pricing import PricingCopy
from ledgerd.carrier.mediation.duplicates.fingerprints import FingerprintKeys
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.cdr.platforms.base import Adapter

VERSION_BYTES: Final = 8


class WorkPlan(NamedTuple):
    """The trunks, agreements and settings with which workers prepare calls."""

    version: bytes
    """Changes with any of them."""
    trunks_version: bytes
    """Changes with whatever an ``Examination`` depends on, other than the evidence of number formats."""
    table: RoutingTable
    adapters: Mapping[int, Adapter]
    times: JoinTimeouts
    region: str
    fingerprint_keys: FingerprintKeys
    builders: Mapping[str, BuilderCopy]
    """By chain."""
    pricing: PricingCopy | None
    """For the records of the carrier's chain; None if the service has to price them."""


class WorkPlans:
    """Makes the plans of one router. Any thread may use it.

    Attributes:
        builders: returns the present builder of each running chain.
        pricing: returns the present terms of the own accounts.
    """

    def __init__(
        self, adapters: Mapping[int, Adapter], times: JoinTimeouts, region: str, fingerprint_keys: FingerprintKeys
    ) -> None:
        self.builders: Callable[[], Mapping[str, BuilderCopy]] = dict
        self.pricing: Callable[[], PricingCopy | None] = lambda: None
        self._adapters = adapters
        self._times = times
        self._region = region
        self._fingerprint_keys = fingerprint_keys
        # Stands for the settings above, which change only with the router.
        self._salt = secrets.token_bytes(VERSION_BYTES)
        self._latest: WorkPlan | None = None

    def trunks_version(self, table: RoutingTable) -> bytes:
        """Return ``WorkPlan.trunks_version`` for a table."""
        return blake2b(table.assignments, digest_size=VERSION_BYTES, salt=self._salt).digest()

    def current(self, table: RoutingTable) -> WorkPlan:
        """Return the plan for a table and the present builders and terms."""
        plan = self._latest
        builders = self.builders()
        pricing = self.pricing()
        versions = _versions_of(builders, pricing)
        if plan is None or plan.table is not table or _versions_of(plan.builders, plan.pricing) != versions:
            plan = self._latest = WorkPlan(
                version=secrets.token_bytes(VERSION_BYTES),
                trunks_version=self.trunks_version(table),
                table=table,
                adapters=portable_adapters(self._adapters),
                times=self._times,
                region=self._region,
                fingerprint_keys=self._fingerprint_keys,
                builders=builders,
                pricing=pricing,
            )
        return plan


def _versions_of(builders: Mapping[str, BuilderCopy], pricing: PricingCopy | None) -> set[bytes]:
    return {b"" if pricing is None else pricing.version, *(builder.version for builder in builders.values())}
