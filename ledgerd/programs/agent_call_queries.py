"""HTTP endpoints that search the calls of an agent. They need a token with the role private.

Source: docs/connect/agent.md, "Where calls went"; docs/settle/records.md, "By number or Call-ID".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from ledger.errors import LedgerError
from ledgerd.agent.agent import Agent
from ledgerd.agent.http_api import AgentHttpApi, internal_error_reply
from ledgerd.agent.intake.watches import Watch
from ledgerd.cdr.builder import CarrierProfile
from ledgerd.cdr.partner_references import PartnerReferences
from ledgerd.http.messages import Head, KnownToken, Reply, TokenCheck, check_query
from ledgerd.runtime.keyfile import Token
from ledgerd.vault.call_destinations import find_destinations, find_parties, parse_query
from ledgerd.vault.vault import Vault

READING_ROLE: Final = "private"
FIND_PATH: Final = b"/v1/records/find"
CALLED_PATH: Final = b"/v1/records/called"
PARTIES_PATH: Final = b"/v1/records/parties"
_NO_PARTNERS: Final = PartnerReferences((), ())


def _search(vault: Vault, profile: CarrierProfile, body: bytes) -> bytes:
    # Imported late: it loads the whole API of a node.
    from ledgerd.api.records.agent_vault_search import find_calls

    return find_calls(vault, profile.region, body)


def _find_destinations(vault: Vault, profile: CarrierProfile, body: bytes) -> bytes:
    return msgspec.json.encode(find_destinations(vault, profile.linking or _NO_PARTNERS, parse_query(body)))


QUERIES: Final[dict[bytes, Callable[[Vault, CarrierProfile, bytes], bytes]]] = {
    FIND_PATH: _search,
    CALLED_PATH: _find_destinations,
    PARTIES_PATH: lambda vault, _profile, body: msgspec.json.encode(find_parties(vault, body)),
}
"""For each path, a function that returns the JSON response to a request's body. It blocks, and raises LedgerError."""


class AgentHttpApiWithQueries(AgentHttpApi):
    """The HTTP endpoints of an agent, and those that search calls or return their destinations and numbers."""

    def __init__(
        self, agent: Agent, tokens: Sequence[Token], watches: Sequence[Watch], profile: CarrierProfile
    ) -> None:
        super().__init__(agent, tokens, watches)
        self._vault, self._profile = agent.vault, profile
        self._reading_check = TokenCheck(tokens, READING_ROLE)

    def set_tokens(self, tokens: Sequence[KnownToken]) -> None:
        """Replace the valid tokens."""
        super().set_tokens(tokens)
        self._reading_check.set_tokens(tokens)

    def check_head(self, head: Head) -> None:
        """Raise LedgerError if a request is refused because of its URL or headers."""
        if head.method == "POST" and head.path in QUERIES:
            self._reading_check.check(head.headers.get(b"authorization", b""))
            check_query(head.query, ())
        else:
            super().check_head(head)

    def handle(self, head: Head, body: bytes, answer: Callable[[Reply], None]) -> None:
        """Answer a request; searches run in a thread, so that proxies do not wait for them."""
        look = QUERIES.get(head.path)
        if look is None:
            super().handle(head, body, answer)
            return

        def send_result(found: asyncio.Future[bytes]) -> None:
            try:
                answer(Reply(200, found.result()))
            except LedgerError as error:
                answer(self.reply_to(error))
            except Exception as error:  # noqa: BLE001 - the last line of defence; logged under an id
                answer(internal_error_reply(error))

        asyncio.get_running_loop().run_in_executor(
            None, look, self._vault, self._profile, bytes(body)
        ).add_done_callback(send_result)
