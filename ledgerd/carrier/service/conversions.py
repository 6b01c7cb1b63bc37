"""Looks for data of release 1.3 when a chain starts, and imports a conversion only if there may be some."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from ledger.errors import LedgerError
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.installation.directory import Chain
from ledgerd.intake.agent.call_counts import REJECTED, CallCount, read_counts_since
from ledgerd.intake.vault.vault import Vault


def convert_rejected_counts(directory: Path, vault: Vault, moved: Iterable[CallCount]) -> None:
    """Convert a chain's counts of rejected calls. moved: the counts of former chains. Blocks; raises StoreError."""
    former = [*read_counts_since(vault, 0, (REJECTED,)), *(count for count in moved if count.outcome == REJECTED)]
    if former:
        from ledgerd.upgrades.from_1_3.former_counts import add_to_dead_letters

        add_to_dead_letters(directory, former)


def keep_erased_numbers(chain: Chain, vault: Vault) -> None:
    """Keep the digits that price the calls of erased persons. Blocks; after a failure, the next start tries again."""
    try:
        if any(erasure.kind == "subject" for erasure in vault.erasure.logged_erasures()):
            from ledgerd.upgrades.from_1_3.earlier_erasures import store_erased_digits

            store_erased_digits(chain, vault)
    except LedgerError as error:
        get_log("service").warning("settlement: reading calls failed", chain=chain.name, error=error.sentence())
