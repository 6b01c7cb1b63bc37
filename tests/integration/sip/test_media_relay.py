"""Kamailio and a media relay that hangs or is gone: nobody waits for it, and whoever calls for help gets through."""

import os
import signal
from pathlib import Path

import pytest

from tests.integration.proxy_kit import ANSWERS, CALLER, NEEDS_PROGRAMS, Proxy, proxy_with
from tests.kits.waiting import until

pytestmark = NEEDS_PROGRAMS

WITHOUT = "no rtpengine answers"


async def status_of(proxy: Proxy, callee: str) -> int:
    """Call somebody, hang up, and return the response."""
    dialog, answer = await proxy.near.invite(CALLER, callee, 9)
    if answer.status == 200:
        await proxy.near.bye(dialog)
        proxy.media.append(proxy.exchange._media.pop(dialog.call_id))
    return answer.status


@pytest.mark.parametrize("hangs", [True, False])
async def test_only_emergency_calls_connect_while_the_relay_is_down(tmp_path: Path, hangs: bool) -> None:
    """A relay that hangs takes what it is sent and never answers."""
    settings = {"EMERGENCY_NUMBERS": '"^(112|999)$"', "RELAY_WAIT_MS": "250"}
    async with proxy_with(tmp_path, settings) as proxy:
        relay, log = proxy._rtpengine.process.pid, proxy._kamailio.output
        os.killpg(relay, signal.SIGSTOP if hangs else signal.SIGKILL)
        await until(lambda: WITHOUT in log())
        for callee, expected in (("112", 200), ("urn:service:sos", 200), (ANSWERS, 503)):
            assert await status_of(proxy, callee) == expected
        # The relay was asked whether it is there, by a process that does nothing else.
        assert 'command "offer"' not in log()
        if hangs:
            os.killpg(relay, signal.SIGCONT)
            said = log().count(WITHOUT)
            while await status_of(proxy, ANSWERS) != 200:
                assert log().count(WITHOUT) < said + 3
