"""Selects the tests of a tier: ``--tier quick``, ``default``, ``ci`` or ``full``.

Source: docs/develop/testing.md, "Test tiers".
"""

from collections.abc import Iterable
from pathlib import Path

import pytest
from harness.earlier_releases import LATEST_RELEASE
from hypothesis import settings

PROCESS_TESTS = ("tests/integration/", "tests/browser/")
"""The directories whose tests may open sockets and start services."""
OTHER_THAN_UNIT_TESTS = (*PROCESS_TESTS, "tests/fuzzing/", "tests/simulation/")
SIMULATIONS = "tests/simulation/test_schedules.py"
UPGRADE = "tests/integration/cluster/test_upgrade_and_rollback.py::test_upgrade_and_rollback_under_load_lose_no_record"
UPGRADE_IN_TURN = (
    "tests/integration/carrier/test_upgrade_in_turn.py"
    "::test_held_calls_a_dispute_and_balances_survive_upgrades_under_load"
)
ODD_TEXT = "tests/integration/carrier/test_odd_text.py::test_odd_text_is_refused_or_finds_as_little_as_any_unknown_text"
JOURNEYS = (
    # The README's cluster, audited with ledger-verify.
    "tests/integration/cluster/test_development_network.py::test_a_record_is_final_on_each_node_and_another_after_one_has_stopped",
    # ./scripts/demo: four nodes, of which one is killed and restarted.
    "tests/integration/project/test_demo.py::test_demo_completes_and_passes_all_checks",
    # A wholesale carrier's customer and supplier without ledgerd, from trunks and decks to verified statements.
    "tests/integration/service/test_reference_carrier.py::test_partners_without_ledgerd_get_statements_that_equal_the_model",
    # An agent is killed and restarted.
    "tests/integration/agent/test_agent.py::test_killed_under_load_it_loses_nothing_that_it_acknowledged",
    # An upgrade from the latest release, and back.
    f"{UPGRADE}[{LATEST_RELEASE}]",
)
"""What users do, through real processes. These need no program other than Python and git."""
NODE_TESTS = (
    "tests/integration/node/api/test_api.py::test_a_record_goes_from_stored_to_final",
    "tests/integration/node/api/test_api.py::test_cdrs_of_a_kamailio_are_taken_once",
    "tests/integration/node/api/test_api.py::test_a_receipt_is_there_once_the_record_is_final",
)
"""A node takes records and CDRs over HTTP, and makes them final."""
CI_TESTS = (
    # The tutorial: init, invite, join and serve, up to a signed balance.
    "tests/integration/carrier/test_two_carriers.py::test_two_carriers_reach_an_agreed_balance",
    # Backup and restore.
    "tests/integration/carrier/test_losing_and_leaving.py::test_a_destroyed_machine_is_restored_and_reaches_the_same_balance",
    # The manual's settlement commands: an invoice check, an agreement, a dispute and a balance.
    "tests/integration/carrier/settlement/test_settlement_docs.py::test_the_page_leads_from_two_files_to_a_signed_balance",
    # A dispute that an arbiter decides.
    "tests/integration/carrier/settlement/test_disputes.py::test_an_arbiter_decides_and_learns_nothing_else",
    # The cluster: an installed wheel with a real Kamailio, lost quorums, expired records and votes.
    "tests/integration/project/test_wheel.py",
    "tests/integration/node/test_without_billing.py",
    "tests/integration/node/api/test_api.py",
    "tests/integration/node/api/test_expired_records.py",
    "tests/integration/node/api/test_connection_limits.py",
    "tests/integration/node/test_one_writer.py",
    "tests/integration/node/test_questions.py",
    "tests/integration/node/test_node_commands.py",
    "tests/integration/node/test_daily_work.py",
    "tests/integration/sip/test_connect_to_node.py",
    "tests/integration/keys/test_route_roles.py",
    "tests/integration/keys/test_plaintext.py",
    f"{ODD_TEXT}[mixed-service]",
    f"{ODD_TEXT}[mixed-chain]",
    "tests/integration/carrier/upgrades/from_1_8/test_plaintext_listeners.py",
    "tests/integration/node/api/test_supervision.py",
    "tests/integration/cluster/test_cluster.py::test_finality_stops_without_a_quorum_and_resumes_with_one",
    "tests/integration/cluster/test_transport.py",
    "tests/integration/cluster/test_failing_connections.py",
    "tests/integration/cluster/test_governance.py",
    "tests/integration/cluster/test_backfill.py",
    "tests/integration/cluster/test_join_page.py",
    "tests/integration/node/test_listeners.py",
    "tests/integration/carrier/upkeep/leaving/test_lost_quorum.py",
    "tests/integration/legs/test_true_health.py",
    "tests/integration/node/api/governance/test_halt_check.py",
    "tests/integration/node/api/governance/test_competing_votes.py",
    "tests/integration/node/api/levels/test_levels.py",
    "tests/integration/node/api/levels/test_causes.py",
    "tests/integration/node/api/levels/test_energy.py",
    "tests/integration/node/api/pairs/test_pairs.py",
    "tests/integration/cluster/test_development_network.py",
    "tests/integration/operations/test_backup_verification.py::test_partial_backups_stay_verified_but_a_lost_vault_does_not",
    "tests/integration/operations/test_snapshots.py::test_snapshot_of_a_service_is_checked_audited_and_restored[0]",
    "tests/integration/carrier/upkeep/standby/test_link.py",
    "tests/integration/operations/test_root_and_systemd.py",
    # Kamailio.
    "tests/integration/sip/test_both_proxies.py::test_supplied_configuration_rates_every_call[kamailio]",
    "tests/integration/sip/test_existing_proxy.py",
    "tests/integration/sip/test_proxy_outages.py::test_each_call_is_billed_right_or_reported[kamailio-existing]",
    "tests/integration/sip/test_heard_quality.py::test_each_way_records_what_the_phones_heard[1]",
    "tests/integration/sip/test_two_members.py",
    "tests/integration/sip/test_wholesale.py",
    # Money.
    "tests/integration/service/test_billed_once.py",
    "tests/integration/service/test_clock_jump.py::test_a_year_ahead_and_back_loses_no_call_statement_or_key",
    "tests/integration/carrier/assurance/reconciliation/service/checks/test_honest_months.py",
    "tests/integration/carrier/assurance/reconciliation/service/checks/test_repeating_sources.py",
    "tests/integration/carrier/backoffice/imports/test_stopped_calls.py",
    "tests/integration/carrier/backoffice/imports/test_waiting_cdrs.py",
    "tests/integration/service/test_whole_way.py::test_every_call_of_a_history_is_signed_for_once",
    "tests/integration/carrier/billing/statements/test_every_amount.py",
    "tests/integration/carrier/billing/statements/test_closing_job.py",
    "tests/integration/legs/test_repricing.py::test_a_closing_waits_for_a_deck_and_then_closes_every_account",
    "tests/integration/carrier/backoffice/payments/test_books.py",
    "tests/integration/carrier/backoffice/payments/test_other_charges.py",
    "tests/integration/carrier/backoffice/payments/test_year_end.py",
    "tests/integration/carrier/billing/statements/test_amounts_asked.py",
    "tests/integration/carrier/billing/statements/test_bills.py",
    "tests/integration/legs/test_erased_digits.py",
    "tests/integration/carrier/upgrades/from_1_8/test_earlier_bills.py",
    "tests/integration/carrier/upgrades/from_1_9/test_books.py",
    # Passphrases, tokens and TLS.
    "tests/integration/keys/test_protected_carrier.py",
    "tests/integration/keys/test_protected_members.py",
    "tests/integration/keys/test_tls.py",
    # Audits, and a seeded sample of every verdict's inputs.
    "tests/integration/verdicts/test_missing_inputs.py",
    "tests/integration/verdicts/test_named_limits.py",
    "tests/integration/operations/test_failed_jobs.py",
    "tests/integration/audit/test_verify_node.py",
    "tests/integration/audit/test_month_only.py",
    "tests/integration/carrier/audit/test_audited_balances.py",
    "tests/integration/carrier/audit/test_slow_backup.py",
    # The main pages.
    "tests/browser/test_explorer.py",
    "tests/browser/chain/test_energy.py",
    "tests/browser/chain/test_linked_counts.py",
    "tests/browser/chain/test_pairs.py",
    "tests/browser/chain/test_verify_page.py",
    "tests/browser/test_governance.py",
    "tests/browser/test_month.py",
    "tests/browser/service/test_closing.py",
    "tests/browser/service/test_start_page.py",
    "tests/browser/service/test_traffic.py",
    # The latest upgrade, and the stored data of every release.
    UPGRADE,
    f"{UPGRADE_IN_TURN}[1.1.0]",
    f"{UPGRADE_IN_TURN}[{LATEST_RELEASE}]",
    "tests/integration/carrier/settlement/test_upgrade_from_1_0_0.py",
    "tests/integration/carrier/upgrades/from_1_3/test_spool_and_counts.py",
    "tests/integration/carrier/upgrades/from_1_4/test_held_and_listed_calls.py",
    "tests/integration/carrier/upgrades/test_upgrades.py::test_a_backup_is_restored",
    "tests/simulation/test_obstruction.py::test_producers_that_split_the_votes_are_treated_as_down[contest_every_block-4-1500]",
)
"""The system tests of continuous integration, as files or tests. Keep them within 25 minutes of CPU time in all."""
ADDED_TESTS = {
    "quick": NODE_TESTS,
    "default": (*NODE_TESTS, *JOURNEYS),
    "ci": (*NODE_TESTS, *JOURNEYS, *CI_TESTS),
}
"""What a tier runs besides the unit tests and simulations."""
COSTLY_UNIT_TESTS = (
    "tests/ledgerd/audit/reference/test_differential.py::test_both_agree_on_mutants_of_chains",
    "tests/ledgerd/carrier/billing/sums/test_day_trees.py::test_only_days_whose_calls_have_changed_are_hashed_again",
    "tests/ledgerd/carrier/mediation/duplicates/test_zone_copies.py",
    "tests/ledgerd/carrier/settlement/statements/test_honest_statements.py",
    "tests/ledgerd/carrier/assurance/traffic/test_views.py",
    "tests/ledgerd/file_checks/exports/test_directions.py",
    "tests/ledgerd/file_checks/exports/test_partial_records.py",
    "tests/ledgerd/agent/test_crashes.py",
    "tests/ledgerd/records/vault/old_rows/test_release_1_3.py",
    "tests/ledgerd/records/vault/old_tables/test_party_index.py",
    "tests/ledgerd/records/vault/test_vault_model.py::test_a_killed_vault_shows_the_state_before_or_after_the_operation",
    "tests/ledgerd/pairs/test_generated_calls.py",
    "tests/ledgerd/rating/decks/workbook/test_origins.py",
    "tests/ledgerd/rating/schedule/test_schedule.py::test_any_uploads_corrections_and_undos_give_the_rates_of_the_model",
)
"""Files and tests that take several seconds each. Continuous integration runs them, and the default tier does not."""
ONE_CASE_BY_DEFAULT = (
    "tests/ledger/test_codec.py",
    "tests/ledgerd/audit/",
    "tests/ledgerd/carrier/",
    "tests/ledgerd/file_checks/",
    "tests/ledgerd/agent/",
    "tests/ledgerd/base/kafka/",
    "tests/ledgerd/cdr/",
    "tests/ledgerd/records/",
    "tests/ledgerd/setup/config/",
    "tests/ledgerd/rating/",
)
"""Where cases add up to minutes. The default tier runs one case of each test, and continuous integration all."""
SAMPLED_WHEN_QUICK = (
    "tests/ledgerd/file_checks/",
    "tests/ledgerd/rating/decks/",
    "tests/ledgerd/audit/",
    "tests/ledgerd/carrier/billing/",
    "tests/ledgerd/carrier/settlement/",
    "tests/ledgerd/cli/",
    "tests/ledgerd/call_verification/service/",
    "tests/model/",
)
"""The directories that take the most time. The quick tier runs one test of each file there."""
QUICK_EXAMPLES = 5
"""The number of examples of each property in the quick tier."""


def is_unit_test(node_id: str) -> bool:
    return not node_id.startswith(OTHER_THAN_UNIT_TESTS)


def pytest_addoption(parser: pytest.Parser) -> None:
    text = "quick, default, ci or full (the default). If paths are given, only quick leaves any of their tests out."
    parser.addoption("--tier", choices=[*ADDED_TESTS, "full"], default="full", help=text)


def _added_tests(config: pytest.Config) -> tuple[str, ...] | None:
    """Return what the tier adds to the unit tests; None for the full tier, or if the user has named paths."""
    has_paths = config.args_source == pytest.Config.ArgsSource.ARGS
    return None if has_paths else ADDED_TESTS.get(config.getoption("tier"))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Leave out the files that a tier does not need: importing them takes seconds."""
    added = _added_tests(config)
    if added is None:
        return None
    name = collection_path.relative_to(config.rootpath).as_posix() + ("/" if collection_path.is_dir() else "")
    is_needed = is_unit_test(name) or any(test.startswith(name) for test in (*added, SIMULATIONS))
    return None if is_needed else True


@pytest.hookimpl(tryfirst=True)  # before xdist appends the group to each node id
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    kept, added = items, _added_tests(config)
    if added is not None:
        if missing := {*added, *COSTLY_UNIT_TESTS}.difference(*map(_names_of, items)):
            raise pytest.UsageError(f"tests/plugins/tiers.py lists tests that were not collected: {sorted(missing)}")
        kept = [item for item in _select_unit_tests(items, config.getoption("tier")) if is_unit_test(item.nodeid)]
        kept += first_cases(item for item in items if item.nodeid.startswith(SIMULATIONS))
        kept += [item for item in items if not _names_of(item).isdisjoint(added)]
    if config.getoption("tier") == "quick":
        kept = first_cases(item for item in kept if not _is_slow(item))
        for item in kept:
            _limit_examples(item)
    chosen = set(kept)
    config.hook.pytest_deselected(items=[item for item in items if item not in chosen])
    items[:] = [item for item in items if item in chosen]


def _names_of(item: pytest.Item) -> set[str]:
    """Return what selects a test: its file, its function, or its case."""
    return {item.nodeid.partition("::")[0], item.nodeid.partition("[")[0], item.nodeid}


def _select_unit_tests(items: list[pytest.Item], tier: str) -> list[pytest.Item]:
    fast = [item for item in items if not _is_slow(item)]
    if tier != "quick":
        kept = fast + first_cases(item for item in items if _is_slow(item) and hasattr(item, "callspec"))
        return kept if tier == "ci" else _leave_costly_to_ci(kept)
    first_of_file = {item.path: item for item in reversed(fast)}
    return [item for item in fast if not item.nodeid.startswith(SAMPLED_WHEN_QUICK) or item is first_of_file[item.path]]


def _leave_costly_to_ci(items: list[pytest.Item]) -> list[pytest.Item]:
    cheap = [item for item in items if _names_of(item).isdisjoint(COSTLY_UNIT_TESTS)]
    first = set(first_cases(cheap))
    return [item for item in cheap if item in first or not item.nodeid.startswith(ONE_CASE_BY_DEFAULT)]


def _is_slow(item: pytest.Item) -> bool:
    return item.get_closest_marker("slow") is not None


def first_cases(items: Iterable[pytest.Item]) -> list[pytest.Item]:
    """Return one case of each test."""
    first = {}
    for item in items:
        first.setdefault(item.nodeid.partition("[")[0], item)
    return list(first.values())


def _limit_examples(item: pytest.Item) -> None:
    """Limit the examples of a property or state machine. A profile would not change those that set their own number."""
    machine = getattr(item, "cls", None)
    if hasattr(machine, "settings"):
        holder, name = machine, "settings"
    else:
        holder, name = getattr(item, "function", None), "_hypothesis_internal_use_settings"
    own = getattr(holder, name, None)
    if own is not None and own.max_examples > QUICK_EXAMPLES:
        setattr(holder, name, settings(own, max_examples=QUICK_EXAMPLES))
