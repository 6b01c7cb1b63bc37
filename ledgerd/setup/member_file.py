"""The one public file that a new member hands to a chain's founders or members.

Source: docs/start/join.md, "Create your node".
"""

import re
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec

from ledger.codec import MemberId
from ledger.crypto import check_public_key
from ledger.errors import ConfigError, LedgerError
from ledger.genesis import Endpoint, Zone
from ledgerd.base.runtime.keyfile import read_small_file

SUFFIX: Final = ".member.json"
FINGERPRINT_DIGITS: Final = 24
"""Almost 80 bits: a man in the middle would have to make that many attempts to get the same fingerprint."""
_EXPECTED: Final = f"the file NAME{SUFFIX} that ledgerctl node init writes"


class MemberFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A member's name, its public keys in hex, and where its node is. ``endpoint`` and ``zone`` may be empty."""

    member: MemberId
    node_key: str
    submit_key: str
    governance_key: str
    endpoint: Endpoint
    zone: Zone

    @property
    def keys(self) -> tuple[bytes, bytes, bytes]:
        """The node key, the submit key and the governance key."""
        return bytes.fromhex(self.node_key), bytes.fromhex(self.submit_key), bytes.fromhex(self.governance_key)

    @property
    def fingerprint(self) -> str:
        """The digits to compare by telephone. They cover every field, but not the file's layout."""
        fields = [self.member, *(key.hex() for key in self.keys), self.endpoint, self.zone]
        return fingerprint_digits(sha256("\n".join(["ledgerd member file", *fields]).encode()).digest())

    def to_json(self) -> bytes:
        """Return the file's contents."""
        return msgspec.json.format(msgspec.json.encode(self), indent=2) + b"\n"


def fingerprint_digits(digest: bytes) -> str:
    """Return a hash as digits that people can read to each other, in groups of four."""
    digits = f"{int.from_bytes(digest) % 10**FINGERPRINT_DIGITS:0{FINGERPRINT_DIGITS}}"
    return " ".join(digits[start : start + 4] for start in range(0, FINGERPRINT_DIGITS, 4))


def check_member_name(name: str, *, where: str) -> None:
    """Raise ConfigError unless a name can be a member's."""
    if not re.fullmatch(r"[a-z0-9][a-z0-9-]{0,31}", name):
        expected = "up to 32 lower-case letters, digits and hyphens, e.g. alpha-telecom"
        raise ConfigError("invalid carrier name", where=where, expected=expected, actual=name)


def names_member_file(text: str) -> bool:
    """Return whether an argument is the path of a file, and not a member's name, which has no dots or slashes."""
    return "." in text or "/" in text


def parse_member_file(data: bytes, *, where: str) -> MemberFile:
    """Return the validated contents of a member file. Raises ConfigError."""
    try:
        # Mail programs and editors may add a byte order mark.
        member = msgspec.json.decode(data.decode("utf-8-sig"), type=MemberFile)
        for key in member.keys:
            check_public_key(key)
    except (ValueError, RecursionError, msgspec.DecodeError, LedgerError) as error:
        reason = error.what if isinstance(error, LedgerError) else error
        raise ConfigError(f"invalid member file: {reason}", where=where, expected=_EXPECTED) from None
    return member


def read_member_file(path: str) -> MemberFile:
    """Read and validate a member file. Raises ConfigError."""
    return parse_member_file(read_small_file(Path(path), "member file", f"Specify {_EXPECTED}"), where=path)
