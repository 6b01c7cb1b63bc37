"""``ledgerctl backup`` and ``restore``: copies of everything that a carrier cannot get back, made while it runs."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import IO, TYPE_CHECKING, Annotated

import typer

from ledger.errors import ConfigError, LedgerError, StoreDamaged, config_errors
from ledger.storage.durable_files import disk_errors, sync_directory
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.runtime.keys.passphrases import KEYS, PASSPHRASE_REQUIRED, without_prompts
from ledgerd.base.runtime.keys.protected_files import is_governance_key, try_to_unlock
from ledgerd.base.runtime.spool_gap import EXPIRED_SUFFIX, GAP_FILE, read_gap
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.passphrase_options import PassphraseFile
from ledgerd.node.backup.backup import check_backup, restore_single_backup, write_backup
from ledgerd.node.backup.backup_file import BackupReader
from ledgerd.node.backup.books_gap import REMEDY, read_books_gap
from ledgerd.node.backup.files_to_copy import CLOSED_FILE, DAMAGED_STORE
from ledgerd.node.backup.installation import PACKAGE_DIRECTORIES, SETTLEMENT_DATABASE, Installation, kind_of
from ledgerd.node.backup.whole_backup import restore_targets, restore_whole_backup, write_whole_backup
from ledgerd.setup.carrier_location import STANDBY_COPY, home_path, is_in_use, is_initialised, is_standby

if TYPE_CHECKING:
    from ledgerd.carrier.installation.directory import Carrier

_WriteBackup = Callable[[IO[bytes]], list[StoreDamaged]]
"""Writes a backup, and returns the damage that it has noticed."""


def backup(
    directory: Annotated[
        str, typer.Argument(metavar="[DIRECTORY]", help="Directory to back up. [default: the whole installation]")
    ],
    destination: Annotated[
        str, typer.Argument(metavar="FILE", help="The file to write; - for standard output.", show_default=False)
    ] = "",
    include: Annotated[
        list[Path] | None, typer.Option(metavar="DIR", help="An additional directory to back up; may be repeated.")
    ] = None,
    home: Home = None,
    chain: Annotated[
        bool,
        typer.Option(
            "--chain/--no-chain", help="Use --no-chain to omit data that a node can fetch again from its peers."
        ),
    ] = True,
    force: Annotated[bool, typer.Option("--force", help="Replace an existing file.")] = False,
    *,
    passphrase_file: PassphraseFile = None,
) -> None:
    """Back up chains, settlement, vaults, spools, keys and configuration. Services may keep running.

    Example: ledgerctl backup /mnt/backup/carrier.backup

    The file contains your keys and all private fields, which anyone with the file can read unless the keys have a
    passphrase. If DIRECTORY is the data directory of one node or agent, only its data is copied. To verify the backup,
    it is restored into a temporary directory beside FILE, or in $TMPDIR. Encrypted keys and their vaults are verified
    only if you give the passphrase.
    """
    if not destination and Path(directory).is_dir():
        raise ConfigError("the name of the backup file is required", where="FILE")
    directories = [*([Path(directory)] if destination else _default_directories(home)), *(include or ())]
    destination = destination or directory
    KEYS.use_file(passphrase_file or KEYS.file or _configured_passphrase_file(directories))
    is_unlocked = _unlock(directories)
    with disk_errors(destination, names_file=True), without_prompts():
        contents, write = _plan_backup(directories, destination, with_chain=chain)
        if destination == "-":
            damage = [*write(sys.stdout.buffer), *_incomplete_statements(directories)]
            typer.echo(f"{contents}: written, but not verified", err=True)
            _fail_if_any(_as_lines(damage), "standard output")
            return
        path = Path(destination)
        files, is_complete = _write_and_verify(path, write, directories[0], force=force)
    verdict = (
        "verified" if is_unlocked and is_complete else "verified except for encrypted data: no passphrase was given"
    )
    typer.echo(f"{destination}: {contents}, {files:,} files, {path.stat().st_size / 1000000.0:,.1f} MB, {verdict}")


def _configured_passphrase_file(directories: list[Path]) -> Path | None:
    """Return the ``passphrase_file`` in a node's or agent's configuration, if that file is readable."""
    from ledgerd.intake.config.options import read_toml

    for config in (directory / name for directory in directories for name in ("node.toml", "agent.toml")):
        # The verification reports a damaged configuration.
        with suppress(LedgerError):
            name = read_toml(config).get("passphrase_file") if config.is_file() else None
            if isinstance(name, str) and os.access(config.parent / name, os.R_OK):
                return config.parent / name
    return None


def _unlock(directories: list[Path]) -> bool:
    """Return whether the passphrases of all protected directories are known. Raises ConfigError if one is wrong."""
    # The data directory of a node or agent has no keys.
    with_keys = [path / STANDBY_COPY if is_standby(path) else path for path in directories if not kind_of(path)]
    return all(map(try_to_unlock, with_keys))


def _incomplete_statements(directories: list[Path]) -> list[StoreDamaged]:
    from ledgerd.carrier.audit.completeness import find_incomplete_statements

    return [damage for home in filter(is_initialised, directories) for damage in find_incomplete_statements(home)]


def _as_lines(damage: list[StoreDamaged]) -> list[str]:
    return [f"{error.where}: {error.summary()}" for error in damage]


def _fail_if_any(problems: list[str], backup_name: str) -> None:
    """Raise StoreDamaged after listing the problems. The backup is kept, because it has everything else."""
    for problem in dict.fromkeys(problems):
        typer.echo(problem, err=True)
    if problems:
        hint = "Keep your earlier backups, and restore damaged files from them. See docs/operate/runbook.md"
        raise StoreDamaged("the backup was written, but failed verification", where=backup_name, hint=hint)


def _default_directories(home: Path | None) -> list[Path]:
    """Return the carrier's directory, or else those of the Debian package. Raises ConfigError if there are none."""
    if is_initialised(home_path(home)) or is_standby(home_path(home)):
        return [home_path(home)]
    found = [] if is_in_use(home) else [path for path in PACKAGE_DIRECTORIES if path.exists()]
    if not found:
        hint = (
            "Specify the carrier's directory with --home, or list the directories to back up: ledgerctl "
            "backup DIR FILE --include DIR"
        )
        raise ConfigError("no installation was found", where=str(home_path(home)), hint=hint)
    return found


def _plan_backup(directories: list[Path], destination: str, *, with_chain: bool) -> tuple[str, _WriteBackup]:
    """Return a description of the backup, and a function that writes it. Raises ConfigError, OSError."""
    first = directories[0]
    if any(map(is_standby, directories)):
        from ledgerd.carrier.standby.follower import write_backup_of_copy

        if len(directories) > 1 or not with_chain:
            raise ConfigError("--include and --no-chain cannot be used on a standby")
        return f"standby {first}", partial(write_backup_of_copy, first)
    if len(directories) == 1 and (kind := kind_of(first)) and not (first / CLOSED_FILE).exists():
        return f"{kind} {first}", lambda file: write_backup(first, file, with_chain=with_chain, now_ms=now_ms())
    found = Installation(directories)
    counts = {"chain": len(found.nodes), "agent": len(found.agents), "settlement database": len(found.settlements)}
    if not any(counts.values()) and not is_initialised(first) and not any(one.name == "keys" for one in found.files):
        raise ConfigError("the directory contains no node, agent or settlement data", where=str(first))
    if destination != "-" and found.name_of(Path(destination).parent) is not None:
        hint = "Write it to another disk or machine"
        raise ConfigError("the backup file is inside a directory that is being backed up", where=destination, hint=hint)
    parts = ", ".join(format_count(count, name) for name, count in counts.items())
    return f"{' '.join(map(str, found.roots))} ({parts})", lambda file: write_whole_backup(
        found, file, copy_database=_copy_database, with_chain=with_chain, now_ms=now_ms()
    )


def _copy_database(folder: Path) -> Path:
    # Imported late: it loads the whole settlement service.
    from ledgerd.carrier.account_pages.database_socket import DatabaseRequest, request_database
    from ledgerd.carrier.billing.legs.damaged_database import is_damage

    try:
        return folder / request_database(folder, DatabaseRequest(copy=True, allows_open_moves=True)).copy
    except LedgerError as error:
        if is_damage(error):
            raise StoreDamaged(error.what, where=str(folder / SETTLEMENT_DATABASE)) from None
        raise


def _write_and_verify(path: Path, write: _WriteBackup, source: Path, *, force: bool) -> tuple[int, bool]:
    """Write a backup, which gets its name only after it was checked.

    Returns its number of files, and False if a missing passphrase has prevented some checks.
    """
    from ledgerd.doctor.backup_check import find_damage

    if path.exists() and not force:
        raise ConfigError("already exists", where=str(path), hint="Choose another name, or use --force")
    if not path.parent.is_dir():
        raise ConfigError("no such directory", where=str(path.parent), hint="Create it first")
    draft = path.with_name(f"{path.name}.part")
    try:
        draft.unlink(missing_ok=True)
        draft.touch(mode=0o600)
        with draft.open("wb") as file:
            problems = _as_lines(write(file))
            file.flush()
            os.fsync(file.fileno())
        with draft.open("rb") as file:
            files = check_backup(file, name=str(draft))
        try:
            problems += find_damage(draft, source, lambda text: typer.echo(f"warning: {text}", err=True))
        except OSError as error:
            problems.append(f"cannot restore the backup into a temporary directory: {error}")
        unchecked = [line for line in problems if PASSPHRASE_REQUIRED in line]
        problems = [line for line in problems if line not in unchecked]
        if problems and path.exists():
            # The earlier backup may be the only intact one.
            path = path.with_name(f"{path.name}.unverified")
        draft.replace(path)
        sync_directory(path.parent)
    finally:
        draft.unlink(missing_ok=True)
    _fail_if_any(problems, str(path))
    # A backup is made without the passphrase of the governance key.
    return files, all(is_governance_key(Path(line.partition(": ")[0])) for line in unchecked)


def restore(
    source: Annotated[str, typer.Argument(metavar="FILE", help="Backup file; - for standard input.")],
    directory: Annotated[
        Path | None, typer.Argument(help="A new or empty directory. [default: the original location]")
    ] = None,
) -> None:
    """Restore a backup.

    Stop the services first, on every machine. A restored node does not sign until it has established what it signed
    after the backup. This takes two minutes on a chain with two or three members, and otherwise one epoch.

    Example: ledgerctl restore /mnt/backup/carrier.backup
    """
    with ExitStack() as stack:
        with config_errors("cannot be read", source):
            file = sys.stdin.buffer if source == "-" else stack.enter_context(Path(source).open("rb"))
        reader = BackupReader(file, name="standard input" if source == "-" else source)
        if reader.about.roots:
            targets = restore_targets(reader.about, directory)
            restore_whole_backup(reader, targets, now_ms=now_ms())
        elif directory is None:
            raise ConfigError(
                f"a target directory is required to restore a single {reader.about.kind}", where="DIRECTORY"
            )
        else:
            targets = [directory]
            restore_single_backup(reader, directory)
    made = f"{datetime.fromtimestamp(reader.about.made_ms // 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"
    typer.echo(f"{' '.join(map(str, targets))}: {reader.about.kind} as of {made}")
    for target in targets:
        for remains in target.rglob(DAMAGED_STORE):
            typer.echo(
                f"warning: {remains.parents[1]} was damaged, and lacks blocks; its files are in {remains}", err=True
            )
    if any(map(is_initialised, targets)):
        typer.echo(f"Start the services, and run ledgerctl doctor to see which CDRs since {made} you need to resend.")
    elif reader.about.roots:
        typer.echo(f"Start the services, and resend the CDRs since {made}. No call is counted twice.")
    for gap in filter(None, map(read_books_gap, targets)):
        typer.echo(f"{gap.text}. {REMEDY} with ledgerctl books confirm.")


def resent(
    home: Home = None,
    spool: Annotated[
        Path | None, typer.Option(metavar="DIR", help="The spool of an agent outside a carrier's directory.")
    ] = None,
) -> None:
    """Confirm that you have resent the CDRs that were missing after a restore, or that Kafka deleted unread.

    The doctor names the interval to resend, and reports it until you run this command. The command lists any erased
    calls whose copies may no longer be recognised.

    Example: ledgerctl resent
    """
    from ledgerd.carrier.installation.activity import record_activity
    from ledgerd.carrier.installation.books_log import RESENT_ACTIVITY
    from ledgerd.carrier.installation.directory import Carrier

    carrier = None
    if spool is None:
        carrier = Carrier.open(home)
        spools = [carrier.spool, *(chain.spool for chain in carrier.chains())]
        if read_gap(carrier.own_chain.spool) is not None:
            record_activity(carrier, "books", RESENT_ACTIVITY)
    elif kind_of(spool) == "agent":
        spools = [spool]
    else:
        raise ConfigError("spool not found", where=f"--spool {spool}", expected="an agent's spool directory")
    incomplete = [directory / GAP_FILE for directory in spools if read_gap(directory) is not None]
    incomplete += spools[0].glob(f"watch/*{EXPIRED_SUFFIX}")
    for file in incomplete:
        with disk_errors(file):
            file.unlink()
    typer.echo("The missing CDRs are marked as resent." if incomplete else "No CDRs are marked as missing.")
    if carrier is not None:
        _warn_of_unrecognised(carrier)


def _warn_of_unrecognised(carrier: Carrier) -> None:
    """List the erased calls that may be billed again. Source: docs/operate/runbook.md, "A file is damaged"."""
    import msgspec

    from ledgerd.carrier.installation.reconciliation import Reconciliation
    from ledgerd.remote import Client

    try:
        response = Client(carrier.api_url, carrier.read_admin_token()).get("/v1/reconciliation")
        unrecognised = msgspec.convert(response, Reconciliation).unrecognised
    except LedgerError:
        unrecognised = None
    if unrecognised is None:
        typer.echo(
            "Erased calls have not been checked yet. Once the service runs and has read its chains, run "
            "ledgerctl resent again to see whether their copies are still recognised."
        )
    elif unrecognised:
        typer.echo("Only the times of these erased calls are known:")
        for calls in unrecognised:
            is_one_day = calls.first_day == calls.last_day
            days = f"on {calls.first_day}" if is_one_day else f"from {calls.first_day} to {calls.last_day}"
            typer.echo(f"  {calls.partner}: {calls.size} {days}")
        typer.echo(
            "A copy of one with a wrong date may be billed again. Check the dates of any CDRs for these days that "
            "you have resent, or import later."
        )
