"""Detects the kind of a target of ``ledger-verify``, and finds the genesis file for it."""

import re
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from ledger.errors import ConfigError, LedgerError, StoreDamaged, config_errors
from ledgerd.cli.common.output import read_file
from ledgerd.cli.verify.auditor_files import genesis_summary, read_genesis
from ledgerd.cli.verify.trust_anchor import check_chain_id, expected_chain_id, find_own_genesis, note_genesis
from ledgerd.cli.verify.verify_audit import print_message

if TYPE_CHECKING:
    from ledger.genesis import Genesis
    from ledgerd.audit.archive.archive_file import ArchiveReader
    from ledgerd.audit.chain.source import AddArchivedBlocks, ChainSource

# Exit statuses: all checks passed, a check failed, no verdict is possible.
OK = 0
NOT_OK = 1
UNREADABLE = 2
_CHAIN_ID_PATTERN = re.compile(rb'(?:^ledgerd/|"chain_id"\s*:\s*")([0-9a-f]{64})')
"""Matches the chain id in a note or a receipt."""
_CLOSING_MAGIC = b"ledgerd closing\n"


def is_url(target: str) -> bool:
    """Return whether the target is the address of a node."""
    return target.lower().startswith(("http://", "https://"))


def is_remote_target(target: str) -> bool:
    """Return whether the target is in a remote store, which can only have archive files."""
    return "://" in target and not is_url(target)


def is_receipt(target: str) -> bool:
    """Return whether the target seems to be a receipt: a file that begins like JSON."""
    return _read_first_bytes(target).removeprefix(BOM_UTF8).lstrip().startswith(b"{")


def is_note(target: str) -> bool:
    """Return whether the target is a signed note: a file that begins with the name of a chain's transparency log."""
    return _read_first_bytes(target).startswith(b"ledgerd/")


def is_archive(target: str) -> bool:
    """Return whether the target is a file of archived blocks, or a closing archive."""
    return is_remote_target(target) or _read_first_bytes(target).startswith((b"ledgerd archive\n", _CLOSING_MAGIC))


def is_closing_archive(target: str) -> bool:
    """Return whether the target is what ``ledgerctl close`` writes."""
    return _read_first_bytes(target).startswith(_CLOSING_MAGIC)


@contextmanager
def open_archive_file(target: str) -> Iterator[ArchiveReader]:
    """Open an archive file, on this machine or elsewhere. Raises LedgerError."""
    from ledgerd.audit.archive.archive_file import ArchiveReader
    from ledgerd.audit.archive.storage import open_storage

    if is_remote_target(target):
        folder, _, name = target.rpartition("/")
        with open_storage(folder).open_archive(name) as archive:
            yield archive
    else:
        with Path(target).open("rb") as file:
            yield ArchiveReader(file, name=target)


def _read_first_bytes(target: str) -> bytes:
    """Return the first bytes of a file, none if it is not a file. Raises ConfigError."""
    path = Path(target)
    if is_url(target) or not path.is_file():
        return b""
    with config_errors("cannot be read", target), path.open("rb") as file:
        return file.read(64)


def open_source(target: str, archive: str = "", *, may_skip_blocks: bool = False) -> ChainSource:
    """Open a data directory, an export or a node as the source of a chain to audit. Raises ConfigError or StoreError.

    archive: the folder with the blocks that a data directory no longer has; by default its own folder ``archive``.
    may_skip_blocks: the caller may begin after the first block.
    """
    from ledgerd.audit.archive.archive_file import ARCHIVE_SUFFIX
    from ledgerd.audit.chain.deferred_node_source import DeferredNodeSource
    from ledgerd.audit.chain.export import MAGIC
    from ledgerd.audit.chain.source import DirectorySource, ExportSource, NodeSource

    path = Path(target)
    if path.is_dir() and not is_url(target):
        if any(path.glob(f"*{ARCHIVE_SUFFIX}")):
            raise ConfigError(
                "this directory contains archive files",
                where=target,
                hint="Specify one file; each is verified separately",
            )
        return DirectorySource(path, with_archive=_archive_opener(archive))
    if archive:
        raise ConfigError(
            "this option only applies to data directories",
            where="--archive",
            hint="Run the command again without it",
        )
    if is_url(target):
        return DeferredNodeSource(target) if may_skip_blocks else NodeSource(target)
    try:
        file = path.open("rb")
        begin = file.peek(len(MAGIC))
    except OSError as error:
        hint = "A node address must begin with http:// or https://" if ":" in target else ""
        raise ConfigError(f"cannot be read: {error.strerror}", where=target, hint=hint) from None
    if not begin.startswith(MAGIC[:8]) or begin.startswith(_CLOSING_MAGIC):
        file.close()
        raise ConfigError(
            "unrecognised audit target",
            where=target,
            expected="a data directory, an export, an archive, a node address, or a receipt",
            hint=_hint_for(begin),
        )
    return ExportSource(file, name=target)


def check_kind(target: str, is_kind: Callable[[str], bool], name: str) -> None:
    """Raise ConfigError if a file is not of the kind that a subcommand checks.

    name: describes the kind, such as "a receipt".
    """
    if is_kind(target):
        return
    with config_errors("cannot be read", target), Path(target).open("rb") as file:
        begin = file.read(64)
    raise ConfigError(f"the file is not {name}", where=target, hint=_hint_for(begin))


def _hint_for(begin: bytes) -> str:
    """Return a hint for a file of another kind than expected, by its first bytes."""
    from ledgerd.audit.chain.export import MAGIC
    from ledgerd.backup.backup_file import INFO_NAME

    kinds = {b"{": "receipt", b"ledgerd/": "note", b"ledgerd archive\n": "archive", MAGIC: "chain", b"PAR1": "export"}
    for magic, subcommand in (kinds | {_CLOSING_MAGIC: "archive"}).items():
        if begin.removeprefix(BOM_UTF8).lstrip().startswith(magic):
            return f"Use ledger-verify {subcommand}"
    if begin.startswith((BOM_UTF16_LE, BOM_UTF16_BE)):
        return "The file is encoded as UTF-16. Save it as UTF-8"
    if begin.startswith(INFO_NAME.encode()):
        return "This is a backup file. Restore it to a new directory with ledgerctl restore, and audit that directory"
    return ""


def _archive_opener(archive: str) -> AddArchivedBlocks:
    from ledgerd.audit.archive.storage import FolderStorage, open_storage
    from ledgerd.node.core.store_with_archive import StoreWithArchive

    place = open_storage(archive) if archive else None
    return lambda store, chain_id, path: StoreWithArchive(store, chain_id, place or FolderStorage(path / "archive"))


def load_genesis(source: ChainSource | None, target: str, genesis_file: Path | None) -> Genesis:
    """Return the genesis for a target: from ``genesis_file`` if given, else from the target or a file next to it.

    Unless the auditor's anchor confirms the latter, the command gives no verdict. Raises OtherChain.
    """
    genesis = _find_genesis(source, target, genesis_file)
    note_genesis(genesis, is_named=genesis_file is not None)
    return genesis


def _find_genesis(source: ChainSource | None, target: str, genesis_file: Path | None) -> Genesis:
    from ledger.codec import decode
    from ledger.genesis import Genesis, chain_id_of, check_genesis

    carried = source.genesis() if source is not None else None
    if genesis_file is None and carried is not None:
        try:
            genesis = decode(carried, Genesis)
            check_genesis(genesis)
        except LedgerError as error:
            raise StoreDamaged(f"the embedded genesis is invalid: {error}", where=target) from None
        print_message(f"genesis: embedded in {target}; chain {chain_id_of(genesis).hex()}")
        return genesis
    path = genesis_file or _own_genesis_of(target) or next((p for p in genesis_candidates(target) if p.is_file()), None)
    if path is None:
        raise ConfigError(
            "a genesis file is required", where="--genesis", hint="Specify the chain's genesis.json with --genesis FILE"
        )
    genesis = read_genesis(path)
    chain_id = chain_id_of(genesis).hex()
    print_message(f"genesis: {genesis_summary(path, genesis) if genesis_file is None else f'{path}; chain {chain_id}'}")
    if genesis_file is None:
        _check_genesis_matches(target, path, chain_id)
    return genesis


def _own_genesis_of(target: str) -> Path | None:
    """Return the auditor's own genesis file for the chain that ``--chain-id`` or else the target names, if any."""
    chain_id = expected_chain_id() or _read_chain_id(target)
    return find_own_genesis(chain_id) if chain_id else None


def _check_genesis_matches(target: str, path: Path, chain_id: str) -> None:
    """Raise ConfigError if a genesis file that the user did not name belongs to another chain than the target.

    Checked with another chain's genesis, a valid target would seem invalid.
    """
    stated = _read_chain_id(target)
    if stated:
        check_chain_id(stated)
    elif expected_chain_id():
        stated = expected_chain_id()
    if stated and stated != chain_id:
        raise ConfigError(
            f"no genesis file was specified, and {path} belongs to a different chain",
            where=target,
            expected=chain_id,
            actual=stated,
            hint="Specify a trusted genesis file with --genesis FILE",
        )


def _read_chain_id(target: str) -> str:
    """Return the chain id in a receipt, an archive, or a signed note of the transparency log; empty if it has none."""
    if is_archive(target) and not is_closing_archive(target):
        with open_archive_file(target) as archive:
            return archive.span.chain_id.hex()
    if not is_receipt(target) and not is_note(target):
        return ""
    from ledgerd.client.receipt_file import RECEIPT_BYTES_MAX

    stated = _CHAIN_ID_PATTERN.search(read_file(target, bytes_max=RECEIPT_BYTES_MAX))
    return stated[1].decode() if stated is not None else ""


def genesis_candidates(target: str) -> list[Path]:
    """Return the paths where a target's genesis file may be."""
    if is_url(target):
        return []
    if is_remote_target(target):
        return [Path("genesis.json")]
    path = Path(target)
    inside = [path, path / "dev"] if path.is_dir() else []
    return [folder / "genesis.json" for folder in (*inside, path.absolute().parent, Path())]
