"""Two carriers' proxies announce and verify calls over HTTP, with no delay between their nodes."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from ledger.number_entries import WarnedPrefix, WarningReason, WarningsEntry
from ledger.state.state import EMPTY_STATE
from ledgerd.call_verification.alarms import KINDS, NOT_ARRIVED
from ledgerd.call_verification.announcements import LIFETIME_MS
from ledgerd.call_verification.messages import CallAnnouncement, CallArrival, Verdict
from ledgerd.call_verification.numbering import Numbering
from ledgerd.call_verification.passports import IdentitySigner, Passport, parse_passports
from ledgerd.call_verification.registrations import UserLocation
from ledgerd.call_verification.sent_calls import ARRIVAL_MS, REPEAT_MS
from ledgerd.call_verification.service import call_verification as desk_module
from ledgerd.call_verification.service import pending_verdicts, proxy_monitor, user_subscriptions
from ledgerd.call_verification.service.call_verification import CallVerification
from ledgerd.call_verification.service.pending_verdicts import RETRY_DELAY_MS_MAX
from ledgerd.call_verification.service.stir_service import StirService
from ledgerd.call_verification.service.user_subscriptions import UserSubscriptions
from ledgerd.node.api.calls.call_endpoints import CallEndpoints
from tests.integration.api_node import ApiNode
from tests.integration.node.api.api_kit import AUTH, OWNER, PRIVATE, PRIVATE_KEPT, SUBMIT_KEPT, Api, serving
from tests.integration.node.api.calls.calls_kit import (
    ALFA,
    BRAVO,
    CHARLIE,
    NOBODY,
    NUMBERS,
    Wire,
    exclusive,
    serving_calls,
)
from tests.integration.openapi_check import check_answer
from tests.kits.waiting import until

WARNING = {"about": "caller", "member_id": "bravo", "prefix": "44", "reason": "forged", "until_ms": 1 << 50}


@dataclass
class Carrier:
    """A carrier's node, and where its proxy asks."""

    api: Api
    wire: Wire
    session: aiohttp.ClientSession
    url: str

    @property
    def desk(self) -> CallVerification:
        return self.wire.desks[self.wire.member_id]

    async def ask(self, path: str, status: int = 200, token: dict[str, str] = AUTH, **query: str) -> dict[str, Any]:
        """Return the answer to a proxy that gets."""
        async with self.session.get(f"{self.url}/v1/calls/{path}", params=query, headers=token) as response:
            return await self._answer("get", f"/v1/calls/{path}", response, status)

    async def tell(self, path: str, status: int = 200, form: str = "", **body: Any) -> dict[str, Any]:
        """Return the answer to a proxy that posts JSON, or a form as it stands."""
        kind = {"Content-Type": "application/x-www-form-urlencoded" if form else "application/json"}
        data = form or json.dumps(body)
        async with self.session.post(f"{self.url}/v1/calls{path}", data=data, headers=AUTH | kind) as response:
            return await self._answer("post", f"/v1/calls{path}", response, status)

    @staticmethod
    async def _answer(method: str, path: str, response: aiohttp.ClientResponse, status: int) -> dict[str, Any]:
        answer = json.loads(await response.read())
        check_answer(method, path, response.status, response.content_type, answer)
        assert response.status == status, answer
        return answer

    async def alarms(self) -> list[dict[str, Any]]:
        """Return the alarms of this carrier."""
        return (await self.api.get("/v1/calls/alarms", **OWNER))[1]["alarms"]


async def find_user(digits: str, _wait_s: float) -> UserLocation | None:
    """Return where a user is: only bravo's has registered."""
    address = f"sip:{BRAVO}@sip.bravo.example:5060"
    return UserLocation(address, "bravo", 1 << 50, is_by_user=True) if digits == BRAVO[1:] else None


@pytest.fixture(params=["api", "door"])
async def carriers(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[tuple[Carrier, Carrier]]:
    """Yield alfa and bravo, whose proxies ask the API, or the address for calls alone."""
    # However busy this machine is, no proxy gives up.
    monkeypatch.setattr(proxy_monitor, "LATE_MS", 60_000)
    monkeypatch.setattr(pending_verdicts, "OPEN_MS", 60_000)
    monkeypatch.setattr(CallEndpoints, "add_timer_lateness", lambda _door, _seconds: None)
    desks: dict[str, CallVerification] = {}
    async with AsyncExitStack() as stack:
        session = await stack.enter_async_context(aiohttp.ClientSession())
        found = []
        for name in ("alfa", "bravo"):
            wire = Wire(name, desks)
            node = ApiNode()
            service = node.call_service
            desks[name] = CallVerification(  # not the service's own, which looks for overdue calls by itself
                wire,
                lambda name=name: name,
                lambda: NUMBERS,
                locate_user=service.users.find_known,
                raise_alarm=node.calls.actions.raise_alarm,
                subscriptions=service.users.subscriptions,
            )
            desks[name].responder.find_status = exclusive
            service.objects.add(CallEndpoints(desks[name], [], find_user))
            api = await stack.enter_async_context(serving(tmp_path / name, node))
            url = str(api.client.make_url("")).rstrip("/")
            if request.param == "door":
                door = CallEndpoints(desks[name], [SUBMIT_KEPT, PRIVATE_KEPT], find_user)
                url = f"http://127.0.0.1:{await stack.enter_async_context(serving_calls(door))}"
            found.append(Carrier(api, wire, session, url))
        yield found[0], found[1]


async def test_a_call_is_announced_arrives_and_ends(carriers):
    alfa, bravo = carriers
    told = await alfa.tell("", caller=f"sip:{ALFA}@gw", callee=BRAVO, call_id="1@a", route="trunk-7")
    assert (told["told"], told["why"]) == ("bravo", "")
    verdict = await bravo.ask("verdict", caller=ALFA, callee=f"sip:{BRAVO};user=phone", call_id="other")
    assert verdict == {
        "verdict": "announced", "id": told["id"], "from": "alfa", "warnings": [WARNING], "refused": False, "why": "",
        "again_ms": 0,
    }  # fmt: skip
    bravo.desk.do_periodic_work()
    for carrier in carriers:
        assert await carrier.ask(f"{told['id']}/answered") == {"id": told["id"]}
    await alfa.tell(f"/{told['id']}", event="ended", sip_code=200)
    await bravo.ask(f"{told['id'].upper()}/ended", sip_code="200")
    bravo.desk.do_periodic_work()
    assert await alfa.alarms() == []
    await alfa.ask(f"{told['id']}/answered", 404)


async def test_announce_with_locate_returns_the_users_address(carriers):
    alfa, bravo = carriers
    user = {"address": f"sip:{BRAVO}@sip.bravo.example:5060", "member_id": "bravo", "until_ms": 1 << 50}
    user["is_by_user"] = True
    told = await alfa.tell("", caller=ALFA, callee=BRAVO, route="trunk-7", locate=True)
    assert (told["told"], told["user"], told["own"]) == ("bravo", user, False)
    sent = alfa.desk.sent.get(bytes.fromhex(told["id"]))
    assert sent is not None
    assert sent.route == "sip.bravo.example:5060"
    told = await bravo.tell("/announce", form=f"caller={ALFA}&callee={BRAVO}&locate=true")
    assert (told["user"], told["own"]) == (user, True)
    for callee in (CHARLIE, "112"):
        told = await alfa.tell("", caller=ALFA, callee=callee, locate=True)
        assert (told["user"], told["own"]) == (None, False)
    assert "user" not in await alfa.tell("", caller=ALFA, callee=BRAVO)


async def test_announce_returns_a_stir_identity_when_a_key_is_configured(carriers):
    alfa, bravo = carriers
    call = {"caller": ALFA, "callee": NOBODY}
    assert "identity" not in await alfa.ask("announce", **call)
    for carrier in carriers:
        carrier.desk.signatures = StirService(carrier.desk.serves)
        key = ec.generate_private_key(ec.SECP256R1())
        carrier.desk.signatures.signer = IdentitySigner(key, "https://cert.example/a.pem", "")

    async def signed(carrier: Carrier, **call: str) -> Passport:
        (passport,) = parse_passports((await carrier.ask("announce", **call))["identity"])
        return passport

    assert (await signed(alfa, **call))[:4] == (ALFA[1:], [NOBODY[1:]], "", True)
    # Verifiers compare the signature with To, and its time with Date.
    answer = await alfa.ask("announce", **call, to=f"sip:{BRAVO}@alfa.example")
    (passport,) = parse_passports(answer["identity"])
    assert passport.callees == [BRAVO[1:]]
    assert 0 <= parsedate_to_datetime(answer["date"]).timestamp() - passport.signed_s <= 1
    # Neither for somebody else's number, nor for one that is withheld.
    assert not (await signed(alfa, caller=BRAVO, callee=NOBODY)).is_full
    assert "identity" not in await alfa.ask("announce", **call, privacy="id")
    # bravo's customer forwards a call, and the proxy has its signature.
    first = (await alfa.ask("announce", caller=ALFA, callee=BRAVO))["identity"]
    forwarded = {"caller": ALFA, "callee": CHARLIE, "identity": first}
    assert (await signed(bravo, **forwarded))[:4] == (ALFA[1:], [CHARLIE[1:]], BRAVO[1:], False)
    # A platform that signs its calls itself.
    assert "identity" not in await bravo.ask("announce", **forwarded | {"callee": BRAVO})


async def test_callee_with_a_warning_is_reported_and_can_be_refused(carriers):
    alfa, bravo = carriers
    pumped = WarnedPrefix("49", WarningReason.PUMPED, 1 << 50)
    numbers = Numbering(EMPTY_STATE.changed({("warning", "charlie"): WarningsEntry([pumped])}))
    alfa.desk.numbering = bravo.desk.numbering = lambda: numbers
    warning = {"about": "callee", "member_id": "charlie", "prefix": "49", "reason": "pumped", "until_ms": 1 << 50}
    call = {"caller": ALFA, "callee": BRAVO}
    for carrier, path in ((alfa, "announce"), (bravo, "verdict")):
        answer = await carrier.ask(path, **call)
        assert (answer["warnings"], answer["refused"]) == ([warning], False)
        carrier.desk.refused = frozenset({"pumped"})
        assert (await carrier.ask(path, **call))["refused"] is True
        # Of calls from there nobody complains.
        assert (await carrier.ask(path, caller=BRAVO, callee=NOBODY))["warnings"] == []


async def test_announce_and_verdict_work_with_get_requests(carriers):
    alfa, bravo = carriers
    # A plus that nobody escaped arrives as a blank.
    told = await alfa.ask("announce", caller=ALFA.replace("+", " "), callee=BRAVO)
    assert told["told"] == "bravo"
    assert (await bravo.ask("verdict", caller=ALFA, callee=BRAVO, id=told["id"]))["id"] == told["id"]


async def test_call_endpoints_accept_form_posts(carriers):
    """So the numbers are in no address, which many write into their logs."""
    alfa, bravo = carriers
    call = f"caller=sip%3A%2B{ALFA[1:]}%40gw&callee={BRAVO}&call_id=1%40a%26b"
    told = await alfa.tell("/announce", form=f"{call}&route=trunk-7")
    assert told["told"] == "bravo"
    answer = await bravo.tell("/verdict", form=call)
    assert (answer["verdict"], answer["id"]) == ("announced", told["id"])
    bravo.desk.do_periodic_work()
    sent = alfa.desk.sent.get(bytes.fromhex(told["id"]))
    assert sent is not None
    assert (sent.caller, sent.callee, sent.route) == (ALFA[1:], BRAVO[1:], "trunk-7")
    assert await alfa.tell(f"/{told['id']}", form="event=ended&sip_code=486") == {"id": told["id"]}
    # curl calls all that it posts a form.
    assert (await alfa.tell("", form=json.dumps({"caller": ALFA, "callee": BRAVO})))["told"] == "bravo"
    for wrong in (f"callee={BRAVO}", f"{call}&callid=x", f"{call}&call_id=2", "=", "x"):
        assert "+44" not in (await bravo.tell("/verdict", 400, form=wrong))["detail"]


async def test_mismatched_calls_are_contradicted_altered_or_unknown(carriers, monkeypatch):
    monkeypatch.setattr(pending_verdicts, "WAIT_S_MIN", 10.0)
    alfa, bravo = carriers

    async def verdict(carrier: Carrier, caller: str, callee: str, **more: str) -> tuple[str, str]:
        call = {"caller": caller, "callee": callee, "call_id": f"{caller}>{callee}", **more}
        # On a busy machine a node may take longer than a proxy waits.
        while (answer := await carrier.ask("verdict", **call))["again_ms"]:  # noqa: ASYNC110 - as a proxy does
            await asyncio.sleep(answer["again_ms"] / 1000)
        return answer["verdict"], answer["why"]

    assert (await verdict(bravo, ALFA, BRAVO))[0] == "contradicted"
    assert await verdict(bravo, NOBODY, BRAVO) == ("unknown", "no member serves the caller's number")
    assert await verdict(alfa, BRAVO, ALFA) == ("unknown", "bravo does not announce all its calls")
    # The called number may be ported: its carrier is not asked.
    assert (await verdict(bravo, ALFA, NOBODY))[0] == "contradicted"
    assert (await verdict(bravo, ALFA, "urn:service:sos"))[1] == "emergency calls are not verified"
    told = await alfa.tell("", caller=ALFA, callee=BRAVO, call_id="1@a")
    assert (await verdict(bravo, NOBODY, BRAVO, call_id="1@a"))[0] == "altered"
    bravo.desk.do_periodic_work()
    (alarm,) = await alfa.alarms()
    assert (alarm["kind"], alarm["id"], alarm["caller"]) == ("call-altered", told["id"], ALFA[1:])
    await alfa.tell(f"/{told['id']}", event="ended", sip_code=487)
    # A member may say that it sent a call, but not whose number that is.
    await bravo.tell("", caller=ALFA, callee=ALFA)
    assert (await verdict(alfa, ALFA, ALFA))[0] == "contradicted"
    counts = bravo.desk.counters.verdicts
    assert counts == {"announced": 0, "altered": 1, "contradicted": 2, "unknown": 1}


async def test_configured_verdicts_are_refused_except_for_emergency_calls(carriers):
    _, bravo = carriers
    bravo.desk.refused = frozenset({"contradicted", "unknown"})
    callees = {BRAVO: True, "urn:service:sos": False, "112": False, "sip:+112@gw": False}
    for callee, is_refused in callees.items():
        assert (await bravo.ask("verdict", caller=ALFA, callee=callee))["refused"] is is_refused


async def test_a_user_refuses_a_call_before_it_rings(carriers, monkeypatch):
    monkeypatch.setattr(user_subscriptions, "SCREENING_MS", 60_000)
    alfa, bravo = carriers
    bravo.desk.subscriptions = lines = UserSubscriptions({BRAVO[1:]: b"key"}.get)
    lines.subscribe(1, BRAVO[1:], b"key", True)
    wait, waiting = lines.wait_for_decision, []

    async def note(announcement_id: bytes) -> None:
        waiting.append(announcement_id)
        await wait(announcement_id)

    monkeypatch.setattr(lines, "wait_for_decision", note)
    told = await alfa.tell("", caller=ALFA, callee=BRAVO)
    asking = asyncio.create_task(bravo.ask("verdict", caller=ALFA, callee=BRAVO, id=told["id"]))
    await until(lambda: waiting)
    assert not asking.done()
    assert lines.record_decision(bytes.fromhex(told["id"]), True)
    answer = await asking
    assert (answer["verdict"], answer["refused"], answer["why"]) == ("announced", True, "the user rejected the call")


async def test_verdict_is_unknown_when_the_callers_carrier_is_unreachable(carriers):
    alfa, bravo = carriers
    bravo.wire.is_cut = True
    verdict = await bravo.ask("verdict", caller=ALFA, callee=BRAVO)
    assert (verdict["verdict"], verdict["why"]) == (
        "unknown",
        "alfa did not confirm in time whether it sent this call",
    )
    # To ask again would be in vain.
    assert verdict["again_ms"] == 0
    # Nor from one whose node hangs.
    bravo.wire.is_cut, bravo.wire.is_hanging = False, True
    assert (await bravo.ask("verdict", caller=ALFA, callee=BRAVO))["verdict"] == "unknown"
    # Nor from one that was too busy to hear of all its calls.
    bravo.wire.is_hanging = False
    alfa.desk.proxies.add_refused_connection()
    assert (await bravo.ask("verdict", caller=ALFA, callee=BRAVO))["verdict"] == "unknown"
    alfa.wire.is_cut = True
    told = await alfa.tell("", caller=ALFA, callee=BRAVO)
    assert (told["id"], told["told"], told["why"]) == (None, None, "no node of bravo can be reached")


@pytest.mark.parametrize("is_genuine", [True, False])
async def test_repeated_query_gets_the_verdict_once_a_slow_carrier_replies(carriers, is_genuine):
    """An announcement may be lost on the way, and sent again: nobody is refused before it could have come."""
    alfa, bravo = carriers
    bravo.wire.is_hanging = True
    call = {"caller": ALFA, "callee": BRAVO, "call_id": "1@a"}
    for _ in range(2):
        answer = await bravo.ask("verdict", **call)
        assert answer["verdict"] == "unknown"
        assert 80 <= answer["again_ms"] <= RETRY_DELAY_MS_MAX
    if is_genuine:
        await alfa.tell("", **call)
    (ask_now,) = bravo.wire.waiting
    ask_now()
    await until(lambda: not alfa.desk.responder._tasks)
    answer = await bravo.ask("verdict", **call)
    assert (answer["verdict"], answer["again_ms"]) == ("announced" if is_genuine else "contradicted", 0)
    counts = {verdict: count for verdict, count in bravo.desk.counters.verdicts.items() if count}
    assert counts == {"unknown": 1, answer["verdict"]: 1}


@pytest.mark.parametrize("is_reached", [True, False])
async def test_a_call_that_finds_its_way_after_minutes_is_still_announced(carriers, monkeypatch, is_reached):
    """The first ways time out one after the other, or nobody could be told at the beginning."""
    alfa, bravo = carriers
    alfa.wire.is_cut = not is_reached
    call = {"caller": ALFA, "callee": BRAVO}
    told = await alfa.tell("", **call, call_id="1@a")
    alfa.wire.is_cut = False
    now_ms = desk_module.steady_ms()
    monkeypatch.setattr(desk_module, "steady_ms", lambda: now_ms)
    for _ in range(14):
        now_ms += REPEAT_MS
        for carrier in carriers:
            carrier.desk.do_periodic_work()
    assert (await bravo.ask("verdict", **call, call_id="other"))["verdict"] == "announced"
    await alfa.ask(f"{told['call']}/ended", sip_code="408")
    now_ms += LIFETIME_MS
    alfa.desk.do_periodic_work()
    monkeypatch.setattr(pending_verdicts, "WAIT_S", 60.0)
    assert (await bravo.ask("verdict", **call, call_id="another"))["verdict"] == "contradicted"


async def test_node_may_lack_calls_after_a_pause_close_to_an_announcement(carriers, monkeypatch):
    monkeypatch.setattr(proxy_monitor, "LATE_MS", 40)
    monkeypatch.setattr(proxy_monitor, "NEAR_MS", 60_000)
    alfa, _ = carriers

    alfa.desk.proxies.add_process_pause(50)
    assert not await alfa.desk.may_lack_calls()
    await alfa.tell("", caller=ALFA, callee=BRAVO)
    assert await alfa.desk.may_lack_calls()


async def test_node_may_lack_calls_for_an_hour_after_a_proxy_goes_silent(carriers, monkeypatch):
    alfa, _ = carriers

    began_ms = now_ms = proxy_monitor.steady_ms()
    monkeypatch.setattr(proxy_monitor, "steady_ms", lambda: now_ms)
    assert await alfa.ask("proxies/proxy-1") == {"name": "proxy-1"}
    await alfa.ask("proxies/proxy%201", 400)
    seen = []
    for after_s in (1, 60, 3_599, 3_601):
        now_ms = began_ms + 1_000 * after_s
        seen.append(await alfa.desk.may_lack_calls())
    assert seen == [False, True, True, False]
    await alfa.ask("proxies/proxy-1")
    assert not await alfa.desk.may_lack_calls()


async def test_verdict_waits_for_an_announcement_that_arrives_after_the_invite(carriers, monkeypatch):
    monkeypatch.setattr(pending_verdicts, "WAIT_S", 60.0)
    _, bravo = carriers
    bravo.wire.is_hanging = True
    asking = asyncio.create_task(bravo.ask("verdict", caller=ALFA, callee=BRAVO))
    await until(lambda: len(bravo.desk.pending))
    bravo.desk.on_message("alfa", CallAnnouncement(bytes(16), ALFA[1:], BRAVO[1:], bytes(16), 1))
    assert (await asking)["verdict"] == "announced"
    assert len(bravo.desk.pending) == 0


async def test_answered_call_that_never_arrived_raises_an_alarm_with_its_route(carriers, monkeypatch):
    alfa, _ = carriers
    events = alfa.api.node.subscribe()
    ids = []
    for _ in range(2):
        told = await alfa.tell("", caller=ALFA, callee=BRAVO, call_id="1@a", route="trunk-7")
        await alfa.ask(f"{told['id']}/answered")
        ids.append(told["id"])
    alfa.desk.do_periodic_work()
    assert await alfa.alarms() == []
    later = desk_module.steady_ms() + ARRIVAL_MS
    monkeypatch.setattr(desk_module, "steady_ms", lambda: later)
    alfa.desk.do_periodic_work()
    await until(alfa.api.node.calls.actions.alarms.newest.__len__)
    # Of a member that never told of an arrival, one alarm is enough for a while.
    (alarm,) = await alfa.alarms()
    assert (alarm["kind"], alarm["id"], alarm["member_id"], alarm["route"]) == (NOT_ARRIVED, ids[0], "bravo", "trunk-7")
    assert (alarm["caller"], alarm["callee"], alarm["call_id"]) == (ALFA[1:], BRAVO[1:], "1@a")
    assert "check that its proxies request verdicts" in alarm["why"]
    event = events._queue.get_nowait()
    assert event is not None
    assert event["event"] == NOT_ARRIVED
    assert not {"caller", "callee", "call_id"} & event.keys()
    assert alfa.api.node.calls.actions.alarms.counts == dict.fromkeys(KINDS, 0) | {NOT_ARRIVED: 1}


async def test_forwarded_call_is_announced_only_if_the_original_call_exists(carriers, monkeypatch):
    """alfa's customer calls bravo's, who has calls go on to charlie's; without such a call nobody is believed."""
    alfa, bravo = carriers
    charlie = CallVerification(Wire("charlie", alfa.wire.desks), lambda: "charlie", lambda: NUMBERS)
    alfa.wire.desks["charlie"] = charlie

    async def verdict(callee: str, caller: str = ALFA) -> tuple[str, str]:
        answer = await charlie.verdict(charlie.incoming_call(caller, callee, "3@b"))
        assert answer.assessment.match is not None
        return answer.assessment.verdict.name, answer.assessment.match.member_id

    first = await alfa.tell("", caller=ALFA, callee=BRAVO, call_id="1@a")
    assert (await bravo.ask("verdict", caller=ALFA, callee=BRAVO, call_id="2@b"))["id"] == first["id"]
    await bravo.tell("", caller=ALFA, callee=CHARLIE, call_id="3@b", id=first["id"])
    # The nodes may be in two threads.
    monkeypatch.setattr(pending_verdicts, "WAIT_S", 2.0)
    assert await verdict(CHARLIE) == ("ANNOUNCED", "bravo")
    # Most exchanges begin another call, and know nothing of the header; this one has answered before.
    await bravo.ask(f"{first['id']}/answered")
    await bravo.tell("", caller=ALFA, callee=f"{CHARLIE}1", call_id="4@b")
    assert await verdict(f"{CHARLIE}1") == ("ANNOUNCED", "bravo")
    other = f"{ALFA[:-1]}9"
    await bravo.tell("", caller=other, callee=f"{CHARLIE}2", call_id="5@b")
    assert await verdict(f"{CHARLIE}2", other) == ("CONTRADICTED", "bravo")


async def test_invalid_query_is_explained(carriers):
    alfa, _ = carriers
    number = "0" * 32
    owner = {"Authorization": f"Bearer {PRIVATE}"}
    for path, status, query in (
        ("verdict", 400, {"caller": ALFA}),
        ("verdict", 400, {"caller": ALFA, "callee": BRAVO, "callid": "x"}),
        ("announce", 400, {"callee": BRAVO}),
        (f"{number}/answered", 404, {}),
        (f"{number}/ended", 400, {"sip_code": "700"}),
        (f"{number}x/ended", 400, {}),
    ):
        problem = await alfa.ask(path, status, **query)
        assert problem["status"] == status
        assert "+44" not in problem["detail"]
    await alfa.ask("verdict", 403, owner, caller=ALFA, callee=BRAVO)
    await alfa.ask("verdict", 401, {}, caller=ALFA, callee=BRAVO)
    await alfa.tell("", 400, caller=ALFA)
    await alfa.tell("", 400, caller=ALFA, callee=BRAVO, trunk="x")
    await alfa.tell(f"/{number}", 400, event="rang")


async def test_stopping_node_reports_that_it_may_lack_calls(carriers):
    alfa, _ = carriers
    assert not await alfa.desk.may_lack_calls()
    alfa.desk.stop_reporting_forged_calls()
    assert await alfa.desk.may_lack_calls()


async def test_call_to_a_roaming_user_is_announced_at_both_carriers(carriers, monkeypatch):
    monkeypatch.setattr(pending_verdicts, "WAIT_S", 1.0)
    alfa, bravo = carriers
    charlie = CallVerification(Wire("charlie", alfa.wire.desks), lambda: "charlie", lambda: NUMBERS)
    alfa.wire.desks["charlie"] = charlie
    place = UserLocation("sip:anna@charlie.example", "charlie", 1 << 50, True)
    monkeypatch.setattr(alfa.desk, "_locate_user", lambda _number: place)
    told = await alfa.tell("", caller=ALFA, callee=BRAVO, call_id="1@a")
    assert told["told"] == "charlie"
    answer = await charlie.verdict(charlie.incoming_call(ALFA, BRAVO, "1@a"))
    assert answer.assessment.verdict.name == "ANNOUNCED"
    assert (await bravo.ask("verdict", caller=ALFA, callee=BRAVO, call_id="1@a"))["verdict"] == "announced"
    bravo.desk.do_periodic_work()
    sent = alfa.desk.sent.get(bytes.fromhex(told["id"]))
    assert sent is not None
    assert sent.arrived_ms > 0


@pytest.mark.parametrize("has_arrived", [True, False])
async def test_paused_node_processes_queued_arrivals_before_raising_an_alarm(carriers, monkeypatch, has_arrived):
    alfa, bravo = carriers
    told = await alfa.tell("", caller=ALFA, callee=BRAVO, call_id="1@a")
    await alfa.ask(f"{told['id']}/answered")
    now_ms = desk_module.steady_ms() + 2 * ARRIVAL_MS
    monkeypatch.setattr(desk_module, "steady_ms", lambda: now_ms)
    alfa.desk.do_periodic_work(late_ms=2 * ARRIVAL_MS)
    assert await alfa.alarms() == []
    if has_arrived:
        bravo.wire.send("alfa", CallArrival(bytes.fromhex(told["id"]), Verdict.ANNOUNCED, 1))
    alfa.desk.do_periodic_work(late_ms=2 * ARRIVAL_MS)
    await until(lambda: has_arrived or alfa.api.node.calls.actions.alarms.newest)
    assert [alarm["kind"] for alarm in await alfa.alarms()] == ([] if has_arrived else [NOT_ARRIVED])


async def test_called_number_is_stripped_from_the_route_name(carriers):
    alfa, _ = carriers
    told = await alfa.tell("", caller=ALFA, callee=BRAVO, route=f"sip:{BRAVO}@gw.example.net:5060")
    sent = alfa.desk.sent.get(bytes.fromhex(told["id"]))
    assert sent is not None
    assert sent.route == "gw.example.net:5060"
