"""Examines the files of a carrier's directory that nothing can rebuild. The service need not be running.

Source: docs/operate/runbook.md, "A file is damaged".
"""

from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Final

from ledger.errors import ConfigError, LedgerError, StoreDamaged
from ledgerd.agent.program.agent_sources import cdr_source_settings
from ledgerd.agent.sources.source_states import list_former_sources
from ledgerd.backup.books_gap import read_books_gap
from ledgerd.base.http.certificates import read_certificate
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.runtime.file_owner import chown_advice, find_unusable_files
from ledgerd.base.runtime.keyfile import read_key, read_secret, read_token, read_tokens
from ledgerd.base.runtime.spool_files import FORMAT_LINE
from ledgerd.base.runtime.spool_gap import EXPIRED_SUFFIX
from ledgerd.carrier.audit.completeness import find_incomplete_statements
from ledgerd.carrier.billing.journal.logged_steps import check_no_account_is_lost
from ledgerd.carrier.billing.journal.own_accounts import OwnAccounts
from ledgerd.carrier.installation.books_log import open_books_log
from ledgerd.carrier.installation.chain_list import CHAIN_LIST_FILE, LOST_CHAIN_ADVICE, find_lost_chains
from ledgerd.carrier.installation.contacts import CHANGED_HINT, read_company_details
from ledgerd.carrier.installation.directory import Carrier, Chain
from ledgerd.carrier.installation.own_chains import account_names, keeps_own_accounts
from ledgerd.carrier.mediation.trunks.trunks_file import read_declared_trunks, read_trunks
from ledgerd.carrier.settlement.messages.key_store import KeyStore
from ledgerd.carrier.upgrades.from_1_3.json_books import read_any_books
from ledgerd.doctor.findings import DoctorFinding, bad, warn
from ledgerd.records.vault.key_files import check_key_file_lengths
from ledgerd.setup.config.config_keys import translate_keys
from ledgerd.setup.config.options import load_agent_config

RESTORE: Final = (
    "Restore this file from your latest backup, and repeat any later changes to it. See "
    "docs/operate/runbook.md, A file is damaged"
)
RESTORE_VAULT: Final = (
    "Restore the whole directory of this file from your latest backup, and resend the later CDRs. See "
    "docs/operate/runbook.md, A file is damaged"
)
_SQLITE_HEAD: Final = b"SQLite format 3\0"

_Checks = dict[Path, Callable[[], object]]


def examine_restored_files(carrier: Carrier) -> Iterator[DoctorFinding]:
    """Yield a finding for each file of a restored backup that the service or the runbook could not use."""
    yield from _check_single_files(carrier)
    try:
        # Details that were changed by hand can be read, and the doctor reports them.
        with suppress(ConfigError):
            read_company_details(carrier.path)
    except LedgerError as error:
        yield damaged_file(carrier.contacts, error)
    yield from examine_accounts(carrier)
    yield from _check_link_keys(carrier.own_chain)


def _stored_chains(carrier: Carrier) -> list[Chain]:
    """Return a chain for each directory, even for one that has lost its settings."""
    return [Chain(carrier, directory.name) for directory in sorted(carrier.chains_path.glob("[!.]*/"))]


def _check_single_files(carrier: Carrier) -> Iterator[DoctorFinding]:
    checks = _checks_of_carrier(carrier)
    for chain in _stored_chains(carrier):
        checks |= _checks_of_chain(chain)
    for file, check in checks.items():
        try:
            check()
        except LedgerError as error:
            yield damaged_file(file, error)


def examine_files(carrier: Carrier) -> Iterator[DoctorFinding]:
    """Yield a finding for each file that is missing, damaged or outdated."""
    yield from _check_single_files(carrier)
    vaults = [carrier.spool / "vault", *(chain.data / "vault" for chain in _stored_chains(carrier))]
    for vault in vaults:
        try:
            _check_database(database := vault / "vault.sqlite")
        except StoreDamaged as error:
            yield bad("files", str(database), error.summary(), RESTORE_VAULT)
        try:
            check_key_file_lengths(vault)
        except StoreDamaged as error:
            yield bad("files", str(error.where), error.summary(), error.hint)
    yield from _check_chain_list(carrier)
    yield from _check_contacts(carrier)
    yield from examine_accounts(carrier)
    yield from _check_link_keys(carrier.own_chain)
    yield from _check_watches(carrier)
    if (gap := read_books_gap(carrier.path)) is not None:
        about, what = ("trunks.toml", "lacks the changes") if gap.is_of_trunks else ("books", "may be incomplete")
        yield warn("files", about, f"{what} {gap.interval}", f"{gap.remedy} with ledgerctl books confirm")


def examine_owners(directory: Path, needed: Collection[Path] | None = None) -> Iterator[DoctorFinding]:
    """Yield a finding if a directory has files of another user that its owner cannot use.

    needed: the only files that count, where root also keeps its own, such as systemd's credentials.
    """
    if denials := [denial for denial in find_unusable_files(directory) if needed is None or denial.path in needed]:
        first = denials[0]
        others = f", and neither can it use {format_count(len(denials) - 1, 'other')}" if len(denials) > 1 else ""
        what = f"belongs to {first.owner}, so the service cannot use it{others}"
        yield bad("files", str(first.path), what, chown_advice(directory, first))


def examine_accounts(carrier: Carrier) -> Iterator[DoctorFinding]:
    """Yield a finding for each damaged file of an own account, including those of its statements."""
    incomplete = list(find_incomplete_statements(carrier.path))
    yield from _check_accounts(carrier, reported={damage.where for damage in incomplete})
    for damage in incomplete:
        yield bad("files", damage.where, damage.what, "Restore this file from a backup that was made after the closing")


def damaged_file(file: Path, error: LedgerError) -> DoctorFinding:
    """Return the finding about a file that cannot be read."""
    is_elsewhere = error.where and not str(error.where).endswith(str(file))
    return bad("files", str(file), f"{error.where}: {error.summary()}" if is_elsewhere else error.summary(), RESTORE)


def _check_chain_list(carrier: Carrier) -> Iterator[DoctorFinding]:
    try:
        for name in find_lost_chains(carrier.path):
            yield bad("files", str(carrier.chains_path / name), "this chain has been lost", LOST_CHAIN_ADVICE)
    except LedgerError as error:
        yield damaged_file(carrier.path / CHAIN_LIST_FILE, error)


def _check_contacts(carrier: Carrier) -> Iterator[DoctorFinding]:
    try:
        # A secret that cannot be read has a finding of its own.
        with suppress(ConfigError):
            if changed := ", ".join(read_company_details(carrier.path).list_changed()):
                what = f"the company details of {changed} were changed outside ledgerd"
                yield bad("files", str(carrier.contacts), what, CHANGED_HINT)
    except LedgerError as error:
        yield damaged_file(carrier.contacts, error)


def _checks_of_carrier(carrier: Carrier) -> _Checks:
    return {
        carrier.secret: partial(read_secret, carrier.secret),
        carrier.govern_public_key: carrier.read_govern_public_key,
        # The governance key may be kept offline.
        carrier.govern_key: lambda: carrier.govern_key.exists() and read_key(carrier.govern_key, is_dev=False),
        carrier.tls_certificate: partial(read_certificate, carrier.tls_certificate, carrier.tls_key),
        carrier.link_key: lambda: carrier.link_key.exists() and read_certificate(carrier.link_key, carrier.link_key),
        carrier.tokens: partial(read_tokens, carrier.tokens),
        carrier.admin_token: partial(_check_token, carrier.admin_token, carrier.tokens),
        carrier.trunks: lambda: (read_trunks(carrier), read_declared_trunks(carrier)),
        carrier.books: partial(read_any_books, carrier.path),
        carrier.agent_config: partial(_watch_names, carrier),
        carrier.spool / "FORMAT": partial(_check_spool_format, carrier.spool / "FORMAT"),
    }


def _checks_of_chain(chain: Chain) -> _Checks:
    return {
        chain.settings_file: chain.read_settings,
        chain.genesis_file: chain.read_genesis,
        chain.node_key: partial(read_key, chain.node_key, is_dev=False),
        chain.submit_key: partial(read_key, chain.submit_key, is_dev=False),
        chain.member_secret: partial(read_secret, chain.member_secret),
        chain.spool / "FORMAT": partial(_check_spool_format, chain.spool / "FORMAT"),
        chain.data / "FORMAT": partial(_check_store_format, chain.data / "FORMAT"),
        chain.settlement / "keys": partial(_check_settlement_keys, chain),
    }


def _check_token(file: Path, tokens: Path) -> None:
    digest = sha256(read_token(file).encode()).hexdigest()
    try:
        known = {token.sha256 for token in read_tokens(tokens)}
    except LedgerError:
        return
    if digest not in known:
        raise ConfigError(f"this token is not listed in {tokens}, so one of the two files is damaged or outdated")


def _check_spool_format(file: Path) -> None:
    with suppress(OSError):
        if file.read_bytes() != FORMAT_LINE.encode():
            raise StoreDamaged("unsupported spool format", expected=FORMAT_LINE.strip())


def _check_store_format(file: Path) -> None:
    if file.with_name("db").exists() and not file.exists():
        raise StoreDamaged("the file is missing")


def _check_database(file: Path) -> None:
    """Raise StoreDamaged if an SQLite file is shorter than its header says, and no log or journal completes it."""
    with suppress(OSError), file.open("rb") as stream:
        head = stream.read(100)
        size = file.stat().st_size
        if any(path.stat().st_size for path in file.parent.glob(f"{file.name}-*")):
            return
        if head and (
            not head.startswith(_SQLITE_HEAD) or size < int.from_bytes(head[16:18]) * int.from_bytes(head[28:32])
        ):
            raise StoreDamaged("the database is truncated or damaged")


def _check_settlement_keys(chain: Chain) -> None:
    try:
        secret = read_secret(chain.member_secret)
    except LedgerError:
        return
    store = KeyStore(chain.settlement, secret)
    if not keeps_own_accounts(chain.settlement) and store.links.exists() and not store.mailboxes:
        raise StoreDamaged("the mailbox key is missing, so agreed rates and statements cannot be read")


def _check_accounts(carrier: Carrier, *, reported: Collection[str]) -> Iterator[DoctorFinding]:
    """Yield a finding for each account whose steps or rates are not those that were entered.

    reported: the files that have a finding of their own.
    """
    checks: _Checks = {}
    # A damaged log or secret has its own finding.
    with suppress(LedgerError):
        contents = open_books_log(carrier.path).read()
        settlement = carrier.own_chain.settlement
        checks[settlement] = partial(check_no_account_is_lost, contents, settlement)
    for chain in carrier.stored_chains():
        with suppress(LedgerError):
            for account in (
                OwnAccounts(chain.settlement, read_secret(chain.member_secret), carrier.name).read().values()
            ):
                checks[account.journal.path] = account.verify
    for folder, check in checks.items():
        try:
            check()
        except LedgerError as error:
            if (where := str(error.where)) not in reported:
                is_within = where.startswith(str(folder))
                what = error.summary() if is_within else f"{where}: {error.summary()}"
                yield bad("files", where if is_within else str(folder), what, error.hint or RESTORE)


def _check_link_keys(chain: Chain) -> Iterator[DoctorFinding]:
    """Yield a finding if an own account lacks its link key, of which no partner has a copy."""
    try:
        partners = account_names(chain.settlement)
        secret = read_secret(chain.member_secret)
    except LedgerError:
        return
    try:
        links = KeyStore(chain.settlement, secret).read_reference_keys()
    except LedgerError as error:
        yield damaged_file(chain.links, error)
        return
    if lost := set(partners).difference(link.member_id for link in links):
        what = f"the link key of the account with {min(lost)} is missing, so its calls are not billed"
        todo = (
            "Restore this file from a backup that was made after you added the partner. Without one, restore the whole "
            "directory. See docs/operate/backup.md, Restore"
        )
        yield bad("files", str(chain.links), what, todo)


def _watch_names(carrier: Carrier) -> set[str]:
    config = load_agent_config({}, {}, carrier.agent_config if carrier.agent_config.exists() else None, translate_keys)
    return set(cdr_source_settings(config))


def _check_watches(carrier: Carrier) -> Iterator[DoctorFinding]:
    """Yield a finding for each source that has been read, and has disappeared from the configuration."""
    positions = carrier.spool / "watch"
    with suppress(LedgerError):
        for name in list_former_sources(positions, _watch_names(carrier)):
            has_gap = any(path.name.endswith(EXPIRED_SUFFIX) for path in positions.glob(f"{name}.*"))
            resend = "send its lost CDRs again, run ledgerctl resent, and " if has_gap else ""
            if_removed = f"{resend}delete {positions}/{name}.*"
            what = f"watch.{name} is no longer configured, so its CDRs are not read"
            todo = f"Restore this file from your latest backup. If you removed the source, {if_removed}"
            yield warn("files", str(carrier.agent_config), what, todo)
