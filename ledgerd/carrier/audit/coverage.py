"""Finds the chains, vaults and days that an audit should have read, but that its source lacks.

Source: docs/audit/carrier-audit.md, "Limits".
"""

import tomllib
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from ledger.errors import LedgerError
from ledger.storage.durable_files import is_present
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.runtime.clock import format_time, now_ms
from ledgerd.carrier.audit.chains import ChainSummary
from ledgerd.carrier.audit.context import AuditContext
from ledgerd.carrier.audit.sources import CarrierFiles, ChainFiles, list_chains
from ledgerd.carrier.audit.units import ALL_DAYS
from ledgerd.carrier.installation.chain_list import CHAIN_LIST_FILE, find_lost_chains

FindExcessAge = Callable[[int, str], str]
"""Returns a sentence if a block of this time and description is too old; else an empty string."""
_TRUNKS_FILE: Final = "trunks.toml"


class _DeclaredTrunk(msgspec.Struct):
    partner: str


class _TrunksFile(msgspec.Struct):
    """The two ways in which ``trunks.toml`` names a partner."""

    partners: dict[str, object] = {}
    trunks: dict[str, _DeclaredTrunk] = {}


def check_coverage(context: AuditContext, find_excess_age: FindExcessAge) -> None:
    """Set up to when the audit holds, and note what lies beyond its source. Call it after all chains were read."""
    files = context.files
    findings = context.findings
    partners = list(find_partners_without_chain(files.root, files.name))
    for partner in partners:
        findings.skip(f"The chain with {partner}, which {_TRUNKS_FILE} names but chains/ does not have")
    for name in sorted(set(find_lost_chains(files.root)).difference(partners)):
        findings.skip(f"Chain {name}, which {CHAIN_LIST_FILE} names but chains/ does not have")
    if files.kind != "export" and not context.uses_vault:
        findings.skip("The vaults, because of --no-vault")
    for chain in find_chains_without_vault(files, context.report.chains) if context.uses_vault else ():
        findings.skip(f"The vault of chain {chain.name}, which is missing")
    if not files.chains:
        findings.skip("Calls, prices and statements, as there is no chain in chains/")
    by_name = {chain.name: chain for chain in files.chains}
    growing = [summary for summary in context.report.chains if _is_growing(files, by_name[summary.name])]
    for summary in growing:
        if excess := find_excess_age(summary.time_ms, "the last final block"):
            findings.fail("age", f"chain {summary.name}", excess)
    if context.report.chains:
        _check_days(context, growing)


def _check_days(context: AuditContext, growing: Sequence[ChainSummary]) -> None:
    first_day, last_day = context.period
    latest_ms = max(summary.time_ms for summary in context.report.chains)
    context.report.to_time_ms = latest_ms
    end_ms = (last_day + 1) * DAY_MS
    if context.period == ALL_DAYS:
        # The verdict says where the source ends. Only a backup stands for a directory that has grown since.
        end_ms = now_ms() // DAY_MS * DAY_MS if context.files.kind == "backup" else latest_ms
    if growing and latest_ms < end_ms:
        context.findings.skip(f"The time after the {context.files.kind}'s last block, dated {format_time(latest_ms)}")
    if growing and latest_ms < first_day * DAY_MS:
        context.findings.withhold_verdict(
            f"the period begins after the last block, dated {format_time(latest_ms)}. Audit a later backup or export"
        )
    for summary in growing:
        # Running chains seal a block at least every few minutes.
        if summary.time_ms < min(latest_ms - HOUR_MS, end_ms):
            context.findings.skip(f"Chain {summary.name} after its last block, dated {format_time(summary.time_ms)}")


def _is_growing(files: CarrierFiles, chain: ChainFiles) -> bool:
    """Return whether a chain may have got more blocks: it is not closed, and its account has not moved."""
    has_moved = files.own_chain is not None and chain.single_partner in files.own_chain.account_folders
    return not (has_moved or is_present(chain.closed_file))


def find_chains_without_vault(files: CarrierFiles, summaries: Sequence[ChainSummary]) -> list[ChainFiles]:
    """Return the chains that have records, but no vault. An export has no vaults, so none is missing."""
    with_records = {summary.name for summary in summaries if summary.records and files.kind != "export"}
    return [chain for chain in files.chains if chain.name in with_records and not chain.has_vault]


def find_partners_without_chain(home: Path, carrier: str) -> Iterator[str]:
    """Yield the partners that have trunks, but neither an account nor a chain, as before an invitation is accepted."""
    # The checks of these files report their damage.
    with suppress(OSError, ValueError, LedgerError):
        known = {carrier}
        for chain in list_chains(home, is_export=False):
            if tomllib.loads((chain.path / "chain.toml").read_text(encoding="utf-8-sig")).get("shared"):
                # Anyone may have joined it since its genesis.
                return
            known |= {chain.name, chain.single_partner, *chain.account_folders}
            known |= {member.member_id for member in chain.genesis.members}
        trunks = msgspec.convert(tomllib.loads((home / _TRUNKS_FILE).read_text(encoding="utf-8-sig")), _TrunksFile)
        yield from sorted({*trunks.partners, *(trunk.partner for trunk in trunks.trunks.values())} - known)
