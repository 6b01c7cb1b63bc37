"""Parses RADIUS accounting requests, verifies their senders, and converts them to documents.

No I/O, except for reading the files of clients and names. The protocol itself is pyrad's.

Source: RFC 2866, section 3; RFC 2869, section 5.14; docs/connect/radius.md.
"""

import hashlib
import struct
from collections.abc import Mapping
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from ledger.errors import ConfigError, EncodingError
from ledgerd.base.runtime.keyfile import read_small_file

if TYPE_CHECKING:
    from pyrad.dictionary import Dictionary
    from pyrad.packet import AcctPacket

DICTIONARY: Final = Path(__file__).with_name("radius.dict")
_USER_PASSWORD = 2
_CHAP_PASSWORD = 3
_PROXY_STATE = 33
_MESSAGE_AUTHENTICATOR = 80
_NOT_KEPT: Final = frozenset({_USER_PASSWORD, _CHAP_PASSWORD, _PROXY_STATE, _MESSAGE_AUTHENTICATOR})
"""Attributes that do not describe the call."""
_OPENSIPS: Final = "OpenSIPS-"
_AV_PAIR: Final = "Cisco-AVPair"


class RadiusClients:
    """The devices that may send requests, with their shared secrets."""

    def __init__(self, secrets: Mapping[IPv4Network | IPv6Network, bytes]) -> None:
        # The smallest network comes first, because it is the most specific.
        self._secrets = sorted(secrets.items(), key=lambda item: item[0].prefixlen, reverse=True)

    def secret_of(self, host: str) -> bytes | None:
        """Return the secret of the device with this address, None for an unknown one."""
        address = ip_address(host.partition("%")[0])
        address = getattr(address, "ipv4_mapped", None) or address
        return next((secret for network, secret in self._secrets if address in network), None)


def read_clients(path: Path) -> RadiusClients:
    """Read a file with an address or network and its secret on each line. Raises ConfigError."""
    hint = "Add one line for each device that sends accounting requests: its address, a space and its shared secret"
    text = read_small_file(path, "RADIUS clients file", hint).decode("utf-8", "surrogateescape")
    found: dict[IPv4Network | IPv6Network, bytes] = {}
    for number, line in enumerate(text.splitlines(), 1):
        address, _, secret = line.strip().replace("\t", " ").partition(" ")
        if not address or address.startswith("#"):
            continue
        where = f"{path}: line {number}"
        try:
            network = ip_network(address)
        except ValueError:
            expected = "an address or network, e.g. 192.0.2.7 or 192.0.2.0/24"
            raise ConfigError("invalid address", where=where, expected=expected) from None
        if not secret.strip():
            raise ConfigError("missing shared secret", where=where, expected="an address, a space and the secret")
        if network in found:
            raise ConfigError("duplicate address", where=where, expected="one secret per address")
        found[network] = secret.strip().encode("utf-8", "surrogateescape")
    if not found:
        raise ConfigError("the file lists no RADIUS clients", where=str(path), expected="at least one", hint=hint)
    return RadiusClients(found)


def read_dictionary(own: Path | None = None) -> Dictionary:
    """Return the dictionary of RADIUS attributes. Raises ConfigError.

    own: the user's file with more attributes, in the format of FreeRADIUS.
    """
    try:
        from pyrad.dictionary import Dictionary, ParseError
    except ImportError:
        raise ConfigError(
            "the pyrad library is not installed",
            where="--radius",
            hint="In your clone of ledgerd, run: pip install '.[radius]'",
        ) from None
    try:
        return Dictionary(str(DICTIONARY), *([str(own)] if own else []))
    except (OSError, ParseError, ValueError) as error:
        raise ConfigError(f"invalid RADIUS dictionary: {error}", where=str(own)) from None


class AccountingRequest(NamedTuple):
    """A RADIUS accounting request whose sender was verified by the shared secret."""

    packet: AcctPacket
    document: bytes
    """The attributes by name, as JSON."""
    digest: bytes
    """A hash that is the same if the request is sent again, although its delay attribute changes."""
    is_keep_alive: bool
    """The request is a Status-Server (RFC 5997), which only asks whether the server is running."""


def parse_request(data: bytes, secret: bytes, names: Dictionary, arrival_s: int) -> AccountingRequest:
    """Parse and verify a request. Raises EncodingError if it is damaged, or its sender has another secret."""
    from pyrad import packet as protocol

    try:
        packet = protocol.AcctPacket(packet=data, secret=secret, dict=names)
        is_signed = packet.verify_message_authenticator() if packet.message_authenticator else True
        is_genuine = is_signed and packet.VerifyAcctRequest()
    except (protocol.PacketError, ValueError, struct.error, IndexError) as error:
        raise EncodingError("malformed request", where="radius", expected="an RFC 2866 packet", actual=error) from None
    if packet.code not in {protocol.AccountingRequest, protocol.StatusServer}:
        raise EncodingError(
            "unsupported packet type", where="radius", expected="an Accounting-Request packet", actual=packet.code
        )
    if not is_genuine:
        raise EncodingError("wrong shared secret", where="radius", expected="the secret listed in the clients file")
    attributes = _attributes_of(packet, names)
    same = {name: value for name, value in attributes.items() if name != "Acct-Delay-Time"}
    digest = hashlib.blake2b(msgspec.json.encode(same), digest_size=16).digest()
    document = msgspec.json.encode({**attributes, "Timestamp": arrival_s})
    return AccountingRequest(packet, document, digest, packet.code == protocol.StatusServer)


def _attributes_of(packet: AcctPacket, names: Dictionary) -> dict[str, Any]:
    """Return all attributes by name, in their order; a list where one has several values."""
    found: dict[str, list[Any]] = {}
    for key, values in packet.items():
        if key in _NOT_KEPT:
            continue
        name = names.attrindex.GetBackward(key) if names.attrindex.HasBackward(key) else _numeric_name(key)
        for value in values if isinstance(values, list) else []:
            _add_attribute(found, name.removeprefix(_OPENSIPS), _decode_value(name, value, names))
    return {name: values[0] if len(values) == 1 else values for name, values in found.items()}


def _add_attribute(found: dict[str, list[Any]], name: str, value: Any) -> None:
    """Add the value of an attribute to ``found``.

    Cisco devices write ``NAME=VALUE`` as the value of the attribute NAME; then only VALUE is added. The attribute
    ``Cisco-AVPair`` contains the name and value of another attribute, which is added in its place.
    """
    if isinstance(value, str) and value.startswith(f"{name}="):
        value = value[len(name) + 1 :]
    elif name == _AV_PAIR and isinstance(value, str) and "=" in value:
        name, _, value = value.partition("=")
    values = found.setdefault(name, [])
    if value not in values:
        values.append(value)


def _numeric_name(key: int | tuple[int, int]) -> str:
    """Return a name for an attribute that no dictionary has, such as ``Attr-26.9148.200``."""
    return f"Attr-26.{key[0]}.{key[1]}" if isinstance(key, tuple) else f"Attr-{key}"


def _decode_value(name: str, value: bytes, names: Dictionary) -> str | int:
    """Return an attribute's value: a number or address if the dictionary says so, else text.

    Bytes that are not printable text are returned in hexadecimal.
    """
    from pyrad.tools import DecodeAttr

    kind = names.attributes[name].type if name in names.attributes else ""
    if kind in {"integer", "date", "ipaddr", "ipv6addr"} and len(value) == (16 if kind == "ipv6addr" else 4):
        decoded: str | int = DecodeAttr(kind, value)
        return decoded
    try:
        text = value.decode()
    except UnicodeDecodeError:
        return f"0x{value.hex()}"
    return text if text.isprintable() else f"0x{value.hex()}"
