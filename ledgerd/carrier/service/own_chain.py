"""Creates the carrier's own chain, and says which partners have an account on it."""

import tempfile
from pathlib import Path
from typing import Final

import msgspec

from ledger.genesis import VERSION_SHARED
from ledger.state.anchors import ANCHORS_SINCE
from ledger.storage.durable_files import is_present, sync_directory
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import make_private_directory, read_secret
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.installation.directory import Carrier, Chain, ChainKeys, ChainSettings
from ledgerd.carrier.installation.own_chains import ACCOUNTS_DIRECTORY, account_folders
from ledgerd.carrier.mediation.routed_calls.table import HISTORY_MS
from ledgerd.setup.founding import DEFAULT_PARAMETERS, Founder, make_genesis

RECORD_WINDOW_MS: Final = HISTORY_MS + DAY_MS
"""How old a call may be when it is recorded on the carrier's chain: the most that the protocol allows."""
PARAMETERS: Final = msgspec.structs.replace(DEFAULT_PARAMETERS, epoch_slots=120, record_window_ms=RECORD_WINDOW_MS)
"""A restored node that has no peer to ask does not sign for an epoch, so the epoch is short."""


def found_own_chain(carrier: Carrier, name: str, keys: ChainKeys, settlement: Path | None = None) -> Chain:
    """Create a chain that has only this carrier. settlement: a folder to move into it. Raises ConfigError."""
    founder = Founder(
        carrier.name, 100, keys.node.public_key, keys.submit.public_key, carrier.read_govern_public_key(), ""
    )
    version = ANCHORS_SINCE if name == carrier.own_chain.name else VERSION_SHARED
    genesis = make_genesis(name[:32], [founder], genesis_time_ms=now_ms(), parameters=PARAMETERS, version=version)
    return carrier.add_chain(name, genesis, keys, ChainSettings(), settlement)


def ensure_own_chain(carrier: Carrier) -> Chain:
    """Return the carrier's chain, and create it if necessary. Needs the lock of the invitations; raises LedgerError."""
    chain = carrier.own_chain
    if not is_present(chain.path):
        with tempfile.TemporaryDirectory(prefix=".", dir=carrier.chains_path) as staging:
            settlement = Path(staging, "settlement")
            make_private_directory(settlement)
            make_private_directory(settlement / ACCOUNTS_DIRECTORY)
            sync_directory(settlement)
            found_own_chain(carrier, chain.name, ChainKeys.generate(), settlement)
    return chain


def has_own_account(carrier: Carrier, partner: str) -> bool:
    """Return whether the directory has an account with a partner that has not been removed. Raises StoreError."""
    return partner in account_folders(carrier.own_chain.settlement) and not is_account_removed(carrier, partner)


def is_account_removed(carrier: Carrier, partner: str) -> bool:
    """Return whether a partner had an account that has been removed. Raises StoreError."""
    chain = carrier.own_chain
    folder = account_folders(chain.settlement).get(partner)
    return folder is not None and OwnJournal(folder, read_secret(chain.member_secret)).listing.standing == "removed"
