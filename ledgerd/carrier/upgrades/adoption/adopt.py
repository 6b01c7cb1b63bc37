"""Builds a carrier's directory from separate services, and switches over to it.

The directory is built from copies, below ``STAGING``. The old services are retired only when it is complete, and
``carrier.toml`` is moved into place last. So at no time can both the old and the new node start.

Source: docs/operate/upgrade.md, "Move to `ledgerd serve`".
"""

import asyncio
import re
import shutil
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import tomlkit

from ledger.errors import ConfigError, StoreError
from ledger.genesis import Role
from ledger.state.state import State
from ledger.storage.durable_files import (
    FULL,
    is_directory,
    is_present,
    locked,
    replace_file,
    store_error_of,
    sync_directory,
)
from ledger.storage.leveldb import LevelStore
from ledgerd.agent.dead_letters.queue import DeadLetterQueue
from ledgerd.agent.program.agent_sources import ConfiguredSources
from ledgerd.base.runtime.file_owner import VOLUME_NAMES
from ledgerd.base.runtime.keyfile import (
    edit_tokens,
    make_private_directory,
    read_key,
    read_private_file,
    stored_keys,
    write_key,
)
from ledgerd.base.runtime.keys.envelope import Lock
from ledgerd.base.runtime.keys.protected_files import is_encrypted_file, unlock
from ledgerd.base.runtime.keys.token_uri import is_token_uri
from ledgerd.carrier.installation.creation import create_carrier
from ledgerd.carrier.installation.directory import Carrier, CarrierSettings, Chain
from ledgerd.carrier.mediation.trunks.trunks_file import write_trunks
from ledgerd.carrier.service.chain_settings import node_config, read_links, read_platform, settlement_options
from ledgerd.carrier.settlement.messages.key_store import KeyStore
from ledgerd.carrier.upgrades.adoption.data_files import arrange_data, copy_data, sync_directories
from ledgerd.carrier.upgrades.adoption.old_installation import OldInstallation
from ledgerd.carrier.upgrades.adoption.retirement import reinstate, retire, set_node_keys_aside, stopped_services
from ledgerd.carrier.upgrades.adoption.settings import SettingsTranslator, merged_tokens
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.trunks.assigned import trunks_in
from ledgerd.node.programs.ledgerd import read_peer_certificate, refuse_foreign_files
from ledgerd.node.service.node import Node
from ledgerd.records.partners.partner_references import parse_partners
from ledgerd.setup.carrier_location import SETTINGS_FILE, is_initialised
from ledgerd.setup.config.options import secret_paths

STAGING: Final = ".adopting"
NEXT_KEY: Final = "next.pem"


@dataclass(frozen=True, slots=True)
class Adoption:
    """The result of a move.

    Attributes:
        outside_paths: the files and directories that the service uses in their old places.
        remaining_keys: the old node's key files that could not be renamed.
    """

    chain: Chain
    dead_letters: int
    outside_paths: list[Path]
    remaining_keys: list[Path]


def adopt(old: OldInstallation, home: Path, govern_key: Path | None = None) -> Adoption:
    """Move an installation into the new or empty directory ``home``. Raises LedgerError, and then changes nothing."""
    if any(home.resolve().is_relative_to(directory) for directory in old.directories):
        raise ConfigError("the carrier's directory must be outside the old data directories", where=str(home))
    make_private_directory(home)
    try:
        with locked(home), stopped_services(old):
            _check_empty(home)
            _undo(old, home)
            refuse_foreign_files(old.node.data)
            try:
                name, outside_paths = _build(old, home, govern_key)
                retire(old, home)
                _move_into_place(home)
            except BaseException:
                if not is_initialised(home):
                    _undo(old, home)
                raise
            remaining_keys = set_node_keys_aside(old)
            shutil.rmtree(home / STAGING)
    except OSError as error:
        where = str(error.filename or home)
        if error.errno in FULL:
            raise store_error_of(error, where) from None
        raise StoreError(f"cannot move the installation: {error.strerror}", where=where) from None
    chain = Carrier.open(home).chain(name)
    return Adoption(chain, _count_dead_letters(chain), outside_paths, remaining_keys)


def _check_empty(home: Path) -> None:
    hint = "Choose a new directory with --home; ledgerctl init is not needed"
    if is_initialised(home):
        raise ConfigError("already initialised", where=str(home), hint=hint)
    if not is_present(home / STAGING) and any(entry.name not in VOLUME_NAMES for entry in home.iterdir()):
        raise ConfigError("the directory is not empty", where=str(home), hint=hint)


def _undo(old: OldInstallation, home: Path) -> None:
    """Remove what an unfinished attempt has left in ``home``, and make the old services usable again."""
    is_unfinished = is_present(home / STAGING)
    reinstate(old, home if is_unfinished else None)
    if is_unfinished:
        for entry in sorted(home.iterdir(), key=lambda entry: entry.name == STAGING):
            if entry.name not in VOLUME_NAMES:
                shutil.rmtree(entry) if is_directory(entry) else entry.unlink()


def _move_into_place(home: Path) -> None:
    home.chmod(0o700)
    for entry in sorted((home / STAGING / "carrier").iterdir(), key=lambda entry: entry.name == SETTINGS_FILE):
        entry.rename(home / entry.name)
        sync_directory(home)


def _build(old: OldInstallation, home: Path, govern_key: Path | None) -> tuple[str, list[Path]]:
    """Build the directory below ``STAGING``; return the chain's name, and the paths outside that it uses."""
    # The names of the carrier and of its chain are only known once the copy of the store can be read.
    copies = Chain(Carrier(home / STAGING / "copies", CarrierSettings(name="unknown")), "unknown")
    make_private_directory(copies.path)
    sync_directory(home)
    copy_data(old, copies)
    state = asyncio.run(_read_state(old, copies.data))
    member = _member_of(old, state)
    name = _chain_name(old, state, member)
    translator = SettingsTranslator(old, member)
    carrier = create_carrier(home / STAGING / "carrier", translator.carrier_settings(name), lock=_lock_of(old))
    settings = translator.chain_settings(is_shared=name != member, next_key=home / "chains" / name / NEXT_KEY)
    chain = carrier.add_chain(name, old.genesis, old.keys, settings)
    for entry in copies.path.iterdir():
        entry.rename(chain.path / entry.name)
    if old.spool is not None:
        copies.carrier.spool.rename(carrier.spool)
    replace_file(carrier.agent_config, tomlkit.dumps(translator.agent_settings()).encode())
    _write_keys(old, chain)
    _write_govern_key(carrier, state, govern_key)
    parse_partners(old.agent.partners)
    configured = {partner: trunks_in(table) for partner, table in old.agent.partners.items()}
    for partner, trunks in (*configured.items(), *arrange_data(old, chain).items()):
        write_trunks(carrier, partner, trunks, keep=True)
    _check_settings(old, Carrier.open(carrier.path).chain(name))
    sync_directories(carrier.path)
    return name, sorted(translator.outside_paths)


async def _read_state(old: OldInstallation, data: Path) -> State:
    with closing(LevelStore(data, create=False)) as store:
        return Node(old.genesis, store, key=old.keys.node, is_joining=True, is_observer=True).state


def _member_of(old: OldInstallation, state: State) -> str:
    submit = state.key_with_role(old.keys.submit.key_id, Role.SUBMIT)
    if submit is None:
        hint = "Use a valid key, or let the node catch up with the chain first"
        raise ConfigError("the chain does not list this as an active submit key", where="submit_key", hint=hint)
    node = state.keys.get(old.keys.node.key_id)
    if node is not None and node.member_id != submit.member_id:
        raise ConfigError(
            "the node and the agent belong to different members", expected=node.member_id, actual=submit.member_id
        )
    return submit.member_id


def _chain_name(old: OldInstallation, state: State, member: str) -> str:
    """Return the partner's name in a chain of two, the carrier's own if it is alone, and otherwise the chain's."""
    partners = sorted(state.members.keys() - {member})
    if len(partners) <= 1:
        return next(iter(partners), member)
    name = "-".join(re.findall(r"[a-z0-9]+", old.genesis.name.lower()))
    return name if name and name not in state.members else "shared"


def _lock_of(old: OldInstallation) -> Lock | None:
    """Return the lock for the new directory: a key that was encrypted must not be copied in plain form."""
    for path in (*secret_paths(old.node), *secret_paths(old.agent)):
        if is_encrypted_file(path):
            return Lock.with_new_salt(unlock(path, path.read_bytes()).passphrase)
    return None


def _write_keys(old: OldInstallation, chain: Chain) -> None:
    carrier = chain.carrier
    node = old.node
    replace_file(carrier.secret, chain.member_secret.read_bytes())
    if node.next_key is not None:
        write_key(chain.path / NEXT_KEY, read_key(node.next_key, is_dev=False))
    if read_peer_certificate(node) is not None and node.tls_certificate and node.tls_key:
        replace_file(carrier.tls_certificate, node.tls_certificate.read_bytes())
        replace_file(
            carrier.tls_key, stored_keys(carrier.tls_key, read_private_file(node.tls_key, "certificate's key"))
        )
    with edit_tokens(carrier.tokens) as tokens:
        tokens[:] = merged_tokens(old, tokens)


def _write_govern_key(carrier: Carrier, state: State, file: Path | None) -> None:
    """Replace the generated governance key with the member's. Without ``file``, only its public half is known."""
    entries = (state.key_with_role(key_id, Role.GOVERN) for key_id in state.keys)
    public_keys = [entry.public_key for entry in entries if entry is not None and entry.member_id == carrier.name]
    carrier.govern_key.unlink()
    if file is not None:
        key = read_key(file, is_dev=False)
        if key.public_key not in public_keys:
            raise ConfigError(f"this is not a governance key of {carrier.name}", where=str(file))
        # As it is, with its own passphrase if it has one.
        if not is_token_uri(file):
            replace_file(carrier.govern_key, file.read_bytes())
        public_keys = [key.public_key]
    if not public_keys:
        raise ConfigError(f"{carrier.name} has no active governance key")
    replace_file(carrier.govern_public_key, public_keys[0].hex().encode() + b"\n")


def _check_settings(old: OldInstallation, chain: Chain) -> None:
    """Raise what would keep the service or its settlement from starting."""
    platform = read_platform(chain.carrier)
    node_config(chain, platform)
    settlement_options(chain.carrier)
    ConfiguredSources(platform.watch, Adapters(platform.sources), platform.kafka_config)
    if old.settlement is not None:
        try:
            KeyStore(chain.settlement, old.keys.secret)
        except ConfigError as error:
            raise ConfigError.from_error(error, where=str(old.settlement)) from None
    if old.agent.links is not None and is_present(old.agent.links) and not is_present(chain.links):
        hint = "Specify the directory of ledger-settle run with --folder"
        raise ConfigError("the agent has link keys, but this directory has none", str(old.settlement), hint=hint)
    read_links(chain, old.keys.secret)


def _count_dead_letters(chain: Chain) -> int:
    count = 0
    for spool in filter(Path.is_dir, (chain.carrier.spool, chain.spool)):
        with closing(DeadLetterQueue(spool)) as letters:
            count += len(letters)
    return count
