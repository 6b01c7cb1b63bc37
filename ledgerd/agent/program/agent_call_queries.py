"""HTTP endpoints that search the calls of an agent and assign its trunks. They need a token with the role private.

Source: docs/connect/agent.md, "Call destinations"; docs/settle/records.md, "By number or Call-ID".
"""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import Final

import msgspec

from ledger.errors import FieldError, LedgerError
from ledgerd.agent.agent import Agent
from ledgerd.agent.http_api import AgentHttpApi, internal_error_reply
from ledgerd.agent.program.agent_trunks import TrunkAssignments
from ledgerd.agent.sources.watches import Watch
from ledgerd.base.http.messages import Head, KnownToken, Reply, TokenCheck, parse_form
from ledgerd.base.runtime.keyfile import Token
from ledgerd.cdr.trunks.trunk_lists import Assignment
from ledgerd.records.builder import CarrierProfile
from ledgerd.records.partners.partner_references import PartnerReferences
from ledgerd.records.vault.call_destinations import find_all_parties, find_destinations, find_parties, parse_query
from ledgerd.records.vault.vault import Vault

READING_ROLE: Final = "private"
FIND_PATH: Final = b"/v1/records/find"
CALLED_PATH: Final = b"/v1/records/called"
PARTIES_PATH: Final = b"/v1/records/parties"
ALL_PARTIES_PATH: Final = b"/v1/records/numbers"
TRUNKS_PATH: Final = b"/v1/trunks"
ASSIGN_PATH: Final = b"/v1/trunks/assign"
ASSIGNING_ROLE: Final = "settle"
"""Required in addition to ``READING_ROLE``, because an assignment shares calls with a partner."""
_NO_PARTNERS: Final = PartnerReferences((), ())

FindCalls = Callable[[Vault, str, bytes], bytes]
"""Returns the JSON response to a search, given the carrier's region and the request's body. It blocks."""


def _find_destinations(vault: Vault, profile: CarrierProfile, body: bytes) -> bytes:
    return msgspec.json.encode(find_destinations(vault, profile.linking or _NO_PARTNERS, parse_query(body)))


QUERIES: Final[dict[bytes, Callable[[Vault, CarrierProfile, bytes], bytes]]] = {
    CALLED_PATH: _find_destinations,
    PARTIES_PATH: lambda vault, _profile, body: msgspec.json.encode(find_parties(vault, body)),
    ALL_PARTIES_PATH: lambda vault, _profile, body: msgspec.json.encode(find_all_parties(vault, body)),
}
"""For each path, a function that returns the JSON response to a request's body. It blocks, and raises LedgerError."""


class AgentHttpApiWithQueries(AgentHttpApi):
    """The HTTP endpoints of an agent, and those that search calls or return their destinations and numbers."""

    def __init__(
        self,
        agent: Agent,
        tokens: Sequence[Token],
        watches: Sequence[Watch],
        trunks: TrunkAssignments | None,
        find_calls: FindCalls,
    ) -> None:
        """trunks: None if users cannot assign this agent's trunks."""
        super().__init__(agent, tokens, watches)
        self._reading_check = TokenCheck(tokens, READING_ROLE)
        self._assigning_check = TokenCheck(tokens, ASSIGNING_ROLE)
        self._routes: dict[bytes, Callable[[bytes], Coroutine[None, None, bytes]]] = {
            path: partial(_run_query, agent, query) for path, query in QUERIES.items()
        }
        self._routes[FIND_PATH] = lambda body: asyncio.to_thread(find_calls, agent.vault, agent.profile.region, body)
        if trunks is not None:
            self._routes[TRUNKS_PATH] = lambda _: _list_trunks(trunks)
            self._routes[ASSIGN_PATH] = partial(_assign_trunks, trunks)
        self._tasks: set[asyncio.Task[bytes]] = set()

    def set_tokens(self, tokens: Sequence[KnownToken]) -> None:
        """Replace the valid tokens."""
        super().set_tokens(tokens)
        self._reading_check.set_tokens(tokens)
        self._assigning_check.set_tokens(tokens)

    def check_head(self, head: Head) -> None:
        """Raise LedgerError if a request is refused because of its URL or headers."""
        if head.method == "POST" and head.path in self._routes:
            authorization = head.headers.get(b"authorization", b"")
            self._reading_check.check(authorization)
            if head.path == ASSIGN_PATH:
                self._assigning_check.check(authorization)
            parse_form(head.query, ())
        else:
            super().check_head(head)

    def handle(self, head: Head, body: bytes, answer: Callable[[Reply], None], client: str = "") -> None:
        """Answer a request; searches run in a thread, so that proxies do not wait for them."""
        route = self._routes.get(head.path)
        if route is None:
            super().handle(head, body, answer, client)
            return

        def send_result(task: asyncio.Task[bytes]) -> None:
            self._tasks.discard(task)
            if task.cancelled():
                return
            try:
                answer(Reply(200, task.result()))
            except LedgerError as error:
                answer(self.reply_to(error))
            except Exception as error:  # noqa: BLE001 - the last line of defence; logged under an id
                answer(internal_error_reply(error))

        task = asyncio.create_task(route(bytes(body)))
        self._tasks.add(task)
        task.add_done_callback(send_result)


async def _run_query(agent: Agent, query: Callable[[Vault, CarrierProfile, bytes], bytes], body: bytes) -> bytes:
    return await asyncio.to_thread(query, agent.vault, agent.profile, body)


async def _list_trunks(trunks: TrunkAssignments) -> bytes:
    return msgspec.json.encode(await asyncio.to_thread(trunks.list_trunks))


async def _assign_trunks(trunks: TrunkAssignments, body: bytes) -> bytes:
    try:
        assignment = msgspec.json.decode(body, type=Assignment)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise FieldError(f"invalid request: {error}", where="body") from None
    await trunks.assign(assignment)
    return await _list_trunks(trunks)
