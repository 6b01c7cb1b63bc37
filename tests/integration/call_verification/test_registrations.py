"""Three members' nodes over loopback: one serves a number, one asks where its user is, one hears nothing of it."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Any

import pytest
from aiohttp.test_utils import TestClient, TestServer

from ledger.codec import encode
from ledger.crypto import PrivateKey
from ledger.number_entries import NumberRangeEntry
from ledger.readable_json import to_readable
from ledger.state.state import EMPTY_STATE
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import new_token
from ledgerd.call_verification.numbering import Numbering
from ledgerd.call_verification.registrations import make_certificate, make_registration, number_hash
from ledgerd.call_verification.service.call_messenger import CallMessenger
from ledgerd.call_verification.service.user_registrations import UserRegistrations
from ledgerd.node.api.app import make_app
from ledgerd.node.api.context import ApiParts
from ledgerd.node.simulator.sim_chain import submit_key
from tests.kits.waiting import WAIT_S, until
from tests.ledgerd.node.core.call_kit import End, ends

NUMBER, ADDRESS, THIEF = "442071838750", "sip:anna@192.0.2.7", "sip:thief@198.51.100.9"
USER = PrivateKey.from_seed(b"a user")
TOKEN, KEPT = new_token("proxy", ["submit"])


class Member:
    """A node and its API."""

    def __init__(self, end: End, api: TestClient[Any, Any]) -> None:
        self.end, self.api = end, api

    async def route(self) -> dict[str, Any]:
        """Return where a proxy of this member is told to send a call."""
        headers = {"Authorization": f"Bearer {TOKEN}"}
        async with self.api.get("/v1/route", params={"callee": f"+{NUMBER}"}, headers=headers) as response:
            assert response.status == 200
            return dict(await response.json())

    async def register(self, address: str, *, is_certified: bool = True, ahead_ms: int = 0) -> tuple[int, Any]:
        """Register as a customer does; return the status and the answer."""
        chain_id, from_ms = self.end.node.chain_id, now_ms() + ahead_ms
        how: dict[str, Any] = {}
        if is_certified:
            signer, until_ms = submit_key(0), from_ms + 86_400_000
            how["certificate"] = make_certificate(chain_id, NUMBER, USER.public_key, key=signer, until_ms=until_ms)
            how["key"], how["member_id"] = USER, self.end.member_id
        one = make_registration(
            chain_id, NUMBER, address, nonce=bytes(12), from_ms=from_ms, until_ms=from_ms + 60_000, **how
        )
        async with self.api.post("/v1/registrations/own", json={"registration": to_readable(one)}) as response:
            return response.status, await response.json()


@pytest.fixture
async def members(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[list[Member]]:
    """Yield the member that serves the number, one that calls it, and one that passes on what the two say."""
    # A node waits only 40 ms for another carrier's answer, and then names no user.
    monkeypatch.setattr(UserRegistrations.find, "__defaults__", (WAIT_S,))
    monkeypatch.setattr("ledgerd.call_verification.service.user_registrations.REGISTER_S", WAIT_S)
    async with AsyncExitStack() as stack:
        start = await stack.enter_async_context(ends())
        between = await start(2)
        nodes = [await start(0, between), await start(1, between), between]
        state = EMPTY_STATE.changed({("range", "4420"): NumberRangeEntry(nodes[0].member_id, 1, None)})
        found = []
        for end in nodes:
            service = end.node.call_service
            assert service is not None
            service.users._numbering = service.verification.numbering = lambda: Numbering(state)
            end.node.calls.numbering = service.verification.numbering  # type: ignore[assignment]
            if end is nodes[0]:
                service.users.keys.own = frozenset([submit_key(0).key_id])
            server = TestServer(make_app(end.node, ApiParts(tokens=[KEPT])))
            found.append(Member(end, await stack.enter_async_context(TestClient(server))))
        wires: list[CallMessenger] = [end.wire for end in nodes]
        await until(lambda: wires[0].is_reachable(nodes[1].member_id) and wires[1].is_reachable(nodes[0].member_id))
        yield found


async def test_customer_is_found_and_uncertified_registrations_are_rejected(members: list[Member]) -> None:
    carrier, caller, between = members
    heard: list[bytes] = []
    traffic: Any = between.end.node.traffic
    received = traffic.count_received

    def record(message: Any, size: int) -> None:
        heard.append(encode(message))
        received(message, size)

    traffic.count_received = record
    assert (await carrier.register(ADDRESS, ahead_ms=50_000))[0] == 200
    route = await caller.route()
    assert (route["member_id"], route["prefix"]) == (carrier.end.member_id, "4420")
    user = route["user"]
    assert (user["address"], user["member_id"], user["is_by_user"]) == (ADDRESS, carrier.end.member_id, True)
    for member in members:
        status, problem = await member.register(THIEF, is_certified=False, ahead_ms=50_000)
        assert status == 400
        assert problem["detail"].startswith("card: a number certificate is required")
    assert (await carrier.route())["user"] == user
    # The clock of the first registration was ahead, and the customer moves.
    assert (await carrier.register("sip:home.example"))[0] == 200
    assert (await carrier.route())["user"]["address"] == "sip:home.example"
    # It passed the question and the answer on.
    assert heard
    secrets = (NUMBER.encode(), number_hash(carrier.end.node.chain_id, NUMBER), ADDRESS.encode(), USER.public_key)
    assert not [secret for secret in secrets for message in heard if secret in message]


async def test_a_customer_registers_at_another_members_node(members: list[Member]) -> None:
    carrier, elsewhere, _ = members
    assert (await elsewhere.register(ADDRESS))[0] == 200
    user = (await carrier.route())["user"]
    assert (user["address"], user["member_id"]) == (ADDRESS, elsewhere.end.member_id)
