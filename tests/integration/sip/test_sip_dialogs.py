"""Unusual SIP dialogs each produce one correct CDR."""

import asyncio
import shutil
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from ledger.models.tables import CODECS
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.records.builder import CarrierProfile, build_record, fresh_salts
from tests.integration.proxy_kit import (
    ANSWERS,
    ASKS_PASSWORD,
    FORKS,
    NEEDS_PROGRAMS,
    Proxy,
    ask_again,
    begin,
    dialog_to,
    proxy_with,
    sdp,
    sdp_port,
)

pytestmark = NEEDS_PROGRAMS
DATABASE = Path("/usr/share/kamailio/dbtext/kamailio")


def assert_heard_apart(call: SourceCall) -> None:
    """The caller lost packets, the callee did not."""
    assert [quality.observer.name for quality in call.qualities] == ["BOTH", "CALLER", "CALLEE"]
    _, caller, callee = (quality.average.loss_ppm for quality in call.qualities)
    assert caller >= 50_000
    assert callee == 0


async def refreshed_by_callee(proxy: Proxy) -> None:
    """A re-INVITE of the callee, as of a session timer, does not make the caller's figures the callee's."""
    dialog = await begin(proxy)
    await proxy.talk(dialog)
    far = proxy.far.dialogs[dialog.call_id]
    await ask_again(proxy.far, far, sdp(proxy.far.ports[dialog.call_id]))
    await proxy.near.bye(dialog)
    assert_heard_apart(await proxy.cdr(dialog))


async def refreshed_without_offer(proxy: Proxy) -> None:
    """A re-INVITE that has no offer leaves the media with rtpengine."""
    dialog = await begin(proxy)
    answer = await ask_again(proxy.near, dialog, "")
    assert sdp_port(answer.body) != proxy.far.ports[dialog.call_id]
    await proxy.talk(dialog)
    await proxy.near.bye(dialog)
    assert_heard_apart(await proxy.cdr(dialog))


async def updated(proxy: Proxy) -> None:
    """What an UPDATE says of media is rtpengine's, on both sides."""
    dialog = await begin(proxy)
    ports = proxy.near.ports[dialog.call_id], proxy.far.ports[dialog.call_id]
    answer = await ask_again(proxy.near, dialog, sdp(ports[0]), "UPDATE")
    assert sdp_port(proxy.far.offered) not in ports
    assert sdp_port(answer.body) not in ports
    await proxy.near.bye(dialog)
    await proxy.cdr(dialog)


async def offered_late(proxy: Proxy) -> None:
    """An INVITE without an offer, as Cisco's CUCM sends it, is a call with a MOS."""
    dialog = await begin(proxy, offers=False)
    await proxy.talk(dialog)
    await proxy.near.bye(dialog)
    assert_heard_apart(await proxy.cdr(dialog))


async def asked_for_a_password(proxy: Proxy) -> None:
    """An attempt that is answered 407 is the beginning of the call, not a call."""
    dialog = await begin(proxy, ASKS_PASSWORD)
    await proxy.near.bye(dialog)
    assert (await proxy.cdr(dialog)).invite_cseq == dialog.cseq - 1 == 2


async def tagged_with_an_apostrophe(proxy: Proxy) -> None:
    """A tag may hold one (RFC 3261, 25.1); copied into a route it would hide there which dialog it is."""
    dialog = await begin(proxy, dialog=dialog_to(ANSWERS, "it's"))
    await proxy.near.bye(dialog)
    assert (await proxy.cdr(dialog)).from_tag == "it's"


async def routed_without_parameters(proxy: Proxy) -> None:
    """A phone that forgets what Kamailio added to its own address ends its call all the same."""
    dialog = await begin(proxy)
    dialog.routes = [route.partition(";")[0] + ";lr>" for route in dialog.routes]
    await proxy.near.bye(dialog)
    assert (await proxy.cdr(dialog)).released_by.name == "CALLER"


async def forked(proxy: Proxy) -> None:
    """Where another branch rang with media first, the callee's packets are still found."""
    dialog = await begin(proxy, FORKS)
    await asyncio.sleep(1)
    await proxy.near.bye(dialog)
    call = await proxy.cdr(dialog)
    assert call.caller_packets
    assert call.callee_packets


PLAYS = (
    refreshed_by_callee,
    refreshed_without_offer,
    updated,
    offered_late,
    asked_for_a_password,
    tagged_with_an_apostrophe,
    routed_without_parameters,
    forked,
)


@pytest.mark.parametrize("play", PLAYS)
async def test_each_call_scenario_produces_one_accurate_cdr(
    tmp_path: Path, play: Callable[[Proxy], Awaitable[None]]
) -> None:
    async with proxy_with(tmp_path) as proxy:
        await play(proxy)


async def test_retransmitted_bye_keeps_the_quality_measurements(tmp_path: Path) -> None:
    async with proxy_with(tmp_path) as proxy:
        dialog = await begin(proxy)
        await proxy.talk(dialog)
        proxy.far.deaf_to_bye = 2
        await proxy.near.bye(dialog)
        both = (await proxy.cdr(dialog)).qualities[0]
        assert both.lowest.loss_ppm is not None


async def test_retransmitted_bye_counts_no_packets_after_the_end(tmp_path: Path) -> None:
    """A phone that missed the BYE goes on sending. With those packets, the call would be too short for its codec."""
    async with proxy_with(tmp_path, delete_delay_s=30) as proxy:
        dialog = await begin(proxy)
        await asyncio.sleep(1)
        proxy.far.deaf_to_bye = 2
        await proxy.near.bye(dialog)
        record, _, warnings = build_record(await proxy.cdr(dialog), CarrierProfile(bytes(32)), fresh_salts())
        assert warnings == []
        assert CODECS[record.codec].name == "PCMA"
        assert min(record.packets_sent, record.packets_received) > 0


async def test_call_outlives_restarts_of_kamailio_with_a_database(tmp_path: Path) -> None:
    database = tmp_path / "dialogs"
    database.mkdir()
    for name in ("dialog", "dialog_vars", "version"):
        shutil.copy(DATABASE / name, database)
    async with proxy_with(tmp_path, {"DIALOG_DB": f'"text://{database}"'}) as proxy:
        dialog = await begin(proxy)
        await proxy.talk(dialog)
        restarted_ms = time.time_ns() // 1_000_000
        await proxy.restart()
        await proxy.restart()
        await proxy.near.bye(dialog)
        call = await proxy.cdr(dialog)
        assert call.setup_ms < call.answer_ms < restarted_ms < call.end_ms
        assert_heard_apart(call)
