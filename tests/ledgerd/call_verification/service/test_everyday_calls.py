"""Verdicts for ported, shared, roaming, forwarded, withheld and forged caller numbers."""

import asyncio
from itertools import count

import pytest

from ledgerd.call_verification.alarms import Alarm
from ledgerd.call_verification.announcements import IncomingCall
from ledgerd.call_verification.number_status import StatusLookup, read_statuses
from ledgerd.call_verification.sent_calls import ARRIVAL_MS
from ledgerd.call_verification.service import call_verification, number_responder, pending_verdicts
from ledgerd.call_verification.service.call_verification import CallVerification
from ledgerd.call_verification.service.number_lookup import NumberReader
from ledgerd.call_verification.service.pending_verdicts import OPEN_MS, RETRY_DELAY_MS_MAX
from ledgerd.call_verification.service.stir_service import StirService
from tests.integration.node.api.calls.calls_kit import Wire
from tests.kits.waiting import until
from tests.ledgerd.call_verification.service.kit import ABROAD, ANNA, BEN, CLEO, GONE, NUMBERS, PORTED, SHARED, STRANGER

STATUSES = f"""number,status,member
+44,exclusive,
{PORTED},ported,charlie
{GONE},ported,
{SHARED},shared,charlie
{ABROAD},roaming,
"""


class World:
    """Three carriers that announce all their calls; alfa says which numbers can only call through it."""

    def __init__(self) -> None:
        self.desks: dict[str, CallVerification] = {}
        self.alarms: list[Alarm] = []
        self._number = count(1)
        for name in ("alfa", "bravo", "charlie"):
            self.desks[name] = CallVerification(
                Wire(name, self.desks), lambda name=name: name, lambda: NUMBERS, raise_alarm=self.alarms.append
            )
        self.know(STATUSES)

    def know(self, statuses: str) -> None:
        """Have alfa know the statuses in a file."""
        lookup: StatusLookup = read_statuses(statuses.splitlines(), where="numbers.csv")

        async def find(digits: str) -> object:
            return lookup(digits)

        self.desks["alfa"].responder.find_status = find  # type: ignore[assignment]

    def announce(self, name: str, caller: str, callee: str, *, is_withheld: bool = False) -> bytes:
        """Have a carrier's proxy announce a call; return its id there."""
        call_id = f"{next(self._number)}@{name}"
        return self.desks[name].announce(caller, callee, call_id, is_withheld=is_withheld).call_handle

    async def verdict(self, name: str, caller: str, callee: str, asserted: str = "") -> str:
        """Return the verdict on a call that arrives at a carrier with a new Call-ID and without its headers."""
        desk = self.desks[name]
        call = desk.incoming_call(caller, callee, f"{next(self._number)}@sbc", asserted=asserted)
        while (found := await desk.verdict(call)).again_ms:  # noqa: ASYNC110 - as a proxy does
            await asyncio.sleep(found.again_ms / 1000)
        return found.assessment.verdict.name


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> World:
    # However busy this machine is.
    monkeypatch.setattr(pending_verdicts, "WAIT_S_MIN", 20.0)
    return World()


async def test_call_is_contradicted_only_by_a_denial_of_its_exact_number(world: World) -> None:
    assert await world.verdict("bravo", ANNA, BEN) == "CONTRADICTED"
    for caller in (PORTED, GONE, SHARED, ABROAD):
        assert await world.verdict("bravo", caller, BEN) == "UNKNOWN"
    # A carrier that says nothing of its numbers has no call refused.
    assert await world.verdict("bravo", CLEO, BEN) == "UNKNOWN"


async def test_a_ported_or_shared_number_is_announced_by_its_other_carrier(world: World) -> None:
    for caller in (PORTED, SHARED):
        world.announce("charlie", caller, BEN)
        assert await world.verdict("bravo", caller, BEN) == "ANNOUNCED"
    for caller, verdict in ((ABROAD, "UNKNOWN"), (ANNA, "CONTRADICTED")):
        world.announce("charlie", caller, BEN)
        assert await world.verdict("bravo", caller, BEN) == verdict


@pytest.mark.parametrize("statuses", [STATUSES, "number,status"])
async def test_call_to_a_ported_number_is_verified_at_its_new_carrier(world, monkeypatch, statuses):
    """And raises no alarm, even if the carrier that had the number says nothing."""
    world.know(statuses)
    name = world.announce("bravo", BEN, PORTED)
    assert await world.verdict("charlie", BEN, PORTED) == "ANNOUNCED"
    world.desks["charlie"].do_periodic_work()
    world.desks["bravo"].on_call_answered(name)
    later_ms = call_verification.steady_ms() + ARRIVAL_MS
    monkeypatch.setattr(call_verification, "steady_ms", lambda: later_ms)
    world.desks["bravo"].do_periodic_work()
    assert await world.verdict("alfa", CLEO, ANNA) == "UNKNOWN"
    assert world.alarms == []


async def test_an_alarm_about_a_lost_call_is_raised_unless_the_number_is_ported(world, monkeypatch):
    for callee in (GONE, ANNA):
        world.desks["bravo"].on_call_answered(world.announce("bravo", BEN, callee))
    later_ms = call_verification.steady_ms() + ARRIVAL_MS
    monkeypatch.setattr(call_verification, "steady_ms", lambda: later_ms)
    world.desks["bravo"].do_periodic_work()
    await until(lambda: world.alarms)
    assert [(alarm.kind, alarm.callee) for alarm in world.alarms] == [("call-not-arrived", ANNA[1:])]


@pytest.mark.parametrize("is_answered", [True, False])
async def test_call_forwarded_by_a_non_member_is_not_contradicted(world: World, is_answered: bool) -> None:
    """Anna calls a customer of a carrier that is no member, who has calls forwarded to Ben."""
    name = world.announce("alfa", ANNA, STRANGER)
    if is_answered:
        world.desks["alfa"].on_call_answered(name)
    assert await world.verdict("bravo", ANNA, BEN) == "UNKNOWN"
    world.desks["alfa"].on_call_ended(name, 200)
    assert await world.verdict("bravo", ANNA, BEN) == "CONTRADICTED"


async def test_announced_asserted_number_keeps_a_call_from_being_contradicted(world: World) -> None:
    desk = "+442079460199"
    world.announce("alfa", desk, BEN)
    for _ in range(2):
        assert await world.verdict("bravo", ANNA, BEN, asserted=desk) == "UNKNOWN"
        # Also when a proxy asks again while it rings.
        world.desks["bravo"].do_periodic_work()
    assert await world.verdict("bravo", ANNA, BEN) == "CONTRADICTED"


@pytest.mark.parametrize(("caller", "callee"), [(ANNA, "030 23125101"), ("2079460101", BEN), ("2079460101", "5101")])
async def test_announcement_with_an_unreadable_number_suspends_denials(world: World, caller, callee) -> None:
    world.desks["alfa"].numbers = NumberReader(lambda: None, lambda: NUMBERS)
    name = world.announce("alfa", caller, callee)
    assert await world.verdict("bravo", ANNA, BEN) == "UNKNOWN"
    world.desks["alfa"].on_call_ended(name, 487)
    assert await world.verdict("bravo", ANNA, BEN) == "CONTRADICTED"


async def test_wait_for_an_unresponsive_node_times_out(world, monkeypatch):
    """A node of an earlier release does not know the question."""
    monkeypatch.setattr(pending_verdicts, "WAIT_S", 0.001)
    monkeypatch.setattr(pending_verdicts, "WAIT_S_MIN", 0.001)
    now_ms = began_ms = pending_verdicts.steady_ms()
    monkeypatch.setattr(pending_verdicts, "steady_ms", lambda: now_ms)
    bravo = world.desks["bravo"]
    bravo.messenger.is_hanging = True
    while again_ms := (await bravo.verdict(bravo.incoming_call(ANNA, BEN, "1@sbc"))).again_ms:
        now_ms += again_ms + 1
    assert OPEN_MS <= now_ms - began_ms <= OPEN_MS + RETRY_DELAY_MS_MAX + 1


async def test_announced_asserted_number_does_not_cover_a_forged_caller(world: World) -> None:
    world.announce("charlie", CLEO, BEN)
    assert await world.verdict("bravo", ANNA, BEN, asserted=CLEO) == "CONTRADICTED"


async def test_withheld_number_is_never_disclosed(world: World) -> None:
    name = world.announce("alfa", ANNA, BEN, is_withheld=True)
    match = world.desks["bravo"].announcements.find(world.desks["bravo"].incoming_call("", BEN, "1@alfa"), now_ms=0)
    assert match is not None
    assert (match.announcement_id, match.caller) == (name, "")


async def test_a_node_that_has_restarted_denies_nothing_for_a_while(world, monkeypatch, tmp_path):
    """It does not know which of its calls are being forwarded."""
    responder = world.desks["alfa"].responder
    responder.suspend_denials_after_restart(tmp_path)
    assert await world.verdict("bravo", ANNA, BEN) == "CONTRADICTED"
    responder.suspend_denials_after_restart(tmp_path)
    assert await world.verdict("bravo", ANNA, BEN) == "UNKNOWN"
    later_ms = number_responder.steady_ms() + number_responder.RESTART_MS
    monkeypatch.setattr(number_responder, "steady_ms", lambda: later_ms)
    assert await world.verdict("bravo", ANNA, BEN) == "CONTRADICTED"


async def test_valid_stir_signature_improves_the_verdict(world: World) -> None:
    """Of a carrier that is no member; or of one that a number was ported to without its old carrier's knowledge."""
    desk = world.desks["bravo"]

    class Signatures(StirService):
        def may_have_signature(self, call: IncomingCall) -> bool:
            return bool(call.identity)

        async def is_attested(self, call: IncomingCall) -> bool:
            return call.identity == "good"

    desk.signatures = Signatures(desk.serves)
    for caller, identity, expected in (
        (STRANGER, "good", "ANNOUNCED"),
        (STRANGER, "bad", "UNKNOWN"),
        (ANNA, "good", "UNKNOWN"),
        (ANNA, "bad", "CONTRADICTED"),
    ):
        call = desk.incoming_call(caller, BEN, f"{caller}{identity}", identity=identity)
        found = desk.immediate_verdict(call) or await desk.verdict(call)
        assert found.assessment.verdict.name == expected
