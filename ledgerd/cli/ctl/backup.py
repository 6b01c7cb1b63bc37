"""``ledgerctl backup`` and ``restore``: copies of everything that a carrier cannot get back, made while it runs."""

import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import IO, TYPE_CHECKING, Annotated, Final

import typer

from ledger.errors import ConfigError, LedgerError, StoreDamaged, StoreFull, config_errors
from ledger.storage.durable_files import FULL, disk_errors, is_directory, is_present, is_regular_file, sync_directory
from ledgerd.audit.unchecked import Unchecked, name_unchecked
from ledgerd.backup.backup import check_backup, restore_single_backup, write_backup
from ledgerd.backup.backup_file import BackupInfo, BackupReader, has_contents_of
from ledgerd.backup.books_gap import REMEDY, read_books_gap
from ledgerd.backup.default_directories import DefaultDirectories, find_default_directories
from ledgerd.backup.files_to_copy import CLOSED_FILE, DAMAGED_STORE
from ledgerd.backup.installation import SETTLEMENT_DATABASE, Installation, kind_of
from ledgerd.backup.progress import ByteCounter, ShowProgress
from ledgerd.backup.snapshot_restore import restore_snapshot
from ledgerd.backup.volume_snapshot import VolumeSnapshot
from ledgerd.backup.whole_backup import FinishedCopy, restore_targets, restore_whole_backup, write_whole_backup
from ledgerd.base.runtime.clock import format_time, now_ms, parse_time_ms
from ledgerd.base.runtime.copies.scratch_files import OWN_PREFIX, SHARED_PREFIX, remove_abandoned, scratch_stem
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.runtime.keys.passphrases import KEYS, PASSPHRASE_REQUIRED, without_prompts
from ledgerd.base.runtime.keys.protected_files import MARKER, is_governance_key, try_to_unlock
from ledgerd.base.runtime.spool_gap import EXPIRED_SUFFIX, GAP_FILE, read_gap
from ledgerd.carrier.upgrades.from_1_9.data_note import note_existing_data
from ledgerd.cli.common.audit_progress import audit_progress
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.passphrase_options import PassphraseFile
from ledgerd.cli.common.plain_node import open_plain_node
from ledgerd.setup.carrier_location import NODE_CONFIG_FILE, SETTINGS_FILE, STANDBY_COPY, is_initialised, is_standby
from ledgerd.setup.data_directory import note_path
from ledgerd.setup.node_directory import NodeDirectory

if TYPE_CHECKING:
    from ledgerd.carrier.installation.directory import Carrier
    from ledgerd.doctor.backup_contents import Coverage

LARGE_TEMPORARY_FILES: Final = "/var/tmp"  # noqa: S108 - only private directories are made in it
"""Unlike /tmp, it is on a disk."""
_WRITTEN_BUT_FAILED: Final = "the backup was written, but failed verification"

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
    check: Annotated[
        bool,
        typer.Option("--check", help="Write nothing, but verify DIRECTORY: a snapshot of a volume, or a backup file."),
    ] = False,
    passphrase_file: PassphraseFile = None,
) -> None:
    """Back up chains, settlement, vaults, spools, keys and configuration. Services may keep running.

    Example: ledgerctl backup /mnt/backup/carrier.backup

    The file contains your keys and all private fields, which anyone with the file can read unless the keys have a
    passphrase. If DIRECTORY is the data directory of one node or agent, only its data is copied. To verify the backup,
    it is restored into a temporary directory beside FILE, or in $TMPDIR. Encrypted keys and their vaults are verified
    only if you give the passphrase.

    For a large installation, take snapshots of its volume instead, and verify them with --check.
    """
    if check:
        if destination or force or not chain:
            raise ConfigError("--check cannot be used with FILE, --force or --no-chain")
        _check(Path(directory), include or [], passphrase_file)
        return
    if not destination and is_directory(Path(directory)):
        raise ConfigError("the name of the backup file is required", where="FILE")
    chosen = DefaultDirectories([Path(directory)]) if destination else find_default_directories(home)
    directories = [*chosen.included, *(include or ())]
    left_out = [Unchecked(f"{path}, which is not in the backup") for path in chosen.left_out if path not in directories]
    destination = destination or directory
    KEYS.use_file(passphrase_file or KEYS.file or _configured_passphrase_file(directories))
    is_unlocked = _unlock(directories)
    with disk_errors(destination, names_file=True), without_prompts(), audit_progress("") as show:
        contents, own_directories, write = _plan_backup(directories, destination, show, with_chain=chain)
        path = Path(destination)
        with _noting_copies(own_directories, [] if destination == "-" else [path.parent]):
            if destination == "-":
                damage = write(ByteCounter(show, "writing").watch(sys.stdout.buffer))
                problems = _as_lines([*damage, *_incomplete_statements(directories)])
            else:
                path, files, problems, coverage = _write_and_verify(path, write, directories, show, force=force)
    if destination == "-":
        typer.echo(f"{contents}: written, but not verified{name_unchecked(left_out)}", err=True)
        _fail_if_any(problems, "standard output")
        return
    coverage.not_checked += left_out
    verdict = _verdict(problems, coverage, str(path), is_unlocked=is_unlocked)
    size = f"{files:,} files, {path.stat().st_size / 1000000.0:,.1f} MB"
    typer.echo(f"{destination}: {contents}{_describe_age(coverage)}, {size}, {verdict}")


def _check(source: Path, include: list[Path], passphrase_file: Path | None) -> None:
    """Verify a snapshot or a backup file. Raises LedgerError."""
    from ledgerd.doctor.backup_check import find_damage
    from ledgerd.doctor.backup_contents import Coverage
    from ledgerd.doctor.snapshot_check import find_snapshot_damage

    # Not the passphrase file of a configuration, which is outside the snapshot.
    KEYS.use_file(passphrase_file or KEYS.file)
    with disk_errors(source, names_file=True):
        if is_regular_file(source):
            if include:
                raise ConfigError("--include cannot be used to check a backup file")
            with source.open("rb") as file:
                age = f"backup as of {format_time(BackupReader(file, name=str(source)).about.made_ms)}"
                file.seek(0)
                files = check_backup(file, name=str(source))
            size = source.stat().st_size
            is_unlocked = True
            scratch = _scratch_beside(source)
            find = partial(find_damage, source, source, scratch=scratch)
        else:
            snapshot = VolumeSnapshot([source, *include])
            sizes = [size for _, size in snapshot.files()]
            changed_ns = max(snapshot.entries[name].st_mtime_ns for name, _ in snapshot.files())
            age = f"last changed {format_time(changed_ns // 1_000_000)}"
            files = len(sizes)
            size = sum(sizes)
            is_unlocked = all(try_to_unlock(snapshot.root / folder) for folder in snapshot.folders_with(MARKER))
            scratch = Path(os.environ.get("TMPDIR") or LARGE_TEMPORARY_FILES)
            if any(scratch.resolve().is_relative_to(path.resolve()) for path in (source, *include)):
                raise ConfigError("the temporary directory is inside the snapshot", where="TMPDIR", actual=scratch)
            find = partial(find_snapshot_damage, snapshot, scratch)
        with without_prompts(), audit_progress("") as show:
            coverage = Coverage()
            try:
                problems = find(coverage=coverage, show=show)
            except (StoreFull, OSError) as error:
                if isinstance(error, OSError) and error.errno not in FULL:
                    raise
                hint = "Set TMPDIR to a larger directory"
                raise StoreFull("not enough space for the temporary copy", where=str(scratch), hint=hint) from None
    verdict = _verdict(problems, coverage, str(source), is_unlocked=is_unlocked, failure="verification failed")
    typer.echo(f"{source}: {age}{_describe_age(coverage)}, {files:,} files, {size / 1000000.0:,.1f} MB, {verdict}")


def _describe_age(coverage: Coverage) -> str:
    """Return up to when a backup has the blocks of all open chains, which reveals a stale copy."""
    return f", blocks up to {format_time(min(coverage.last_blocks_ms))}" if coverage.last_blocks_ms else ""


def _warn(text: str) -> None:
    typer.echo(f"warning: {text}", err=True)


def _scratch_beside(backup_file: Path) -> Path:
    # The default directory for temporary files is often small, or in memory.
    return Path(os.environ.get("TMPDIR") or backup_file.parent)


@contextmanager
def _noting_copies(own_directories: list[Path], targets: list[Path]) -> Iterator[None]:
    """Delete what killed backups have left, and tell the next start or backup where this one makes its copies."""
    elsewhere = [*targets, Path(os.environ.get("TMPDIR") or tempfile.gettempdir())]
    for directory in elsewhere:
        remove_abandoned(directory, SHARED_PREFIX)
        # Folders of these names have no lock, and may hold a restored copy with personal data.
        for restored in directory.glob("*.part.????????/0.restored"):
            shutil.rmtree(restored.parent, ignore_errors=True)
    for directory in own_directories:
        remove_abandoned(directory)
    with ExitStack() as stack:
        # A full or read-only disk must not prevent a backup.
        with suppress(OSError):
            for directory in own_directories[:1]:
                stack.enter_context(scratch_stem(directory, OWN_PREFIX, elsewhere=elsewhere))
        yield


def _verdict(
    lines: list[str], coverage: Coverage, name: str, *, is_unlocked: bool, failure: str = _WRITTEN_BUT_FAILED
) -> str:
    """Return how far a backup was verified. Raises StoreDamaged if a line is a problem."""
    for warning in coverage.warnings:
        _warn(warning)
    _fail_if_any(_real_problems(lines), name, failure)
    # A backup is made without the passphrase of the governance key.
    is_complete = is_unlocked and all(is_governance_key(Path(line.partition(": ")[0])) for line in lines)
    verdict = "verified" if is_complete else "verified except for encrypted data: no passphrase was given"
    return verdict + name_unchecked(coverage.not_checked)


def _real_problems(lines: list[str]) -> list[str]:
    return [line for line in lines if PASSPHRASE_REQUIRED not in line]


def _configured_passphrase_file(directories: list[Path]) -> Path | None:
    """Return the ``passphrase_file`` in a node's or agent's configuration, if that file is readable."""
    from ledgerd.setup.config.options import read_toml

    for config in (directory / name for directory in directories for name in ("node.toml", "agent.toml")):
        # The verification reports a damaged configuration.
        with suppress(LedgerError):
            name = read_toml(config).get("passphrase_file") if is_regular_file(config) else None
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


def _fail_if_any(problems: list[str], backup_name: str, failure: str = _WRITTEN_BUT_FAILED) -> None:
    """Raise StoreDamaged after listing the problems. The backup is kept, because it has everything else."""
    for problem in dict.fromkeys(problems):
        typer.echo(problem, err=True)
    if problems:
        hint = "Keep your earlier backups, and restore damaged files from them. See docs/operate/runbook.md"
        raise StoreDamaged(failure, where=backup_name, hint=hint)


def _plan_backup(
    directories: list[Path], destination: str, show: ShowProgress, *, with_chain: bool
) -> tuple[str, list[Path], _WriteBackup]:
    """Return a description, the directories of the services, and a function that writes the backup.

    Raises ConfigError, OSError.
    """
    first = directories[0]
    standbys = list(filter(is_standby, directories))
    if len(standbys) > 1 or (standbys and not with_chain):
        raise ConfigError("a backup can have only one standby, and --no-chain cannot be used with it")
    if len(directories) == 1 and (kind := kind_of(first)) and not is_present(first / CLOSED_FILE):
        return (
            f"{kind} {first}",
            [first],
            lambda file: write_backup(first, file, with_chain=with_chain, now_ms=now_ms()),
        )
    found = Installation([path for path in directories if path not in standbys])
    counts = {"chain": len(found.nodes), "agent": len(found.agents), "settlement database": len(found.settlements)}
    has_service = bool(standbys) or is_initialised(first) or any(one.name == "keys" for one in found.files)
    if not any(counts.values()) and not has_service:
        raise ConfigError("the directory contains no node, agent or settlement data", where=str(first))
    if destination != "-" and found.name_of(Path(destination).parent) is not None:
        hint = "Write it to another disk or machine"
        raise ConfigError("the backup file is inside a directory that is being backed up", where=destination, hint=hint)
    parts = ", ".join(format_count(count, name) for name, count in counts.items() if count) or "no chain"
    contents = [f"standby {home}" for home in standbys]
    if found.roots:
        contents.append(f"{' '.join(map(str, found.roots))} ({parts})")
    if any(is_governance_key(file) and file.suffix == ".pem" for file in found.files):
        contents.append("including the governance key, which belongs offline")

    def write(file: IO[bytes]) -> list[StoreDamaged]:
        with _hold_standby(standbys) as finished:
            copy = partial(_copy_database, show)
            return write_whole_backup(
                found, file, copy_database=copy, with_chain=with_chain, now_ms=now_ms(), finished=finished
            )

    return ", ".join(contents), [*standbys, *found.agents, *found.nodes, *found.settlements], write


def _hold_standby(standbys: list[Path]) -> AbstractContextManager[FinishedCopy | None]:
    if not standbys:
        return nullcontext()
    from ledgerd.carrier.upkeep.standby.follower import hold_copy

    return hold_copy(standbys[0])


@contextmanager
def _copy_database(show: ShowProgress, folder: Path) -> Iterator[Path]:
    # Imported late: it loads the whole settlement service.
    from ledgerd.carrier.billing.legs.damaged_database import is_damage
    from ledgerd.carrier.service.account_api.database_socket import temporary_copy

    def show_size(size: int) -> None:
        show(f"copying {SETTLEMENT_DATABASE}: {size // 1_000_000:,} MB", 0, 0)

    try:
        with temporary_copy(folder, allows_open_moves=True, show_size=show_size) as copy:
            yield copy
    except LedgerError as error:
        if is_damage(error):
            raise StoreDamaged(error.what, where=str(folder / SETTLEMENT_DATABASE)) from None
        raise


def _write_and_verify(
    path: Path, write: _WriteBackup, directories: list[Path], show: ShowProgress, *, force: bool
) -> tuple[Path, int, list[str], Coverage]:
    """Write a backup, which gets its name only after it was checked.

    Returns that name, its number of files, a line for each problem and each check that needed a passphrase, and
    what it lacks.
    """
    from ledgerd.doctor.backup_check import find_damage
    from ledgerd.doctor.backup_contents import Coverage

    coverage = Coverage()
    coverage.note_manifests(directories)
    if is_present(path) and not force:
        raise ConfigError("already exists", where=str(path), hint="Choose another name, or use --force")
    if not is_directory(path.parent):
        raise ConfigError("no such directory", where=str(path.parent), hint="Create it first")
    # A killed backup may have left a draft of this name.
    path.with_name(f"{path.name}.part").unlink(missing_ok=True)
    with scratch_stem(path.parent, SHARED_PREFIX) as stem:
        draft = stem.with_suffix(".part")
        draft.touch(mode=0o600)
        with draft.open("wb") as file:
            problems = _as_lines(write(ByteCounter(show, "writing").watch(file)))
            file.flush()
            os.fsync(file.fileno())
        with draft.open("rb") as file:
            counter = ByteCounter(show, "verifying checksums", draft.stat().st_size)
            files = check_backup(counter.watch(file), name=str(path))
        scratch = _scratch_beside(path)
        try:
            problems += find_damage(draft, directories[0], scratch=scratch, coverage=coverage, show=show)
        except StoreFull:
            problems.append(f"{scratch}: not enough space to restore the backup; set TMPDIR to a larger directory")
        except OSError as error:
            problems.append(f"cannot restore the backup into a temporary directory: {error}")
        problems += (
            f"{absent}: it is missing, but the earlier backup has it. If you removed it, choose another file name"
            for absent in coverage.absent
            if is_regular_file(path) and has_contents_of(path, absent)
        )
        if _real_problems(problems) and is_present(path):
            # The earlier backup may be the only intact one.
            path = path.with_name(f"{path.name}.unverified")
        draft.replace(path)
        sync_directory(path.parent)
    return path, files, problems, coverage


def restore(
    source: Annotated[
        str,
        typer.Argument(metavar="FILE", help="Backup file, or the directory of a snapshot; - for standard input."),
    ],
    directory: Annotated[
        Path | None, typer.Argument(help="A new or empty directory. [default: a backup file's original location]")
    ] = None,
    *,
    time: Annotated[
        str, typer.Option(help="When the snapshot was taken, such as 2027-03-01T02:00Z. The default zone is UTC.")
    ] = "",
    in_place: Annotated[
        bool, typer.Option("--in-place", help="Restore a snapshot whose files you have already put back.")
    ] = False,
) -> None:
    """Restore a backup file, or a snapshot of a volume.

    Stop the services first, on every machine. A restored node does not sign until it has established what it signed
    after the backup. This takes two minutes on a chain with two or three members, and otherwise one epoch.

    Example: ledgerctl restore /mnt/backup/carrier.backup
    """
    if source != "-" and is_directory(Path(source)):
        made_ms = _snapshot_time_ms(time)
        kind = "snapshot"
        targets = [_restore_snapshot(Path(source), directory, made_ms, in_place=in_place)]
    else:
        if (time or in_place) and (source == "-" or is_present(Path(source))):
            raise ConfigError("--time and --in-place apply only to the directory of a snapshot", where=source)
        about, targets = _restore_file(source, directory)
        made_ms = about.made_ms
        kind = about.kind
    made = f"{datetime.fromtimestamp(made_ms // 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"
    typer.echo(f"{' '.join(map(str, targets))}: {kind} as of {made}")
    for target in targets:
        for remains in target.rglob(DAMAGED_STORE):
            _warn(f"{remains.parents[1]} was damaged, and lacks blocks; its files are in {remains}")
        _note_restored_data(target)
    homes = [settings.parent for target in targets for settings in target.rglob(SETTINGS_FILE)]
    if homes:
        typer.echo(f"Start the services, and run ledgerctl doctor to see which CDRs since {made} you need to resend.")
    elif kind in {"installation", "snapshot"}:
        typer.echo(f"Start the services, and resend the CDRs since {made}. Calls that the chain has are left out.")
    for gap in filter(None, map(read_books_gap, homes)):
        typer.echo(f"{gap.text}. {REMEDY} with ledgerctl books confirm.")


def _note_restored_data(target: Path) -> None:
    """Write the note of each restored node, which the backup of an earlier release lacks."""
    for config_file in target.rglob(NODE_CONFIG_FILE):
        # The node reports a file that it cannot read.
        with suppress(LedgerError, OSError):
            note = note_path(NodeDirectory(config_file.parent).located_config)
            # A backup that was restored elsewhere still names the keys of the original.
            if note is not None and note.is_relative_to(target.absolute()):
                note_existing_data(config_file)


def _restore_file(source: str, directory: Path | None) -> tuple[BackupInfo, list[Path]]:
    """Return the description of the backup, and the restored directories."""
    with ExitStack() as stack:
        with config_errors("cannot be read", source):
            file = sys.stdin.buffer if source == "-" else stack.enter_context(Path(source).open("rb"))
        size = 0 if source == "-" else Path(source).stat().st_size
        counter = ByteCounter(stack.enter_context(audit_progress("")), "restoring", size)
        reader = BackupReader(counter.watch(file), name="standard input" if source == "-" else source)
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
    return reader.about, targets


def _snapshot_time_ms(text: str) -> int:
    if not text:
        hint = "Specify when the snapshot was taken. If in doubt, choose an earlier time"
        raise ConfigError("--time is required to restore a snapshot", hint=hint)
    try:
        time_ms = parse_time_ms(text)
    except ValueError:
        raise ConfigError("invalid time", where="--time", expected="e.g. 2027-03-01T02:00Z", actual=text) from None
    if not 0 < time_ms <= now_ms():
        hint = "Add its time zone, as in 2027-03-01T03:00+01:00"
        raise ConfigError("the time is in the future, or before 1970", where="--time", actual=text, hint=hint)
    return time_ms


def _restore_snapshot(source: Path, directory: Path | None, snapshot_ms: int, *, in_place: bool) -> Path:
    """Return the restored directory."""
    if in_place == (directory is not None):
        hint = "Specify a directory to copy the snapshot to, or --in-place if its files are already where they belong"
        raise ConfigError("exactly one of DIRECTORY and --in-place is required", hint=hint)
    with disk_errors(source, names_file=True):
        snapshot = VolumeSnapshot([source])
        # The restore deletes a damaged note of the spool's path, like any other.
        with suppress(StoreDamaged):
            for node, spool in snapshot.missing_spools().items():
                _warn(f"{spool}, the spool of the agent of {node}, is not in this directory, so restore it too")
    with audit_progress("") as show:
        restore_snapshot(snapshot, directory, snapshot_ms=snapshot_ms, now_ms=now_ms(), show=show)
    return directory or source


def resent(
    home: Home = None,
    spool: Annotated[Path | None, typer.Option(metavar="DIR", help="The spool of a separate agent.")] = None,
) -> None:
    """Confirm that you have resent the CDRs that were missing after a restore, or that a source has lost.

    The doctor names the interval to resend, and reports it until you run this command. The command lists any erased
    calls whose copies may no longer be recognised.

    Example: ledgerctl resent
    """
    from ledgerd.carrier.installation.activity import record_activity
    from ledgerd.carrier.installation.books_log import RESENT_ACTIVITY
    from ledgerd.carrier.installation.directory import Carrier

    carrier = None
    if spool is None and (node := open_plain_node(home)) is not None:
        spools = [node.located_config.spool]
    elif spool is None:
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
