"""Parses the settings with which an agent receives mirrored SIP traffic (HEP), from a section ``[watch.NAME]``.

Source: docs/connect/hep.md, "Who may send".
"""

import re
from collections.abc import Mapping
from typing import Any, Final

from ledger.errors import ConfigError
from ledgerd.agent.sources.hep_receiver import HepSettings
from ledgerd.base.runtime.keyfile import read_token
from ledgerd.setup.config.option_values import parse_choice, parse_networks, parse_path
from ledgerd.setup.config.options import parse_address

HEP_OPTION: Final = "hep"
"""Name of the option with the address to listen on, and of the section ``[watch.hep]`` that ``--hep`` replaces."""
_OPTIONS: Final = frozenset({HEP_OPTION, "senders", "key_file", "legs", "correlation_headers"})
_HEADER_NAME: Final = re.compile(r"[A-Za-z0-9._-]{1,60}")


def parse_hep_settings(name: str, table: Mapping[str, Any]) -> HepSettings:
    """Parse the options of a section ``[watch.NAME]``.

    Raises ConfigError for a wrong option. It is also raised if the agent listens for other machines, but neither the
    senders' addresses nor a key are given: then any machine could send traffic.
    """
    where = f"watch.{name}"
    for option in table:
        if option not in _OPTIONS:
            raise ConfigError("unknown option", where=f"{where}.{option}", expected=", ".join(sorted(_OPTIONS)))
    address = parse_address(table[HEP_OPTION], where=f"{where}.{HEP_OPTION}")
    senders = parse_networks(table.get("senders", ()), where=f"{where}.senders")
    key_file = table.get("key_file")
    key = read_token(parse_path(key_file, where=f"{where}.key_file")) if key_file else ""
    if not senders and not key:
        if not address.is_loopback:
            raise ConfigError(
                "a list of allowed senders or a key is required",
                where=f"{where}.{HEP_OPTION}",
                hint=(
                    "Without one, anyone who can reach this port could create records. Set senders to the "
                    "addresses of your SIP servers, or set key_file. With --hep, add e.g. "
                    "--hep-senders 192.0.2.10,192.0.2.11"
                ),
            )
        senders = parse_networks("127.0.0.0/8,::1", where=where)
    legs = parse_choice("all", "received", "sent")(table.get("legs", "all"), where=f"{where}.legs")
    headers = _parse_header_names(table.get("correlation_headers", []), where=f"{where}.correlation_headers")
    return HepSettings(
        name=name,
        host=address.host,
        port=address.port,
        senders=senders,
        key=key.encode(),
        legs=legs,
        correlation_headers=headers,
    )


def _parse_header_names(value: object, *, where: str) -> tuple[str, ...]:
    names = [name.strip() for name in value.split(",")] if isinstance(value, str) else value
    if not isinstance(names, list) or not all(isinstance(name, str) and _HEADER_NAME.fullmatch(name) for name in names):
        raise ConfigError("invalid header name", where=where, expected='e.g. ["X-Call-Ref"]', actual=value)
    return tuple(names)
