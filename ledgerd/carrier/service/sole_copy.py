"""The repair of a chain that no other node has, such as the carrier's chain.

Its blocks cannot be fetched again. The accounts and the router would still count the calls of lost blocks, and refuse
their CDRs as duplicates, so its store is restored only together with them.

Source: docs/operate/runbook.md, "The store is damaged".
"""

from contextlib import closing
from pathlib import Path
from typing import Final

from consensus.rows import read_final_point, read_unfinal_ids
from ledger.errors import StoreDamaged, StoreError
from ledger.storage.durable_files import is_present
from ledger.storage.leveldb import LevelStore
from ledgerd.carrier.billing.legs.call_database import FILE_NAME, open_read_only
from ledgerd.carrier.installation.directory import Chain

RESTORE_EVERYTHING: Final = (
    "No other node has this chain, so stop the service, move the carrier's directory aside, and restore all of it "
    "with ledgerctl restore. See docs/operate/backup.md, Restore"
)


def is_sole_copy(chain: Chain) -> bool:
    """Return whether a chain has own accounts, and runs on no other machine. Raises ConfigError."""
    return (chain.is_carriers_own or chain.has_single_account) and not chain.read_settings().peers


def check_no_block_is_lost(chain: Chain) -> None:
    """Raise StoreDamaged if the accounts have read blocks that a sole copy lacks.

    Blocks. Call it while the chain is stopped, because its node would seal other blocks at these heights.
    """
    path = chain.settlement / FILE_NAME
    if not (is_sole_copy(chain) and is_present(path)):
        return
    try:
        with open_read_only(path) as tables:
            read_height = tables.read_position().height
        head_height = _read_head_height(chain.data)
    except StoreError:
        # The node and the settlement service report or repair what they cannot open.
        return
    if head_height < read_height:
        raise StoreDamaged(
            "the store lacks blocks that the accounts have read",
            where=str(chain.data),
            expected=f"blocks up to height {read_height}",
            actual=f"height {head_height}",
            hint=RESTORE_EVERYTHING,
        )


def _read_head_height(data: Path) -> int:
    if not is_present(data / "db"):
        return 0
    with closing(LevelStore(data)) as store:
        final = read_final_point(store)
        return (0 if final is None else final.height) + len(read_unfinal_ids(store))
