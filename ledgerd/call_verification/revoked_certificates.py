"""The number certificates and phone links that a carrier has revoked before they expire.

Each line of the file is ``NUMBER KEY``, which revokes the certificates for that public key, or ``NUMBER all [KEY...]``,
which revokes all of the number's certificates except those for the listed keys.

Source: docs/connect/own-number.md, "Revoke a link".
"""

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

from ledger.errors import ConfigError
from ledgerd.base.runtime.keyfile import read_small_file

FILE_BYTES_MAX: Final = 100_000
"""About 1,200 lines. Proxies receive the list every second, and Kamailio's buffers hold 128 kB."""
_KEY: Final = "0[23][0-9a-f]{64}"
_LINE: Final = re.compile(rf"\+([1-9][0-9]{{1,14}}) (?:({_KEY})|all((?: {_KEY})*))", re.ASCII)


class Revocation(NamedTuple):
    """One line of the file."""

    digits: str
    public_key: bytes | None
    """None revokes every key that is not in ``kept``."""
    kept: tuple[bytes, ...] = ()

    def line(self) -> str:
        """Return the line, without a line break."""
        keys = [self.public_key.hex()] if self.public_key else ["all", *(key.hex() for key in self.kept)]
        return " ".join([f"+{self.digits}", *keys])


def link_id(public_key: bytes) -> str:
    """Return the short name by which a SIP proxy knows a link."""
    return public_key[1:13].hex()


class RevokedCertificates:
    """Decides whether a certificate is revoked. Of several lines ``all`` for one number, the last one applies.

    Attributes:
        for_proxies: the list in the form that docs/kamailio/phone.cfg reads.
    """

    def __init__(self, revocations: Iterable[Revocation]) -> None:
        self._revoked: set[tuple[str, bytes]] = set()
        self._kept: dict[str, tuple[bytes, ...]] = {}
        for digits, public_key, kept in revocations:
            if public_key is None:
                self._kept[digits] = kept
            else:
                self._revoked.add((digits, public_key))
        self.numbers = frozenset({*self._kept, *(digits for digits, _ in self._revoked)})
        entries = [
            *(f"+{digits}" for digits in self.numbers),
            *(f"+{digits}:{link_id(key)}" for digits, key in self._revoked),
            *(f"+{digits}:*" for digits in self._kept),
            *(f"+{digits}:!{link_id(key)}" for digits, keys in self._kept.items() for key in keys),
        ]
        self.for_proxies = " ".join(sorted(entries))

    def is_revoked(self, digits: str, public_key: bytes) -> bool:
        """Return whether the certificates for this number and key are revoked."""
        return (digits, public_key) in self._revoked or public_key not in self._kept.get(digits, (public_key,))


def read_revocations(path: Path) -> list[Revocation]:
    """Return the lines of the file; ``#`` starts a comment. Raises ConfigError."""
    hint = "Create an empty file and set the revoked_certificates option of each node to its path"
    data = read_small_file(
        path, "list of revoked certificates", hint, "Remove lines for expired certificates", bytes_max=FILE_BYTES_MAX
    )
    revocations = []
    for number, line in enumerate(data.decode("utf-8-sig", "replace").splitlines(), 1):
        words = line.partition("#")[0].lower().split()
        if not words:
            continue
        match = _LINE.fullmatch(" ".join(words))
        if match is None:
            expected = '"+NUMBER PUBLIC-KEY", or "+NUMBER all" followed by any keys that remain valid'
            raise ConfigError("invalid revocation", where=f"{path}, line {number}", expected=expected)
        kept = tuple(map(bytes.fromhex, (match[3] or "").split()))
        revocations.append(Revocation(match[1], bytes.fromhex(match[2]) if match[2] else None, kept))
    return revocations
