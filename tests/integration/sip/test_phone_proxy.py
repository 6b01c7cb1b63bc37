"""Who can do what at a proxy for telephones in browsers, with passwords as the node makes them."""

import asyncio
import hashlib
import re
import shutil
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from types import MappingProxyType

import aiohttp
import pytest

from ledgerd.node.api.phone_proxy import PhoneProxy
from tests.integration.proxy_kit import (
    ANSWERS,
    CALLER,
    CONFIG,
    MISSING,
    NEEDS_PROGRAMS,
    AskedAgain,
    Callee,
    Caller,
    Message,
    Proxy,
    dialog_to,
    free_udp_port,
    new_branch,
    phone_at,
    proxy_with,
    sdp,
)
from tests.integration.stub_node import TOKEN, StubNode
from tests.kits.manual import read_page
from tests.kits.waiting import until

from siplab.programs import NEEDED_MODULES, PHONE_MODULES, missing_packages  # isort: skip - proxy_kit says where it is

pytestmark = [
    *NEEDS_PROGRAMS,
    pytest.mark.skipif(not MISSING and bool(missing_packages(NEEDED_MODULES | PHONE_MODULES)), reason="no WebSockets"),
]
ORIGIN, SECRET = "https://phone.alpha.example", "0123456789abcdef"
ANNA, BEN = "+442079460101", "+442079460102"
STRANGER = "127.0.0.3"
JUST_EXPIRED_S = -2
"""A password is valid throughout its last second, and Kamailio's time(2) begins each second up to a tick late."""


def credentials(number: str, life_s: int = 60, secret: str = SECRET) -> tuple[str, str]:
    """Return the user name and password that a node makes."""
    made = PhoneProxy("", "", secret.encode()).credentials(number[1:], int(1000 * (time.time() + life_s)))
    return made.username, made.password


class _WebSocket:
    """Sends what a phone would send as datagrams."""

    def __init__(self, connection: aiohttp.ClientWebSocketResponse) -> None:
        self._connection = connection
        self._sent = set[asyncio.Task[None]]()

    def sendto(self, data: bytes, _address: object = None) -> None:
        text = data.decode().replace("SIP/2.0/UDP", "SIP/2.0/WS")
        self._sent.add(asyncio.create_task(self._connection.send_str(text)))


class Browser(AskedAgain, Callee, Caller):
    """A SIP client that registers and calls as a browser does, without sound and without knowing its own address."""

    def __init__(self, connection: aiohttp.ClientWebSocketResponse) -> None:
        async def decide(_invite: Message) -> tuple[int, str, int]:
            return 200, "OK", 9

        Callee.__init__(self, ("", 0), decide)
        self.ended, self.ports = {}, defaultdict(lambda: 9)
        self.port = 1
        self.connection = connection
        self._transport = _WebSocket(connection)  # type: ignore[assignment]
        self._reading = asyncio.create_task(self._read())

    @property
    def contact(self) -> str:
        return "<sip:b@browser.invalid;transport=ws>"

    async def _read(self) -> None:
        async for message in self.connection:
            self.datagram_received(message.data.encode(), ("", 0))

    async def register(self, number: str, username: str, password: str) -> int:
        """Register a number, and return the status."""
        dialog = dialog_to(number)
        dialog.local = f"<sip:{number}@lab.test>;tag=r"
        branch = new_branch()
        answer = await self.final(self.request("REGISTER", dialog, branch), branch)
        assert answer.status == 401
        branch, dialog.cseq = new_branch(), 2
        request = self.request("REGISTER", dialog, branch)
        request.headers.append(("Authorization", authorize(answer, request, username, password)))
        return (await self.final(request, branch)).status

    async def call(self, number: str, callee: str, username: str, password: str, name: str = "") -> int:
        """Call a number or a URI, hang up, and return the status."""
        _, answer = await self.invite(number, callee, 9)
        assert answer.status == 407
        target = callee if ":" in callee else f"sip:{callee}@lab.test"
        request = Message(f"INVITE {target} SIP/2.0", [("CSeq", "1 INVITE")])
        header = ("Proxy-Authorization", authorize(answer, request, username, password))
        dialog, answer = await self.invite(number, callee, 9, headers=[header], name=name)
        if answer.status == 200:
            await self.bye(dialog)
        return answer.status


def authorize(challenge: Message, request: Message, username: str, password: str) -> str:
    """Return the answer to a challenge (RFC 7616, MD5)."""
    said = challenge.one("WWW-Authenticate") or challenge.one("Proxy-Authenticate")
    realm, nonce = (re.search(rf'{name}="([^"]+)"', said)[1] for name in ("realm", "nonce"))  # type: ignore[index]
    uri = request.start.split()[1]

    def digest(*parts: str) -> str:
        return hashlib.md5(":".join(parts).encode()).hexdigest()

    secret, target = digest(username, realm, password), digest(request.method, uri)
    response = digest(secret, nonce, "00000001", "c", "auth", target)
    return (
        f'Digest username="{username}", realm="{realm}", nonce="{nonce}", uri="{uri}", '
        f'response="{response}", algorithm=MD5, qop=auth, nc=00000001, cnonce="c"'
    )


@asynccontextmanager
async def phone_proxy(
    folder: Path, origin: str = ORIGIN, more: Mapping[str, str] = MappingProxyType({}), config: Path = CONFIG
) -> AsyncIterator[tuple[Proxy, str]]:
    """Run a proxy, and yield it with the address for browsers."""
    port = free_udp_port()
    settings = {
        "PHONE_PORT": f"tcp:127.0.0.1:{port}",
        "PHONE_ORIGIN": f'"{origin}"',
        "PHONE_SECRET": f'"{SECRET}"',
        "PLATFORM": '"127.0.0.2"',
        **more,
    }
    async with proxy_with(folder, settings, config) as proxy:
        try:
            yield proxy, f"http://127.0.0.1:{port}/"
        finally:
            proxy.media += proxy.exchange._media.values()


async def test_only_users_with_a_number_can_register_and_call(tmp_path: Path) -> None:
    async with phone_proxy(tmp_path) as (proxy, url), aiohttp.ClientSession() as session:
        with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
            await session.ws_connect(url, protocols=["sip"], origin="https://elsewhere.example")
        browser = Browser(await session.ws_connect(url, protocols=["sip"], origin=ORIGIN))
        assert await browser.register(ANNA, *credentials(ANNA)) == 200
        assert await browser.register(ANNA, *credentials(ANNA, life_s=JUST_EXPIRED_S)) == 401
        assert await browser.register(ANNA, *credentials(ANNA, secret="another-secret-1")) == 401
        assert await browser.register(ANNA, *credentials(BEN)) == 403
        assert await browser.call(ANNA, ANSWERS, *credentials(ANNA)) == 200
        assert await browser.call(BEN, ANSWERS, *credentials(ANNA)) == 403
        assert await browser.call(ANNA, ANSWERS, *credentials(ANNA), name=f'"{BEN}" ') == 403
        assert await browser.call(ANNA, ANSWERS, *credentials(ANNA, life_s=JUST_EXPIRED_S)) == 407
        await until(lambda: proxy.sink.cdrs)
        (cdr,) = proxy.sink.cdrs
        assert (cdr["from"], cdr["leg"], cdr["sip_code"]) == (f"sip:{ANNA}@lab.test", "originating", "200")
        (invite,) = proxy.far.invites.values()
        assert not invite.one("Proxy-Authorization")


async def test_browser_calls_are_routed_as_documented(tmp_path: Path) -> None:
    """Not to the numbers that the manual bars; and to the platform if the called number's browser was closed.

    The node knows for an hour where that browser was: at this proxy.
    """
    barred = re.search(r"```kamailio\n(.*?)```", read_page("phone"), re.DOTALL)
    assert barred
    config = tmp_path / "config" / CONFIG.name
    shutil.copytree(CONFIG.parent, config.parent)
    place = "    route(FIND_USER);\n"
    config.write_text(CONFIG.read_text().replace(place, barred[1] + place))
    with StubNode() as node:
        settings = {"CALLS_URL": f'"{node.url}"', "CALLS_TOKEN": f'"{TOKEN}"'}
        async with (
            phone_proxy(tmp_path, more=settings, config=config) as (proxy, url),
            aiohttp.ClientSession() as session,
        ):
            browser = Browser(await session.ws_connect(url, protocols=["sip"], origin=ORIGIN))
            user = {"address": f"sip:{ANSWERS}@127.0.0.1:{proxy.near.proxy[1]}"}
            node.answer = {"id": "0" * 32, "own": True, "user": user}
            assert await browser.call(ANNA, f"sip:{ANSWERS}@127.0.0.1", *credentials(ANNA)) == 200
            assert await browser.call(ANNA, "+881612345678", *credentials(ANNA)) == 403
            assert len(proxy.far.invites) == 1


async def test_untrusted_sender_that_floods_the_proxy_is_ignored(tmp_path: Path) -> None:
    async with phone_proxy(tmp_path) as (proxy, _):
        stranger, own = (phone_at(address, proxy) for address in (STRANGER, "127.0.0.2"))
        await stranger.open()
        await own.open()
        try:
            with pytest.raises(TimeoutError):
                for _ in range(200):
                    async with asyncio.timeout(2):
                        assert (await stranger.invite(CALLER, ANNA, 9))[1].status == 404
            dialog, answer = await own.invite(CALLER, ANSWERS, 9)
            assert answer.status == 200
            await own.bye(dialog)
        finally:
            stranger.close()
            own.close()


async def test_untrusted_senders_can_call_only_registered_browsers(tmp_path: Path) -> None:
    async with phone_proxy(tmp_path) as (proxy, url), aiohttp.ClientSession() as session:
        browser = Browser(await session.ws_connect(url, protocols=["sip"], origin=ORIGIN))
        assert await browser.register(ANNA, *credentials(ANNA)) == 200
        phones = [phone_at(address, proxy) for address in (STRANGER, "127.0.0.2")]
        for phone in phones:
            await phone.open()
        stranger, own = phones
        try:
            dialog, answer = await stranger.invite(CALLER, ANNA, 9)
            assert answer.status == 200
            # The call can be held and resumed, but does not open the way to other numbers.
            elsewhere = f"sip:{ANSWERS}@127.0.0.1:{proxy.far.port}"
            ways = (elsewhere, [], 403), (dialog.target, [f"<{elsewhere};lr>"], 403), (dialog.target, [], 200)
            for target, more, status in ways:
                dialog.cseq += 1
                branch, again = new_branch(), replace(dialog, target=target, routes=[*dialog.routes, *more])
                assert (
                    await stranger.final(stranger.request("INVITE", again, branch, sdp(9)), branch)
                ).status == status
                stranger.send(stranger.request("ACK", again, branch if status == 403 else new_branch()))
            await stranger.bye(dialog)
            await until(lambda: proxy.sink.cdrs)
            assert proxy.sink.cdrs[0]["leg"] == "terminating"
            # Neither another number, nor by what looks like a request within a call.
            assert (await stranger.invite(CALLER, ANSWERS, 9))[1].status == 404
            route = f"<sip:{proxy.near.proxy[0]}:{proxy.near.proxy[1]};lr>"
            dialog = dialog_to(ANSWERS)
            dialog.remote, dialog.routes = f"{dialog.remote};tag=x", [route]
            dialog.target = elsewhere
            branch = new_branch()
            assert (await stranger.final(stranger.request("INVITE", dialog, branch), branch)).status == 481
            assert proxy.far.invites == {}
            # The platform's own telephones go on calling everybody.
            dialog, answer = await own.invite(CALLER, ANSWERS, 9)
            assert answer.status == 200
            await own.bye(dialog)
            # Whose browser is gone cannot be called.
            await browser.connection.close()
            for pause_s in (0.0, 0.5, 1.0, 2.0, 4.0, 8.0):
                await asyncio.sleep(pause_s)
                dialog, answer = await stranger.invite(CALLER, ANNA, 9)
                if answer.status == 404:
                    break
            assert answer.status == 404
        finally:
            for phone in phones:
                phone.close()
