"""Parses the ``pkcs11:`` URI (RFC 7512) of a private key in a hardware token.

Source: docs/operate/keys.md, "A hardware token".
"""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from urllib.parse import unquote_to_bytes

from ledger.errors import ConfigError

SCHEME: Final = "pkcs11:"
EXAMPLE: Final = "pkcs11:token=ledger;object=node?module-path=/usr/lib/softhsm/libsofthsm2.so"
_PATH_ATTRIBUTES: Final = ("token", "serial", "manufacturer", "model", "slot-id", "object", "id", "type")
_QUERY_ATTRIBUTES: Final = ("module-path", "pin-source")


def is_token_uri(name: str | Path) -> bool:
    """Return whether the name of a key is a URI and not a file."""
    return str(name).lower().startswith(SCHEME)


@dataclass(frozen=True, slots=True)
class TokenUri:
    """Where a key is.

    Attributes:
        text: the whole URI.
        name: the URI without its query, for messages.
        token: the attributes that select the token, as pairs of name and value.
        label, object_id: those of the key; at least one is set.
    """

    text: str
    name: str
    module: str
    token: tuple[tuple[str, str], ...]
    label: str | None
    object_id: bytes | None
    pin_file: Path | None


def parse_token_uri(text: str) -> TokenUri:
    """Return the parts of a URI. Raises ConfigError."""
    if "pin-value" in text.lower():
        # Not quoted, because the error may be logged.
        hint = "Use pin-source=FILE, a systemd credential or the terminal"
        raise ConfigError("pin-value is not allowed, because other users could read it", where="PKCS#11 URI", hint=hint)
    name, _, query_text = text.partition("?")
    path = _attributes(name[len(SCHEME) :].split(";"), _PATH_ATTRIBUTES, name)
    query = _attributes(query_text.split("&"), _QUERY_ATTRIBUTES, name)
    if not query.get("module-path"):
        raise ConfigError("module-path is required", where=name, hint=f"Use a URI such as '{EXAMPLE}', in quotes")
    if not path.get("object") and not path.get("id"):
        raise ConfigError("object or id is required", where=name, hint=f"Use a URI such as '{EXAMPLE}', in quotes")
    object_id = path.pop("id", None)
    texts = {attribute: value.decode(errors="replace") for attribute, value in path.items()}
    if texts.pop("type", "private") not in {"private", "public"}:
        raise ConfigError("the URI does not name a key", where=name, expected="type=private")
    label = texts.pop("object", None)
    pin_source = os.fsdecode(query.get("pin-source", b"")).removeprefix("file:")
    return TokenUri(
        text=text,
        name=name,
        module=os.fsdecode(query["module-path"]),
        token=tuple(sorted(texts.items())),
        label=label,
        object_id=object_id,
        pin_file=Path(pin_source) if pin_source else None,
    )


def _attributes(parts: list[str], supported: tuple[str, ...], where: str) -> dict[str, bytes]:
    attributes = dict[str, bytes]()
    for part in filter(None, parts):
        attribute, separator, value = part.partition("=")
        if attribute not in supported or not separator:
            raise ConfigError("unsupported attribute", where=where, expected=", ".join(supported), actual=attribute)
        if attribute in attributes:
            raise ConfigError(f"{attribute} is given twice", where=where)
        attributes[attribute] = unquote_to_bytes(value)
    return attributes
