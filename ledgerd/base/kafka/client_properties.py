"""Reads ``client.properties``, a file with the login and TLS settings of Kafka clients.

The setting names of librdkafka are accepted as well. Settings that are not about login or TLS are ignored.

Source: docs/connect/kafka.md, "TLS and passwords".
"""

import re
import ssl
import string
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from ledger.errors import ConfigError
from ledgerd.base.runtime.keyfile import tls_password
from ledgerd.base.runtime.keys.protected_files import find_marker
from ledgerd.client.tls import make_tls_context

PROTOCOLS: Final = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
MECHANISMS: Final = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")
FILE_BYTES_MAX: Final = 1024 * 1024

_LIBRDKAFKA_NAMES: Final = {
    "sasl.mechanisms": "sasl.mechanism",
    "ssl.truststore.location": "ssl.ca.location",
    "ssl.keystore.location": "ssl.certificate.location",
}
"""Alternative names of settings, each with the name used here: librdkafka and Kafka's own clients differ in some."""
_KNOWN: Final = frozenset(
    {
        "security.protocol", "sasl.mechanism", "sasl.jaas.config", "sasl.username", "sasl.password", "ssl.ca.location",
        "ssl.truststore.type", "ssl.certificate.location", "ssl.keystore.type", "ssl.key.location", "ssl.key.password",
        "ssl.endpoint.identification.algorithm", "group.id", "client.id",
    }
)  # fmt: skip
_PEM: Final = "PEM"
_PAIR: Final = re.compile(r"((?:[^\\=:\s]|\\.)+)\s*[=:\s]\s*(.*)", re.DOTALL)
_ESCAPE: Final = re.compile(r"\\(u[0-9A-Fa-f]{4}|.)", re.DOTALL)
_LETTERS: Final = {"n": "\n", "r": "\r", "t": "\t", "f": "\f"}
_JAAS_TOKEN: Final = re.compile(
    r"""
    (?P<comment> //[^\n]* | /\*.*?\*/ )
    | (?P<quote> ["'] ) (?P<quoted> (?: \\. | (?!(?P=quote)) [^\\] )* ) (?P=quote)
    | (?P<word> (?: [^\s=;"'/] | /(?![/*]) )+ )
    | [=;]
    """,
    re.VERBOSE | re.DOTALL,
)
_JAAS_ESCAPE: Final = re.compile(r"\\([0-3][0-7]{2}|[0-7]{1,2}|.)", re.DOTALL)
_JAAS_LETTERS: Final = {**_LETTERS, "a": "\a", "b": "\b", "v": "\v"}


@dataclass(frozen=True, slots=True)
class ClientProperties:
    """The protocol, credentials and TLS settings of a Kafka client."""

    protocol: str = "PLAINTEXT"
    mechanism: str = "PLAIN"
    username: str = ""
    password: str = field(default="", repr=False)
    tls: ssl.SSLContext | None = None
    group: str = ""
    """Consumer group; empty if the file names none."""
    client: str = ""
    """Client id; empty if the file names none."""

    def arguments(self) -> dict[str, Any]:
        """Return these settings as keyword arguments for a client of aiokafka, the Kafka library."""
        found: dict[str, Any] = {"security_protocol": self.protocol, "ssl_context": self.tls}
        if self.protocol.startswith("SASL"):
            found |= {
                "sasl_mechanism": self.mechanism,
                "sasl_plain_username": self.username,
                "sasl_plain_password": self.password,
            }
        return found


def read_client_properties(path: Path | None) -> ClientProperties:
    """Return the settings in a file; without a file, those for a cluster without login and TLS. Raises ConfigError."""
    if path is None:
        return ClientProperties()
    try:
        with path.open("rb") as file:
            text = file.read(FILE_BYTES_MAX).decode()
    except OSError as error:
        raise ConfigError(f"cannot read the file: {error.strerror}", where=str(path)) from None
    except UnicodeDecodeError:
        raise ConfigError("invalid properties file", where=str(path), expected="lines of NAME=VALUE") from None
    return _make_client_properties(parse_properties(text, str(path)), str(path))


def parse_properties(text: str, where: str) -> dict[str, str]:
    """Parse a Java properties file. Raises ConfigError, which names the line but no value, because it may be secret."""
    found: dict[str, str] = {}
    whole = ""
    for number, line in enumerate(text.splitlines(), 1):
        part = line.lstrip()
        if not whole and (not part or part[0] in "#!"):
            continue
        if (len(part) - len(part.rstrip("\\"))) % 2:
            # A line that ends with a backslash continues on the next one.
            whole += part[:-1]
            continue
        pair = _PAIR.fullmatch(whole + part)
        if pair is None:
            raise ConfigError("invalid property line", where=f"{where}: line {number}", expected="NAME=VALUE")
        found[_unescape(pair[1])] = _unescape(pair[2])
        whole = ""
    return found


def _unescape(text: str) -> str:
    return _ESCAPE.sub(
        lambda found: chr(int(found[1][1:], 16)) if len(found[1]) > 1 else _LETTERS.get(found[1], found[1]), text
    )


def _make_client_properties(properties: Mapping[str, str], where: str) -> ClientProperties:
    values: dict[str, str] = {}
    for name, value in properties.items():
        known = _LIBRDKAFKA_NAMES.get(name, name)
        if known in _KNOWN:
            values[known] = value if known.endswith("password") else value.strip()
        elif name.startswith(("sasl.", "ssl.", "security.")):
            # Refuse unknown login and TLS settings, because the user relies on them.
            raise ConfigError("not supported", where=f"{where}: {name}", expected=", ".join(sorted(_KNOWN)))
    protocol = _read_choice(values, "security.protocol", PROTOCOLS, where)
    mechanism = _read_choice(values, "sasl.mechanism", MECHANISMS, where) if protocol.startswith("SASL") else "PLAIN"
    username, password = _read_login(values, where) if protocol.startswith("SASL") else ("", "")
    return ClientProperties(
        protocol=protocol,
        mechanism=mechanism,
        username=username,
        password=password,
        tls=_make_tls_context(values, where) if protocol.endswith("SSL") else None,
        group=values.get("group.id", ""),
        client=values.get("client.id", ""),
    )


def _read_choice(values: Mapping[str, str], name: str, choices: tuple[str, ...], where: str) -> str:
    value = values.get(name, choices[0]).upper()
    if value not in choices:
        raise ConfigError("invalid choice", where=f"{where}: {name}", expected=" | ".join(choices), actual=value)
    return value


def _parse_jaas_options(text: str) -> dict[str, str]:
    """Return the options of a login module. As in Kafka, a value has double quotes, single quotes or none."""
    tokens = [token for token in _JAAS_TOKEN.finditer(text) if not token["comment"]]
    return {
        _jaas_text(name): _jaas_text(value)
        for name, sign, value in zip(tokens, tokens[1:], tokens[2:], strict=False)
        if sign[0] == "=" and value[0] not in {"=", ";"}
    }


def _jaas_text(token: re.Match[str]) -> str:
    def unescape(escape: re.Match[str]) -> str:
        is_octal = escape[1][0] in string.octdigits
        return chr(int(escape[1], 8)) if is_octal else _JAAS_LETTERS.get(escape[1], escape[1])

    return _JAAS_ESCAPE.sub(unescape, token["quoted"]) if token["quote"] else token[0]


def _read_login(values: Mapping[str, str], where: str) -> tuple[str, str]:
    found = _parse_jaas_options(values.get("sasl.jaas.config", ""))
    username = values.get("sasl.username", found.get("username", ""))
    password = values.get("sasl.password", found.get("password", ""))
    if not username or not password:
        expected = 'sasl.username and sasl.password, or sasl.jaas.config=... username="..." password="...";'
        raise ConfigError("a user name and password are required", where=where, expected=expected)
    return username, password


def _make_tls_context(values: Mapping[str, str], where: str) -> ssl.SSLContext:
    for kind in ("truststore", "keystore"):
        if values.get(f"ssl.{kind}.type", "PEM").upper() != "PEM":
            hint = "Convert the file to PEM with keytool and openssl pkcs12"
            raise ConfigError("format not supported", where=f"{where}: ssl.{kind}.type", expected=_PEM, hint=hint)
    name = "ssl.ca.location"
    try:
        tls = make_tls_context(values.get(name))
        name = "ssl.certificate.location"
        if values.get(name):
            key_file = Path(values.get("ssl.key.location") or values[name])
            password: str | bytes = values.get("ssl.key.password", "")
            if key_file.is_file() and find_marker(key_file.parent) is not None:
                password = tls_password(key_file)
            # Without a password function, OpenSSL would ask for the password at the terminal.
            tls.load_cert_chain(values[name], values.get("ssl.key.location") or None, lambda: password)
    except (OSError, ValueError) as error:
        why = error.strerror if isinstance(error, OSError) and not isinstance(error, ssl.SSLError) else ""
        raise ConfigError(
            f"cannot read the file{f': {why}' if why else ''}",
            where=f"{where}: {name}",
            expected=_PEM,
            actual=values.get(name, ""),
        ) from None
    if not values.get("ssl.endpoint.identification.algorithm", "https"):
        tls.check_hostname = False
    return tls
