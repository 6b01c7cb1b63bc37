"""Checks that carriers' proxies will call the SIP address that a user registers.

A proxy cannot trust another carrier's node, so it has a guard of its own: ``route[USER_ADDRESS]`` in
docs/kamailio/phone.cfg. That guard silently uses the default route. This check tells the user why, in advance.

Source: docs/connect/own-number.md, "2. Listen".
"""

import re
from typing import Final

from ledger.errors import FieldError

PORT_MAX: Final = 65_535
_ADDRESS: Final = re.compile(
    r"sip:(?P<user>[^@:]+)@(?P<host>[A-Za-z0-9.-]+|\[[0-9A-Fa-f:.]+\])(?::(?P<port>[0-9]{1,5}))?(?P<rest>;.*)?"
)
_NAME: Final = re.compile(r"[A-Za-z][A-Za-z0-9._-]*")
_TRANSPORTS: Final = (";transport=udp", ";transport=tcp")


def check_user_address(address: str, digits: str, proxy: str) -> None:
    """Raise FieldError with the cause if calls to the number ``digits`` would not reach ``address``.

    proxy: host and port of this carrier's proxy for browsers; empty if it has none.
    """
    number = f"+{digits}"
    is_browser_phone = bool(proxy) and address == f"sip:{number}@{proxy}"
    if not is_browser_phone and (cause := _why_unreachable(address, number, proxy)):
        raise FieldError("calls would not reach this SIP address", where="address", hint=cause)


def _why_unreachable(address: str, number: str, proxy: str) -> str:
    if address.lower().startswith("sips:") or ";transport=tls" in address.lower():
        return "Carriers call softphones over UDP or TCP, not TLS"
    parts = _ADDRESS.fullmatch(address)
    if parts is None or not 0 < int(parts["port"] or 1) <= PORT_MAX:
        return "Enter your softphone's address as sip:name@host, e.g. sip:anna@192.0.2.7"
    user, host, rest = parts.group("user", "host", "rest")
    if user != number and user[0] in "+0123456789":
        return (
            f"Carriers do not call {user}, because it could be another customer's number. "
            f"Give your softphone a user name that starts with a letter, or use {number}"
        )
    if user != number and not _NAME.fullmatch(user):
        return "The name before @ must start with a letter, and contain only A to Z, digits, dots, _ and -"
    if rest and rest not in _TRANSPORTS:
        return f"Remove {rest} from the address. Only ;transport=udp or ;transport=tcp can follow the host"
    if host.lower() == re.sub(r":[0-9]+$", "", proxy).lower():
        return f"{host} is your carrier's proxy. Enter the address at which your softphone itself listens"
    if user == number and not rest:
        return "Add ;transport=udp or ;transport=tcp. Carriers treat a number without it as a browser"
    return ""
