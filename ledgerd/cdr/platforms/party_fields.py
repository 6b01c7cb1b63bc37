"""The names under which proxies account for the parties of a call, be it in a database, in JSON or in a log."""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple


class PartyFields(NamedTuple):
    """The fields with a party's whole URI, or with its parts, as in Kamailio's example configuration."""

    uris: Sequence[str]
    users: Sequence[str]
    domains: Sequence[str]

    def read(self, text: Callable[[str], str | None]) -> str:
        """Return the party's URI, or its number if it has no domain; empty if there is neither."""
        uri, user, domain = (next(filter(None, map(text, names)), "") for names in self)
        return uri or (f"sip:{user}@{domain}" if user and domain else user)


CALLER: Final = PartyFields(
    ("from_uri", "src_uri", "caller", "caller_id"), ("src_user", "from_user"), ("src_domain", "from_domain")
)
CALLEE: Final = PartyFields(
    ("to_uri", "dst_uri", "callee", "callee_id"), ("dst_ouser", "dst_user", "to_user"), ("dst_domain",)
)
SENT_TO: Final = PartyFields(("ruri", "request_uri"), ("dst_user",), ("dst_domain",))
PARTY_FIELDS: Final = frozenset(name for party in (CALLER, CALLEE, SENT_TO) for names in party for name in names)
