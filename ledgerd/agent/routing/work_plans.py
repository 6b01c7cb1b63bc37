"""Keeps the workers' plan in step with the router's table and the chains' builders."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Mapping
from hashlib import blake2b
from typing import Final

from ledgerd.agent.building.call_assembly import JoinTimeouts
from ledgerd.agent.building.record_builder import BuilderCopy
from ledgerd.agent.building.settings_copies import portable_adapters
from ledgerd.agent.routing.fingerprints import FingerprintKeys
from ledgerd.agent.routing.preparation import WorkPlan
from ledgerd.agent.routing.table import RoutingTable
from ledgerd.cdr.platforms.base import Adapter

VERSION_BYTES: Final = 8


class WorkPlans:
    """Makes the plans of one router. Any thread may use it.

    Attributes:
        builders: returns the present builder of each running chain.
    """

    def __init__(
        self, adapters: Mapping[int, Adapter], times: JoinTimeouts, region: str, fingerprint_keys: FingerprintKeys
    ) -> None:
        self.builders: Callable[[], Mapping[str, BuilderCopy]] = dict
        self._adapters, self._times, self._region = adapters, times, region
        self._fingerprint_keys = fingerprint_keys
        # Stands for the settings above, which change only with the router.
        self._salt = secrets.token_bytes(VERSION_BYTES)
        self._latest: WorkPlan | None = None

    def trunks_version(self, table: RoutingTable) -> bytes:
        """Return ``WorkPlan.trunks_version`` for a table."""
        return blake2b(table.assignments, digest_size=VERSION_BYTES, salt=self._salt).digest()

    def current(self, table: RoutingTable) -> WorkPlan:
        """Return the plan for a table and the present builders."""
        plan, builders = self._latest, self.builders()
        if plan is None or plan.table is not table or _versions_of(plan.builders) != _versions_of(builders):
            plan = self._latest = WorkPlan(
                version=secrets.token_bytes(VERSION_BYTES),
                trunks_version=self.trunks_version(table),
                table=table,
                adapters=portable_adapters(self._adapters),
                times=self._times,
                region=self._region,
                fingerprint_keys=self._fingerprint_keys,
                builders=builders,
            )
        return plan


def _versions_of(builders: Mapping[str, BuilderCopy]) -> set[bytes]:
    return {builder.version for builder in builders.values()}
