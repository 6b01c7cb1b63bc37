"""Checks that a restored backup has each chain, vault and spool that its configuration implies, and none is outdated.

The other checks of a backup read the stores that it has, and so cannot notice a directory that is gone.

A backup copies a spool's vault before the spool, the router before the chains, and a settlement database before its
node. So a part that is behind in the ways tested here was lost or replaced, and did not just change during the copy.

Source: docs/operate/backup.md, "Back up and restore".
"""

from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from consensus.held_blocks import read_held_blocks
from consensus.rows import read_dropped_blocks, read_final_point, read_unfinal_ids
from consensus.snapshot_reader import FinalBlock, read_final_block
from ledger.errors import LedgerError, StoreDamaged
from ledger.genesis import Genesis
from ledger.state.state import State
from ledger.state.transition import block_time_ms
from ledger.storage.durable_files import is_directory, is_present
from ledger.storage.leveldb import LevelStore
from ledgerd.agent.delivery.outbox import Outbox
from ledgerd.agent.delivery.routed_batches import read_last_batch
from ledgerd.audit.archive.archive_file import ARCHIVE_SUFFIX, HEIGHTS_PER_FILE
from ledgerd.audit.unchecked import Unchecked
from ledgerd.backup.books_gap import read_books_gap
from ledgerd.backup.installation import BOOKS_LOG_FILE, SETTLEMENT_DATABASE, has_no_peer
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.base.runtime.spool_files import ROUTER_COPIES, read_cursor, spool_id
from ledgerd.base.runtime.spool_gap import read_gap
from ledgerd.carrier.audit.coverage import find_partners_without_chain
from ledgerd.carrier.billing.journal.own_accounts import OwnAccounts
from ledgerd.carrier.billing.legs.call_database import open_read_only
from ledgerd.carrier.billing.legs.erased_calls import FILE_PREFIX
from ledgerd.carrier.installation.books_log import BooksLog
from ledgerd.carrier.installation.chain_list import CHAIN_LIST_FILE, find_lost_chains
from ledgerd.carrier.installation.checkpoints import BooksBehind, next_books_range
from ledgerd.carrier.installation.directory import Carrier, Chain
from ledgerd.carrier.mediation.routed_calls.manifests import ManifestLog
from ledgerd.carrier.mediation.router.recovery.table_copies import read_last_manifest, read_noted_manifest
from ledgerd.records.vault.vault import Vault

Checks = dict[Path, Callable[[], object]]
"""By the path that each is about. Each raises LedgerError if it fails."""
_OUTDATED: Final = "the vault is older than the calls that it was given"
_BOOKS_BEHIND: Final = (
    "the books lack entries that the chain has anchored; restore them, or repeat them and run ledgerctl books confirm"
)


@dataclass
class Coverage:
    """What a backup was to contain, and what the check of its copy has left out. Paths are those of the copy.

    Attributes:
        with_chain: whether it was to contain the blocks that a node can fetch again.
        not_checked: for the verdict's line.
        warnings: what the user should do about some of those.
        absent: what the configuration implies but does not exist, which is no fault before its first use.
        last_blocks_ms: the time of the last final block of each open chain.
        noted_manifests: by a carrier's original directory, the last manifest of its router before the backup began.
    """

    with_chain: bool = True
    not_checked: list[Unchecked] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    absent: list[Path] = field(default_factory=list)
    last_blocks_ms: list[int] = field(default_factory=list)
    noted_manifests: dict[Path, int] = field(default_factory=dict)

    def note_manifests(self, directories: Iterable[Path]) -> None:
        """Note how far each router has come. Call it before the backup, which omits the file that says so."""
        self.noted_manifests = {home.resolve(): read_noted_manifest(home / ROUTER_COPIES) for home in directories}

    def skip(self, subject: str, warning: str = "") -> None:
        """Note something that the backup lacks, or that could not be checked."""
        self.not_checked.append(Unchecked(subject))
        self.warnings += [warning] if warning else []

    def rename(self, original_of: Callable[[str], str]) -> None:
        """Replace the paths of the copy with the original ones."""
        self.not_checked = [Unchecked(original_of(item.what)) for item in self.not_checked]
        self.warnings = list(map(original_of, self.warnings))
        self.absent = [Path(original_of(str(path))) for path in self.absent]


def open_for_reading(data: Path) -> LevelStore:
    """Open the copy of a store without writing to its segments, which may be links into a snapshot."""
    return LevelStore(data, create=False, reserve_bytes=0, bodies_from=data)


def checks_of_contents(carrier: Carrier, original: Path, coverage: Coverage) -> Checks:
    """Return the checks that the copy of a carrier's directory has all its parts."""
    checks: Checks = {}
    reasons = dict.fromkeys(find_lost_chains(carrier.path), f"{CHAIN_LIST_FILE} names it")
    reasons |= {partner: f"{partner} has trunks" for partner in find_partners_without_chain(carrier.path, carrier.name)}
    for name, reason in reasons.items():
        coverage.absent.append(path := carrier.chains_path / name)
        coverage.skip(f"{path}, which does not exist although {reason}")
    if carrier.has_run:
        checks[carrier.spool] = partial(check_spool, carrier.spool, carrier.spool / "vault", carrier.secret)
        # A snapshot has that file itself.
        noted = coverage.noted_manifests.get(original.resolve(), read_noted_manifest(carrier.path / ROUTER_COPIES))
        checks[carrier.spool / "vault"] = partial(_check_manifests, carrier, noted)
    has_settings = is_present(carrier.agent_config) and carrier.agent_config.stat().st_size
    if not has_settings and any(carrier.spool.glob("watch/*")):
        coverage.absent.append(carrier.agent_config)
        coverage.skip(f"{carrier.agent_config}, which is missing or empty although sources have been read")
    for chain in carrier.stored_chains():
        if not chain.has_run:
            coverage.absent.append(chain.data)
            coverage.skip(f"{chain.data}, which does not exist before the chain's first start")
            continue
        checks[chain.data / "db"] = partial(_check_chain, chain, coverage)
        if chain.is_carriers_own:
            checks[chain.spool] = partial(_check_own_vault, chain)
            checks[chain.settlement] = partial(_check_erased_calls, chain)
            checks[carrier.path / BOOKS_LOG_FILE] = partial(_check_anchored_books, chain)
        elif not (chain.is_closed or chain.has_moved):
            checks[chain.spool] = partial(check_spool, chain.spool, chain.data / "vault", chain.member_secret)
        if is_directory(chain.data / "db") and not is_present(chain.settlement / SETTLEMENT_DATABASE):
            coverage.skip(f"{chain.settlement / SETTLEMENT_DATABASE}, which is missing and has to be rebuilt")
    return checks


def check_blocks(data: Path, coverage: Coverage, *, is_required: bool) -> None:
    """Raise StoreDamaged if a node's directory lacks its store. is_required: even with ``--no-chain``."""
    # Not the directory, which another check's attempt to open the store leaves behind.
    if is_present(data / "db" / "CURRENT"):
        return
    if coverage.with_chain or is_required:
        raise StoreDamaged("the chain's blocks are missing")
    coverage.skip(f"The blocks of {data}, left out by --no-chain")


def note_earlier_blocks(data: Path, coverage: Coverage) -> None:
    """Note the final blocks that a store has neither itself nor in its archive directory. Raises LedgerError."""
    with closing(open_for_reading(data)) as store:
        first_height = read_held_blocks(store).first_height
        kept_height = read_dropped_blocks(store).floor
    if first_height > 1:
        coverage.skip(f"The blocks up to {first_height - 1:,} of {data}, which the node does not have")
    if kept_height > first_height:
        archived = (kept_height - first_height + 1) // HEIGHTS_PER_FILE
        if len(list(data.glob(f"archive/*{ARCHIVE_SUFFIX}"))) < archived:
            coverage.skip(f"The archived blocks up to {kept_height - 1:,}, which are not all in {data / 'archive'}")


def note_last_block(data: Path, genesis: Genesis, coverage: Coverage) -> State | None:
    """Note the time of a store's last final block, and return the state after it, if there is one."""
    if (final := _read_last_block(data)) is None:
        return None
    coverage.last_blocks_ms.append(block_time_ms(genesis, final.sealed.header.slot))
    return final.state


def _read_last_block(data: Path) -> FinalBlock | None:
    with closing(open_for_reading(data)) as store, closing(store.view()) as view:
        return read_final_block(view)


def _check_anchored_books(chain: Chain) -> None:
    """Raise StoreDamaged if the books lack lines that the chain had anchored before they were copied."""
    carrier = chain.carrier
    entries_end_ms: int | None = None
    # A store, a log or a secret that cannot be read has a line of its own.
    with suppress(LedgerError):
        final = _read_last_block(chain.data)
        if final is not None and (anchor := final.state.entries_of("anchor").get(carrier.name)) is not None:
            anchored_ms = anchor.latest.books.time_ms
            try:
                next_books_range(BooksLog(carrier.path), anchor)
            except BooksBehind as error:
                entries_end_ms = error.from_ms
    if entries_end_ms is None:
        return
    # The books are copied before the chain, which may anchor more meanwhile. A restore opens a gap from the time of
    # that copy, whereas a service that finds its books behind opens one from their last entry.
    gap = read_books_gap(carrier.path)
    is_anchored_after_copy = (
        gap is not None and not gap.is_of_trunks and gap.from_ms != entries_end_ms and gap.from_ms <= anchored_ms
    )
    if not is_anchored_after_copy:
        raise StoreDamaged(_BOOKS_BEHIND)


def _check_manifests(carrier: Carrier, noted: int) -> None:
    """Raise StoreDamaged if the router's vault lacks manifests that it once had."""
    directory = carrier.spool / "vault"
    is_behind = False
    with suppress(LedgerError):
        if noted and _has_vault(directory):
            with closing(Vault(directory, read_secret(carrier.secret))) as vault:
                is_behind = read_last_manifest(vault) < noted
    if is_behind:
        raise StoreDamaged(_OUTDATED)


def _note_link_keys(chain: Chain, state: State, coverage: Coverage) -> None:
    has_agreement = any(chain.carrier.name in pair for pair in state.entries_of("agreement"))
    if has_agreement and not (is_present(chain.links) and chain.links.stat().st_size):
        coverage.absent.append(chain.links)
        coverage.skip(f"{chain.links}, which is missing or empty although the chain has an agreement")


def _check_erased_calls(chain: Chain) -> None:
    """Raise StoreDamaged unless the digits that price erased calls can be read. Nothing else has them."""
    journals = []
    # A secret or an account that cannot be read has a line of its own.
    with suppress(LedgerError):
        accounts = OwnAccounts(chain.settlement, read_secret(chain.member_secret), chain.carrier.name)
        journals = [account.journal for account in accounts.read().values()]
    for journal in journals:
        for file in journal.path.glob(FILE_PREFIX + "?" * 16):
            journal.read_file(file.name)


def _check_chain(chain: Chain, coverage: Coverage) -> None:
    check_blocks(chain.data, coverage, is_required=has_no_peer(chain.data))
    read_height = head_height = 0
    # A store or a database that is missing or cannot be opened has been dealt with by another check.
    with suppress(LedgerError):
        if is_present(database := chain.settlement / SETTLEMENT_DATABASE):
            with closing(open_for_reading(chain.data)) as store, open_read_only(database) as tables:
                final = read_final_point(store)
                head_height = (0 if final is None else final.height) + len(read_unfinal_ids(store))
                read_height = tables.read_position().height
        is_open = not (chain.is_closed or chain.has_moved)
        if is_open and (state := note_last_block(chain.data, chain.read_genesis(), coverage)) is not None:
            _note_link_keys(chain, state, coverage)
    if head_height < read_height:
        raise StoreDamaged(f"the chain ends at block {head_height:,}, but the accounts have read block {read_height:,}")


def check_spool(spool: Path, vault_directory: Path, secret: Path | None) -> None:
    """Raise StoreDamaged if a spool is missing, or if its vault lacks CDRs that the spool has passed on."""
    cursor = read_cursor(spool) if is_directory(spool) else None
    if cursor is None and not is_present(spool / "FORMAT"):
        raise StoreDamaged("the spool is missing")
    _check_no_lost_vault(spool)
    is_behind = False
    # A vault or a secret that cannot be read has a line of its own.
    with suppress(LedgerError):
        if cursor is not None and secret is not None and _has_vault(vault_directory):
            with closing(Vault(vault_directory, read_secret(secret))) as vault:
                is_behind = Outbox(vault).is_behind(spool_id(spool), cursor)
    if is_behind:
        raise StoreDamaged(f"{_OUTDATED}: {vault_directory}")


def _check_own_vault(chain: Chain) -> None:
    """Raise StoreDamaged if the vault of the carrier's chain lacks batches that the router has passed on."""
    _check_no_lost_vault(chain.spool)
    carrier = chain.carrier
    directories = carrier.spool / "vault", chain.data / "vault"
    is_behind = False
    with suppress(LedgerError):
        if all(map(_has_vault, directories)):
            with (
                closing(Vault(directories[0], read_secret(carrier.secret))) as of_router,
                closing(Vault(directories[1], read_secret(chain.member_secret))) as of_chain,
            ):
                is_behind = read_last_batch(of_chain) < ManifestLog(of_router).last_batch
    if is_behind:
        raise StoreDamaged(f"{_OUTDATED}: {chain.data / 'vault'}")


def _has_vault(directory: Path) -> bool:
    """Return whether a vault can be opened without creating it, which would hide its loss from the other checks."""
    database = directory / "vault.sqlite"
    return is_present(database) and database.stat().st_size > 0


def _check_no_lost_vault(spool: Path) -> None:
    """Raise StoreDamaged if a program has started with a new vault, so that only earlier backups have the old one."""
    # The gap that a restore adds has a beginning, and that of a lost vault has none.
    if (gap := read_gap(spool)) is not None and not gap.from_ms:
        raise StoreDamaged("its vault was lost or replaced; run ledgerctl doctor for the remedy")
