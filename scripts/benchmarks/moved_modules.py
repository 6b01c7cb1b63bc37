"""Lets the current benchmarks run on an earlier release, in which some modules had other names."""

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from importlib.util import find_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType
from typing import Final

REGROUPED: Final = {
    "carrier.upgrades": "upgrades",
    "call_verification": "node.calls",
    "backup": "node.backup",
    "agent": "intake.agent",
    "agent.sources": "intake.agent.inputs",
    "cdr": "intake.cdr",
    "governance.levels": "levels",
    "agent.sources.spooler": "intake.agent.inputs.intake",
    "node.api.record_submitter": "node.api.record_intake",
    "carrier.service.routed_posts": "carrier.service.routed_intake",
    "setup.config": "intake.config",
    "base.kafka": "intake.kafka",
    "records.vault": "intake.vault",
    "cdr.sip": "intake.sip",
    "setup.config.config_keys": "upgrades.config_keys",
    **{
        f"agent.program.{name}": f"node.programs.{name}"
        for name in ("ledger_agent", "agent_sources", "agent_trunks", "agent_call_queries")
    },
    **{
        f"cdr.files.{name}": f"intake.agent.inputs.{name}"
        for name in ("document_reader", "file_summary", "database_cdrs")
    },
    "cdr.files.platform_guess": "intake.agent.discovery.platform_guess",
    **{
        f"records.{name}": f"intake.cdr.{name}"
        for name in (
            "builder",
            "record_checks",
            "record_quality",
            "estimated_quality",
            "streaming_session_records",
            "sensitive_calls",
        )
    },
    **{
        f"records.energy.{name}": f"intake.cdr.{name}"
        for name in ("energy_defaults", "energy_of_conferences", "energy_profile", "carbon_routing")
    },
    **{
        f"records.partners.{name}": f"intake.cdr.{name}"
        for name in (
            "account_tags",
            "call_ids",
            "call_routes",
            "day_keys",
            "partner_references",
            "route_marks",
            "pair_linker",
        )
    },
    **{
        f"governance.{name}": f"remote.{name}"
        for name in (
            "decision_changes",
            "decision_text",
            "decisions",
            "governance",
            "level_terms",
            "quorum",
            "rule_translation",
            "rule_trial",
            "rule_words",
            "service_level",
            "votes",
        )
    },
    "node.core.call_client": "node.calls.service.call_client",
    "base.runtime.scrubber": "node.core.scrubber",
    **{f"base.{name}": name for name in ("http", "runtime", "schemas", "tables")},
    **{f"intake.{name}": name for name in ("agent", "cdr", "config", "kafka", "sip", "vault")},
    **{f"node.{name}": name for name in ("api", "backup", "calls", "programs", "simulator")},
    **{f"carrier.{name}": name for name in ("account_pages", "billing", "settlement", "traffic", "workers")},
    **{f"carrier.assurance.{name}": f"carrier.{name}" for name in ("invoices", "traffic")},
    **{f"carrier.billing.{name}": f"carrier.{name}" for name in ("accounts", "statements")},
    **{f"carrier.mediation.{name}": f"carrier.{name}" for name in ("routed_calls", "router", "trunks", "workers")},
    "carrier.assurance.alarms": "carrier.alarms.service",
    "carrier.assurance.traffic.service.traffic_upkeep": "carrier.service.traffic_upkeep",
    "carrier.backoffice.imports": "carrier.sources.service",
    "carrier.billing.corrections": "carrier.accounts.corrections",
    "carrier.upkeep.erasures": "carrier.erasures",
    "carrier.service.account_api": "carrier.account_pages",
    "base.runtime.process.file_limit": "base.runtime.file_limit",
    "carrier.app": "carrier_service",
    "carrier.billing.postings": "billing.accounts",
    "carrier.erasures": "agent.erasure",
    "carrier.installation": "carrier",
    "carrier.service": "carrier_service",
    "carrier.trunks": "carrier",
    "intake.agent.inputs": "agent.intake",
    "intake.cdr.trunks.assigned": "agent.routing.trunks",
    "node.core": "node",
    "node.service": "node_service",
}
"""Current name of a package or module in ``ledgerd`` -> its name before its last move. The longest name applies."""
MOVED: Final = {
    "consensus.pending_transactions": "consensus.transaction_pool",
    "ledger.record_summary": "ledger.state.validation",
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
"""Name of a module -> the module of an earlier release that has what the benchmarks import from it."""
BORROWED: Final = {"ledger.util.time_units": Path(__file__).parents[2] / "ledger" / "util" / "time_units.py"}
"""Modules with constants only, which are taken from the current checkout."""


def earlier_name(name: str) -> str | None:
    """Return the name that a module had before its last move; None if it has not moved."""
    for current in sorted(REGROUPED, key=len, reverse=True):
        if f"{name}.".startswith(f"ledgerd.{current}."):
            return name.replace(f"ledgerd.{current}", f"ledgerd.{REGROUPED[current]}", 1)
    return MOVED.get(name)


class MovedModules(Loader):
    """An import hook for the modules that the release under test lacks, and for their packages."""

    def __init__(self) -> None:
        self._searched: set[str] = set()
        """The names that are being looked up. Some packages have moved back to an earlier name."""

    def find_spec(self, name: str, _path: Sequence[str] | None, _target: ModuleType | None = None) -> ModuleSpec | None:
        """Return how to import a module; None if it is not one of these."""
        if name in BORROWED:
            return spec_from_file_location(name, BORROWED[name])
        if name in self._searched:
            return None
        earlier = earlier_name(name)
        self._searched.add(name)
        try:
            spec = find_spec(earlier) if earlier else None
        except ModuleNotFoundError:
            # The earlier package is older than the release under test.
            spec = None
        finally:
            self._searched.remove(name)
        if spec is not None and spec.submodule_search_locations is None:
            return ModuleSpec(name, self, loader_state=earlier)
        # A package stays empty. With the earlier one's directory, its modules would be imported a second time.
        known = (*MOVED, *BORROWED, *(f"ledgerd.{current}" for current in REGROUPED))
        if spec is not None or any(module.startswith(f"{name}.") for module in known):
            return ModuleSpec(name, None, is_package=True)
        return None

    def exec_module(self, module: ModuleType) -> None:
        """Put the earlier module in the place of the current one."""
        sys.modules[module.__name__] = import_module(module.__spec__.loader_state)


def install() -> None:
    """Add the hook behind the usual ones, so that it never replaces a module that exists."""
    sys.meta_path.append(MovedModules())
    # In the first releases, a module had this package's name. Without a path, Python asks no hook for names below it.
    config = import_module("ledgerd.setup.config")
    if not hasattr(config, "__path__"):
        config.__path__ = []
