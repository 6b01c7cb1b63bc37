"""Makes a self-signed certificate for the API and the intake, which clients can trust as their only authority.

Source: docs/operate/network.md, "TLS for the API".
"""

import re
import socket
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from ledger.errors import ConfigError
from ledgerd.base.runtime.keys.envelope import Lock
from ledgerd.setup.config.options import Address
from ledgerd.setup.credentials import Files, certificate_files
from p2p.addresses import LOOPBACK_OF_WILDCARD

CERTIFICATE_FILE: Final = "api.pem"
KEY_FILE: Final = "api.key"
TLS_HOST_HELP: Final = "Serve HTTPS with a new certificate for this host name or IP address; may be repeated."
_HOST_NAME: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,62})(\.[a-z0-9][a-z0-9-]{0,62})*")


def choose_hosts(named: Iterable[str], listeners: Iterable[Address]) -> list[str]:
    """Return the names by which other machines reach some listeners; none if they need no TLS. Raises ConfigError.

    named: the option ``--tls-host``.
    """
    hosts = [_check_host(host) for host in named]
    for address in listeners:
        if address.host in LOOPBACK_OF_WILDCARD:
            hosts += filter(_HOST_NAME.fullmatch, [socket.gethostname().lower()])
        elif not address.is_loopback:
            hosts.append(address.host)
    return list(dict.fromkeys(hosts))


def _check_host(text: str) -> str:
    with suppress(ValueError):
        return str(ip_address(text.strip("[]")))
    if not _HOST_NAME.fullmatch(text.lower()):
        raise ConfigError(
            "invalid host", where="--tls-host", expected="e.g. ledger.example.net or 10.0.0.5", actual=text
        )
    return text.lower()


def api_certificate_files(directory: Path, hosts: Iterable[str], lock: Lock | None) -> Files:
    """Return the certificate and its key. It is also valid for loopback, which proxies on this machine use."""
    names = [*hosts, "localhost", "127.0.0.1", "::1"]
    return certificate_files(directory / CERTIFICATE_FILE, directory / KEY_FILE, lock, list(dict.fromkeys(names)))


def describe_certificate(directory: Path, hosts: Iterable[str]) -> str:
    """Return what the operator has to do with a new certificate."""
    return (
        f"The API and the intake use HTTPS, at {', '.join(hosts)} and on loopback. Give {directory / CERTIFICATE_FILE} "
        "to each client as its CA file."
    )
