"""Single sign-on: accepts a user and groups from a trusted reverse proxy.

Source: docs/operate/access.md, "Single sign-on".
"""

from ipaddress import ip_address, ip_network
from typing import Annotated, Final, Literal

import msgspec
from aiohttp import web

from ledger.errors import ConfigError
from ledgerd.base.http.access import Bearer
from ledgerd.base.http.errors import Forbidden, Unauthorized
from ledgerd.base.runtime.keyfile import ROLES, with_included_roles
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.setup.config.option_values import convert_table

NAME_CHARACTERS_MAX: Final = 512
"""An OpenID Connect subject may have 255 characters, and a proxy may add its issuer."""
HEADER_BYTES_MAX: Final = 32 * 1024
"""Longest header behind a proxy, whose cookies may contain all of a user's tokens and groups."""
_AUTHENTIK_GROUPS_HEADER: Final = "x-authentik-groups"


class AuthProxySettings(msgspec.Struct, frozen=True, kw_only=True):
    """The table ``[auth_proxy]`` of ``carrier.toml``."""

    addresses: Annotated[list[str], msgspec.Meta(min_length=1)]
    user_header: str = "X-Forwarded-User"
    groups_header: str = "X-Forwarded-Groups"
    groups_separator: Literal[",", "|", ";"] | None = None
    roles: dict[str, list[str]]
    """By group."""


class AuthProxy:
    """Reads the headers of the proxy in ``carrier.toml``."""

    def __init__(self, carrier: Carrier) -> None:
        """Raises ConfigError."""
        where = f"{carrier.settings_file}: auth_proxy"
        self._settings = convert_table(carrier.settings.auth_proxy, AuthProxySettings, where=where)
        try:
            self._networks = [ip_network(text) for text in self._settings.addresses]
        except ValueError:
            raise ConfigError("invalid address", where=f"{where}.addresses", expected="e.g. 10.0.0.5") from None
        if unknown := {role for roles in self._settings.roles.values() for role in roles} - ROLES.keys():
            raise ConfigError("unknown role", where=f"{where}.roles", expected=", ".join(ROLES), actual=min(unknown))

    def user_of(self, request: web.Request) -> Bearer | None:
        """Return the user that the proxy names; None if it names none. Raises Unauthorized, Forbidden."""
        settings = self._settings
        names = request.headers.getall(settings.user_header, [])
        if not any(names):
            return None
        if not request.remote or not any(ip_address(request.remote) in network for network in self._networks):
            raise Unauthorized("the request is not from a trusted proxy", where=settings.user_header)
        groups = request.headers.getall(settings.groups_header, [""])
        # A repeated header may be the client's own, which the proxy has failed to replace.
        if len(names) > 1 or len(groups) > 1 or len(names[0]) > NAME_CHARACTERS_MAX or not names[0].isprintable():
            raise Unauthorized("invalid or repeated user or groups header", where=settings.user_header)
        roles = [role for group in self._split_groups(groups[0]) for role in settings.roles.get(group.strip(), ())]
        if not roles:
            raise Forbidden("none of your groups has access", hint="Ask your administrator")
        return Bearer(names[0], with_included_roles(roles), 0)

    def _split_groups(self, text: str) -> list[str]:
        """Split at one separator only: any other may be part of a name, which must not pass for two groups."""
        settings = self._settings
        is_from_authentik = settings.groups_header.lower() == _AUTHENTIK_GROUPS_HEADER and "|" in text
        return text.split(settings.groups_separator or ("|" if is_from_authentik else ","))
