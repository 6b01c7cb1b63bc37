"""Creates the genesis of a new chain from its members, their weights and public keys.

Source: docs/start/join.md, "Found a chain".
"""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ledger.crypto import PrivateKey, check_public_key, key_id_of
from ledger.errors import ConfigError, LedgerError
from ledger.genesis import (
    GENESIS_BYTES_MAX,
    PRODUCERS_MAX,
    VERSION_SHARED,
    Candidate,
    Delegation,
    Genesis,
    GenesisMember,
    MemberKey,
    Parameters,
    Role,
    check_genesis,
    genesis_to_json,
)
from ledger.readable_json import from_readable, to_readable
from ledger.rules.ruleset import default_rule_set_pin
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.keys.protected_files import plain_contents
from ledgerd.base.runtime.keys.token_key import open_token_key
from ledgerd.base.runtime.keys.token_uri import is_token_uri

DEFAULT_PARAMETERS: Final = Parameters(
    slot_ms=1_000,
    epoch_slots=3_600,
    producer_count=PRODUCERS_MAX,
    max_unfinal=100,
    heartbeat_slots=60,
    record_window_ms=35 * DAY_MS,
    block_records_max=200_000,
    block_bytes_max=64 * 1024 * 1024,
    member_share_milli=1_000,
    carbon_basis="lifecycle",
)
"""Default parameters of ``ledgerctl genesis new``.

There is a block each second, which is final after two to three; an idle chain has one each minute. Records may be five
weeks late, which covers a monthly billing run. A block has room for a minute of a tier-1 carrier's busy hour.
"""


@dataclass(frozen=True, slots=True)
class Founder:
    """A founding member. The node key is used for each role without a key of its own."""

    member_id: str
    weight: int
    node: bytes
    """Compressed public key of 33 bytes, like ``submit`` and ``govern``."""
    submit: bytes | None = None
    govern: bytes | None = None
    endpoint: str = ""
    grid_zone: str = ""
    stands: bool = True
    """Whether the member is a candidate for producers, with all its weight delegated to itself."""


def make_genesis(
    name: str,
    founders: Sequence[Founder],
    *,
    genesis_time_ms: int,
    parameters: Parameters = DEFAULT_PARAMETERS,
    version: int = VERSION_SHARED,
) -> Genesis:
    """Return the validated genesis of a new chain. Raises ConfigError naming the invalid value."""
    ordered = sorted(founders, key=lambda founder: founder.member_id)
    genesis = Genesis(
        version=version,
        name=name,
        genesis_time_ms=genesis_time_ms,
        parameters=parameters,
        members=[_make_member(founder) for founder in ordered],
        delegations=[Delegation(f.member_id, f.member_id, f.weight) for f in ordered if f.stands],
        rules=default_rule_set_pin(parameters.carbon_basis, version),
    )
    try:
        # Decode it again, to check types and limits as every node does when it reads the file.
        check_genesis(from_readable(to_readable(genesis), Genesis))
    except LedgerError as error:
        raise ConfigError.from_error(error) from None
    if (size := len(genesis_to_json(genesis))) > GENESIS_BYTES_MAX:
        raise ConfigError(
            "the genesis file would be too large",
            where="members",
            expected=f"at most {GENESIS_BYTES_MAX} bytes",
            actual=f"{size} bytes with {len(founders)} members",
            hint="Create the chain with fewer members, and admit the others later by vote",
        )
    return genesis


def _make_member(founder: Founder) -> GenesisMember:
    candidate = Candidate(key_id_of(founder.node), founder.endpoint, founder.grid_zone) if founder.stands else None
    keys = member_keys(founder.node, founder.submit, founder.govern)
    return GenesisMember(founder.member_id, founder.weight, keys, candidate)


def member_keys(node: bytes, submit: bytes | None, govern: bytes | None) -> list[MemberKey]:
    """Return the keys of a new member with their roles. The node key also has the roles for which no key is given."""
    roles: dict[bytes, int] = {node: Role.NODE}
    for key, role in ((submit or node, Role.SUBMIT), (govern or node, Role.GOVERN)):
        roles[key] = roles.get(key, 0) | role
    return [MemberKey(key, int(role)) for key, role in roles.items()]


def parse_public_key(text: str, *, where: str) -> bytes:
    """Return a public key from 66 hex digits, or from a file with them or with a PEM key on P-256.

    A private PEM key is accepted too, but should not leave its machine. Raises ConfigError.
    """
    if is_token_uri(text):
        return open_token_key(text).public_key
    if not _is_key_hex(text):
        try:
            data = Path(text).expanduser().read_bytes()
        except OSError as error:
            raise ConfigError(
                f"cannot read the public key: {error.strerror}",
                where=where,
                expected="66 hex digits, or a file written by ledgerctl keygen",
                actual=text,
            ) from None
        if b"-----BEGIN" in data:
            data = plain_contents(Path(text).expanduser(), data)
            return _public_key_from_pem(data[data.find(b"-----BEGIN") :], where=text)
        text = data.decode("ascii", "replace").strip()
    try:
        key = bytes.fromhex(text)
        check_public_key(key)
    except ValueError, LedgerError:
        raise ConfigError(
            "invalid P-256 public key", where=where, expected="a compressed point, 66 hex digits", actual=text
        ) from None
    return key


def _is_key_hex(text: str) -> bool:
    return len(text) == 66 and not set(text) - set("0123456789abcdefABCDEF")


def _public_key_from_pem(data: bytes, *, where: str) -> bytes:
    from cryptography.hazmat.primitives import serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    if b"PRIVATE KEY" in data[:64]:
        return PrivateKey.from_pem(data, where=where).public_key
    try:
        key = serialization.load_pem_public_key(data)
    except ValueError, TypeError:
        key = None
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise ConfigError("invalid P-256 public key", where=where, expected="PEM, or 66 hex digits")
    return key.public_bytes(serialization.Encoding.X962, serialization.PublicFormat.CompressedPoint)
