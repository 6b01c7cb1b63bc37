"""``ledgerctl keygen`` and ``key``: create key files, and manage the member's keys on the chain."""

from pathlib import Path
from typing import Annotated, Final

import msgspec
import typer

from ledger.crypto import PrivateKey, key_id_of
from ledger.errors import ConfigError
from ledger.genesis import Role, chain_id_of
from ledger.state.governance_payloads import KeyChange, KeyChanges, KeyOperation
from ledger.transaction import Kind
from ledgerd.audit.transparency_log.chain_notes import log_name_of
from ledgerd.audit.transparency_log.signed_notes import LogKey
from ledgerd.base.runtime.keyfile import new_secret, stored_keys, write_key, write_private, write_secret
from ledgerd.base.runtime.keys.envelope import Lock
from ledgerd.base.runtime.keys.protected_files import choose_lock, lock_for, source_for
from ledgerd.base.runtime.keys.token_key import open_token_key
from ledgerd.base.runtime.keys.token_uri import is_token_uri
from ledgerd.cli.common.command_groups import command_group
from ledgerd.cli.common.options import Json, warn_unused_options
from ledgerd.cli.common.output import print_facts, write_new_file
from ledgerd.cli.common.passphrase_options import PassphraseFile
from ledgerd.cli.ctl.govern import next_election, parse_key_id
from ledgerd.cli.ctl.members import list_keys
from ledgerd.cli.ctl.signing import Change, signing_command
from ledgerd.cli.verify.auditor_files import read_genesis
from ledgerd.governance.governance import TransactionSubmitter
from ledgerd.setup.founding import parse_public_key
from ledgerd.setup.member_file import SUFFIX, read_member_file

key_app = command_group("Show, add, rotate or revoke member keys.")
ROLE_NAMES: Final = ("node", "submit", "govern")
NewKey = Annotated[str, typer.Argument(help="The new public key: a .pub or PEM file, hex, or a pkcs11: URI.")]
OldKey = Annotated[str, typer.Argument(help="The old key: a key file, or its ID or public key in hex.")]


def keygen(
    file: Annotated[
        Path, typer.Argument(help="File to create, or the pkcs11: URI of a key to create in a hardware token.")
    ],
    secret: Annotated[bool, typer.Option("--secret", help="Generate a member secret instead of a key pair.")] = False,
    log: Annotated[
        bool, typer.Option("--log", help="Generate an Ed25519 key for the node's checkpoint_key option.")
    ] = False,
    genesis: Annotated[
        Path | None,
        typer.Option(help="With --log: the chain's genesis file, used to print the details that witnesses need."),
    ] = None,
    as_json: Json = False,
    *,
    encrypt: Annotated[bool, typer.Option("--encrypt", help="Encrypt the file with a passphrase.")] = False,
    passphrase_file: PassphraseFile = None,
) -> None:
    """Generate a key pair, a member secret or a log key, in a file that only its owner can read.

    The public key is written next to the private one, e.g. to node.pub. You can share it with other members.

    In a directory that ledgerctl passphrase protects, the file is always encrypted.

    Example: ledgerctl keygen node.pem
    """
    if is_token_uri(file):
        if secret or log or encrypt or passphrase_file:
            raise ConfigError("--secret, --log and the options for a passphrase cannot be used with a pkcs11: URI")
        token_key = open_token_key(str(file), create=True)
        token_key.check_signing()
        print_facts({"key_id": token_key.key_id.hex(), "public_key": token_key.public_key.hex()}, as_json=as_json)
        return
    source_for(file).use_file(passphrase_file)
    lock = lock_for(file) or (choose_lock(file) if encrypt or passphrase_file else None)
    if secret:
        warn_unused_options("--secret generates a different kind of key", {"--log": log, "--genesis": genesis})
        write_secret(file, new_secret(), lock=lock)
        facts = {"file": str(file)}
    elif log:
        facts = _create_transparency_log_key(file, genesis, lock)
    else:
        warn_unused_options("it only applies with --log", {"--genesis": genesis})
        key = PrivateKey.generate()
        public_file = file.with_suffix(".pub")
        if public_file == file:
            raise ConfigError(
                "the .pub extension is reserved for the public key", where=str(file), expected="e.g. node.pem"
            )
        if public_file.exists() and not file.exists():
            raise ConfigError(
                "already exists", where=str(public_file), hint="Choose another name, or move the existing file"
            )
        write_key(file, key, lock=lock)
        write_new_file(str(public_file), key.public_key.hex().encode() + b"\n", force=False)
        facts = {
            "file": str(file),
            "key_id": key.key_id.hex(),
            "public_key": key.public_key.hex(),
            "public_file": str(public_file),
        }
    print_facts(facts, as_json=as_json)


def _create_transparency_log_key(file: Path, genesis: Path | None, lock: Lock | None) -> dict[str, str]:
    """Create the key with which nodes sign a chain's transparency log; return its public data."""
    origin = "" if genesis is None else log_name_of(chain_id_of(read_genesis(genesis)))
    key = LogKey.generate()
    write_private(file, stored_keys(file, key.to_pem(), lock))
    facts = {"file": str(file), "public_key": key.public_key.hex()}
    return facts | ({"origin": origin, "verifier_key": key.note_key(origin).to_text()} if origin else {})


@key_app.command("show")
def show_key(
    file: Annotated[str, typer.Argument(help="Key file (PEM, or hex as in a .pub file), pkcs11: URI, or member file.")],
    as_json: Json = False,
) -> None:
    """Show a key file's public key and key ID, or a member file's keys and fingerprint."""
    if file.endswith(SUFFIX):
        member = read_member_file(file)
        print_facts(msgspec.structs.asdict(member) | {"fingerprint": member.fingerprint}, as_json=as_json)
        return
    public_key = parse_public_key(file, where=file)
    facts = {"key_id": key_id_of(public_key).hex(), "public_key": public_key.hex()}
    print_facts(facts, as_json=as_json)


key_app.command("list")(list_keys)


@key_app.command("add")
@signing_command
def key_add(
    new: NewKey, role: Annotated[list[str], typer.Option(help="node, submit or govern; may be repeated.")]
) -> Change:
    """Add a key for this member. It is valid from the next block."""
    roles = parse_roles(role)
    public_key = _parse_new_key(new)

    def effect(signer: TransactionSubmitter, _tx_id: str, height: int) -> list[str]:
        return [
            (f"{key_id_of(public_key).hex()} is now a key of {signer.member_id} and may sign from height {height + 1}")
        ]

    return Change(Kind.KEY, KeyChanges([KeyChange(KeyOperation.ADD, public_key, roles, None)]), effect)


@key_app.command("rotate")
@signing_command
def key_rotate(old: OldKey, new: NewKey) -> Change:
    """Replace a key with a new one, which takes over its roles and candidacy."""
    old_id = parse_key_id(old)
    public_key = _parse_new_key(new)

    def effect(signer: TransactionSubmitter, _tx_id: str, height: int) -> list[str]:
        new_id = key_id_of(public_key).hex()
        return [
            f"{new_id} replaces {old_id.hex()} and may sign from height {height + 1}",
            *old_key_status_lines(signer, old_id),
        ]

    return Change(Kind.KEY, KeyChanges([KeyChange(KeyOperation.ROTATE, public_key, 0, old_id)]), effect)


@key_app.command("revoke")
@signing_command
def key_revoke(old: OldKey) -> Change:
    """Revoke a key. If it is used for a producer candidacy, the candidacy is withdrawn too."""
    old_id = parse_key_id(old)

    def effect(signer: TransactionSubmitter, _tx_id: str, height: int) -> list[str]:
        return old_key_status_lines(signer, old_id) or [f"{old_id.hex()} cannot sign after height {height}"]

    return Change(Kind.KEY, KeyChanges([KeyChange(KeyOperation.REVOKE, None, 0, old_id)]), effect)


def _parse_new_key(text: str) -> bytes:
    """Return the public key that a member is about to use. One in a token must prove that it can sign."""
    if not is_token_uri(text):
        return parse_public_key(text, where="NEW")
    key = open_token_key(text)
    key.check_signing()
    return key.public_key


def old_key_status_lines(signer: TransactionSubmitter, key_id: bytes) -> list[str]:
    """Return text that says how long a revoked or replaced key still signs blocks and votes; empty if it does not."""
    keys = signer.get(f"/v1/keys?member_id={signer.member_id}")["keys"]
    standing = next((key["standing"] for key in keys if key["key_id"] == key_id.hex()), "")
    if standing != "retiring":
        return []
    if not any(key["standing"] == "active" and "node" in key["roles"] for key in keys):
        return [
            f"The key is still in use: it seals blocks until the next election, {next_election(signer)},",
            "and votes until a change of the voting set is final. Leave its node running until then.",
            'The member has no other node key. To add one, see docs/operate/keys.md, "Change a node key"',
        ]
    return [
        f"The old key is still in use: it seals blocks until the next election, {next_election(signer)},",
        "and votes until the new one has sealed a block and a change of the voting set is final.",
        (
            "Until then, run the node with both keys: ledgerd --key OLD --next-key NEW. Check the progress "
            "with ledgerctl producers"
        ),
    ]


def parse_roles(names: list[str]) -> int:
    """Return the roles with these names as one bit field. Raises ConfigError for an unknown name."""
    for name in names:
        if name not in ROLE_NAMES:
            raise ConfigError("unknown role", where="--role", expected=" | ".join(ROLE_NAMES), actual=name)
    return sum({int(Role[name.upper()]) for name in names})
