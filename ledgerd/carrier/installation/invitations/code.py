"""The invitation code: where the inviter is, how to recognise it, and the secret that identifies the invitation.

A code is one word in Crockford's base 32 with a checksum, so that it survives e-mail and a typing error is detected
before anything is sent.
"""

import base64
import re
import unicodedata
import zlib
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from ledger.errors import ConfigError
from ledgerd.carrier.installation.endpoint import parse_endpoint

PREFIX: Final = "ledgerd1"
SECRET_BYTES: Final = 16
PIN_BYTES: Final = 16
CHECKSUM_BYTES: Final = 4
_ALPHABET: Final = "0123456789abcdefghjkmnpqrstvwxyz"
_RFC_4648: Final = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"
_LOOK_ALIKES: Final = str.maketrans("oil", "011")


@dataclass(frozen=True, slots=True)
class Code:
    """What an invitation code contains."""

    endpoint: str
    """The inviter's port for partners, as ``wss://HOST:PORT``."""
    pin: bytes
    """Identifies the key of the inviter's TLS certificate, see ``pin_of``."""
    secret: bytes

    def to_text(self) -> str:
        """Return the code as it is sent to the partner."""
        return PREFIX + _to_base32(_with_checksum(self.secret + self.pin + self.endpoint[len("wss://") :].encode()))


def parse_code(text: str) -> Code:
    """Read a code, ignoring letter case, spaces, line breaks and punctuation. Raises ConfigError."""
    letters = re.sub(r"[^0-9a-z]", "", unicodedata.normalize("NFKC", text).lower()).translate(_LOOK_ALIKES)
    prefix = PREFIX.translate(_LOOK_ALIKES)
    if not letters.startswith(prefix):
        raise ConfigError("invalid invitation code", expected=f"a code that begins with {PREFIX}")
    digits = letters.removeprefix(prefix)
    try:
        data = base64.b32decode(digits.translate(str.maketrans(_ALPHABET, _RFC_4648)) + "=" * (-len(digits) % 8))
        body = data[:-CHECKSUM_BYTES]
        endpoint = parse_endpoint(body[SECRET_BYTES + PIN_BYTES :].decode("ascii"), where="invitation code")
    except ValueError, ConfigError:
        raise _damaged() from None
    if _to_base32(_with_checksum(body)) != digits:
        raise _damaged()
    return Code(endpoint, body[SECRET_BYTES : SECRET_BYTES + PIN_BYTES], body[:SECRET_BYTES])


def pin_of(certificate: x509.Certificate) -> bytes:
    """Return the truncated SHA-256 of a certificate's public key, which a renewal with the same key keeps."""
    key = certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return sha256(key).digest()[:PIN_BYTES]


def _with_checksum(body: bytes) -> bytes:
    return body + zlib.crc32(body).to_bytes(CHECKSUM_BYTES)


def _to_base32(data: bytes) -> str:
    return base64.b32encode(data).decode().rstrip("=").translate(str.maketrans(_RFC_4648, _ALPHABET))


def _damaged() -> ConfigError:
    return ConfigError("the invitation code is incomplete or mistyped", hint="Copy the whole code again")
