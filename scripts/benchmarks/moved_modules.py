"""Lets the current benchmarks run on an earlier release, in which some modules had other names."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from importlib.util import spec_from_file_location
from pathlib import Path
from types import ModuleType
from typing import Final

MOVED: Final = {
    "consensus.pending_transactions": "consensus.transaction_pool",
    "ledgerd.account_pages.database_socket": "ledgerd.settlement.service.database_socket",
    "ledgerd.billing.accounts.books": "ledgerd.settlement.accounts.books",
    "ledgerd.billing.accounts.posting": "ledgerd.settlement.accounts.posting",
    "ledgerd.billing.formats.price_lists": "ledgerd.settlement.messages.terms",
    "ledgerd.billing.formats.statement": "ledgerd.settlement.messages.statement",
    "ledgerd.billing.legs.call_database": "ledgerd.settlement.calls.call_database",
    "ledgerd.billing.legs.partner_records": "ledgerd.settlement.calls.partner_records",
    "ledgerd.billing.sums.call_sums": "ledgerd.settlement.calls.call_sums",
    "ledgerd.billing.sums.day_trees": "ledgerd.settlement.calls.day_trees",
    "ledgerd.billing.terms.partner_terms": "ledgerd.settlement.calls.partner_terms",
    "ledgerd.billing.terms.proposed_terms": "ledgerd.settlement.agreements.proposed_terms",
    "ledgerd.config.options": "ledgerd.setup.config",
    "ledgerd.node_service.node": "ledgerd.programs.node",
    "ledgerd.settlement.messages.agreement_terms": "ledgerd.settlement.messages.terms",
    "ledgerd.setup.free_ports": "ledgerd.setup.cluster",
}
"""Current name of a module -> the module of an earlier release that has what the benchmarks import from it."""
BORROWED: Final = {"ledger.util.time_units": Path(__file__).parents[2] / "ledger" / "util" / "time_units.py"}
"""Modules with constants only, which are taken from the current checkout."""


class MovedModules(Loader):
    """An import hook for the modules that the release under test lacks, and for their packages."""

    def find_spec(self, name: str, _path: Sequence[str] | None, _target: ModuleType | None = None) -> ModuleSpec | None:
        """Return how to import a module; None if it is not one of these."""
        if name in BORROWED:
            return spec_from_file_location(name, BORROWED[name])
        if name in MOVED:
            return ModuleSpec(name, self)
        if any(module.startswith(f"{name}.") for module in MOVED | BORROWED):
            return ModuleSpec(name, None, is_package=True)
        return None

    def exec_module(self, module: ModuleType) -> None:
        """Put the earlier module in the place of the current one."""
        sys.modules[module.__name__] = import_module(MOVED[module.__name__])


def install() -> None:
    """Add the hook behind the usual ones, so that it never replaces a module that exists."""
    sys.meta_path.append(MovedModules())
