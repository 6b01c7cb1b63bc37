"""The demonstration of calls that carriers arrange: real calls between two, and by way of a third that is no member.

Each carrier has a network of its own with Kamailio, rtpengine, a node and an agent. Every call is made by a phone.
"""

import argparse
import asyncio
import json
import os
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from datetime import UTC, date, datetime
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode

import msgspec
from harness.cluster_agents import ClusterAgent, add_agent
from harness.local_processes import LocalProcess, stop_all
from harness.stage import NotHeld, Screen, held, start, until
from siplab.border import Border, Heard
from siplab.places import Place, own_addresses, places_for
from siplab.sip import Caller, LabError, Message
from siplab.transit import Transit

from demos.demo.carriers import Carrier
from ledgerd.carrier.service.account_api.database_socket import DatabaseRequest, request_database
from ledgerd.records.partners.partner_references import announcement_id
from ledgerd.setup.cluster import ClusterNode, make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from ledgerd.setup.free_ports import free_ports

NAMES: Final = ("alpha", "beta")
STRANGER: Final = "charlie"
RANGES: Final = ("+44207946", "+493023125")
"""Numbers that nobody has: Ofcom and Bundesnetzagentur keep them for films."""
ANNA: Final = "+442079460101"
BEN: Final = "+493023125101"
BY_STRANGER: Final = "493023125[23]|1202555"
"""Numbers that alpha reaches by way of the stranger: its own customers, and some of beta's, because it is cheaper."""
CHANGED: Final = "+493023125201"
KEPT: Final = "+493023125301"
BY_POINT: Final = "+493023125401"
"""A number of beta whose calls go to the point of interconnection that ranks first."""
NOBODYS: Final = "+12025550123"
STRANGERS: Final = "+12025550187"
"""A customer of the stranger, who has calls forwarded to Ben."""
ELSEWHERE: Final = {"ported": "+442079460111", "shared": "+442079460112", "roaming": "+442079460113"}
"""Numbers of alpha whose calls may come from other networks, by their status."""
EMERGENCY: Final = "urn:service:sos"
POINTS: Final = {"frankfurt": "DE", "paris": "FR", "warsaw": "PL"}
"""Where beta takes calls, with the grid zone of each."""
CARBON_PERCENT: Final = 70
"""How much carbon counts when points are ranked; the rest is voice quality."""
TALK_S: Final = 5.0
DIRECT: Final = 2
"""How many calls go from one carrier to the other directly."""
SURE_S: Final = 75.0
"""A node that lost something another one said is sure of it again after a minute."""
SLOW: Final = (
    f"{NAMES[0]} did not confirm in time whether it sent this call",
    f"{NAMES[0]} neither confirms nor denies this call",
)
"""Why a node does not know whether a call is forged where the machine has too much else to do."""
RING_S: Final = 5.0
"""As people answer: a proxy ends a forged call that rings, if its node is sure only then."""
AGAIN_S: Final = 3.0
NICENESS: Final = -10
WAIT_MS: Final = 3_000
"""How long a call may wait for a node: all that two carriers have is on this one machine, which may be busy."""


def routing_of(partner: str, stranger: str) -> str:
    """Return a proxy's routing: to the partner, or by the stranger where that is cheaper."""
    return f"""
    $avp(way) = "sip:{partner}";
    if ($rU =~ "{BY_STRANGER}") {{
        $avp(way) = "sip:{stranger}";
    }}
    if ($rU == "{BY_POINT}" && ds_select_dst("1", "8")) {{
        $avp(way) = $du;
    }}
    if ($ru =~ "^urn:service:sos") {{
        $avp(way) = CUSTOMERS;
    }}
"""


def at_once(*acts: Callable[[], object]) -> None:
    """Do several things at the same time. Raises what the first one raises that fails."""
    with ThreadPoolExecutor(len(acts)) as pool:
        for done in [pool.submit(act) for act in acts]:
            done.result()


class SipCarrier(Carrier):
    """A carrier with a network of its own, in which its programs and its phones are."""

    def __init__(self, screen: Screen, node: ClusterNode, agent: ClusterAgent, place: Place) -> None:
        self.calls_address = f"127.0.0.1:{free_ports(1)[0]}"
        numbers = node.home / "numbers.csv"
        super().__init__(screen, node, agent, ("--calls-api", self.calls_address, "--number-status", str(numbers)))
        rows = [f"{dict(zip(NAMES, RANGES, strict=True))[self.name]},exclusive"]
        if self.name == NAMES[0]:
            rows += [f"{number},{status}" for status, number in ELSEWHERE.items()]
        numbers.write_text("\n".join(["number,status", *rows, ""]))
        self.place = place
        self.border = Border(place, node.home / "proxy", points=len(POINTS))

    @property
    def environment(self) -> dict[str, str]:
        """What docs/settle/partners.md and docs/operate/numbers.md have a carrier set."""
        return {**super().environment, "LEDGERCTL_KEY": str(self.home / "govern.pem")}

    def start(self, processes: list[LocalProcess]) -> None:
        """Start programs in this carrier's network."""
        with self.place.inside():
            for process in processes:
                start(process)

    def wait_ready(self, process: LocalProcess) -> None:
        """Return when a program answers."""
        with self.place.inside():
            process.wait_ready()

    def alarm_about(self, call_id: str) -> str | None:
        """Return what the node says is wrong with a call, None where it says nothing."""
        with self.place.inside():
            alarms = self.node.client.get("/v1/calls/alarms")["alarms"]
        return next((alarm["kind"] for alarm in alarms if alarm["call_id"] == call_id), None)

    def verdict_on(self, caller: str, callee: str) -> tuple[str, str]:
        """Return what the node knows of a call, and why it does not know more."""
        with self.place.inside():
            answer = self.node.client.get(f"/v1/calls/verdict?{urlencode({'caller': caller, 'callee': callee})}")
        return answer["verdict"], answer["why"]

    def points_for(self, callee: str) -> list[dict[str, Any]]:
        """Return where the carrier of a number takes calls, the best first."""
        with self.place.inside():
            answer = self.node.client.get(f"/v1/route?{urlencode({'callee': callee, 'carbon': CARBON_PERCENT})}")
        return list(answer["points"])

    def control(self, *words: str) -> None:
        """Run ``ledgerctl``, and show it."""
        self._screen.say(f"{self.name}$ ledgerctl {' '.join(words)}")
        self._run("ledgerd.cli.ledgerctl", *words)

    def has_matched(self, partner: str) -> bool:
        """Tell whether the settlement service has matched all calls with the partner, without a difference."""
        today = (datetime.now(UTC).date() - date(1970, 1, 1)).days
        answer = request_database(self.home / "settle", DatabaseRequest(partner=partner, days=(today - 1, today)))
        return [(line.ours.calls, line.theirs.calls) for line in answer.lines] == [(DIRECT, DIRECT)]

    def announcement_of(self, call_id: str) -> str:
        """Return the id by which a call was announced, as the agent has it from the proxy's CDR."""
        asked = json.dumps({"call_id": call_id})
        token = (self.home / "agent-token").read_text().strip()
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        with self.place.inside(), closing(HTTPConnection(self.agent.listen.host, self.agent.listen.port)) as agent:
            agent.request("POST", "/v1/records/find", asked, {**headers, "Content-Type": "application/json"})
            found = json.loads(agent.getresponse().read())
        held(f"{self.name}'s agent has the call: {found}", len(found.get("calls", [])) == 1)
        return announcement_id(json.dumps(found).replace('\\"', '"'))

    def _run(self, module: str, *words: str, status: int = 0) -> str:
        with self.place.inside():
            return super()._run(module, *words, status=status)


class Arranged:
    """The steps, in order."""

    def __init__(self, options: argparse.Namespace, folder: Path, screen: Screen) -> None:
        self.screen, self._folder, self._keeps = screen, folder, options.keep
        self._stack = ExitStack()
        with suppress(PermissionError):
            # Whatever else this machine does: the carriers have machines of their own.
            os.setpriority(os.PRIO_PROCESS, 0, NICENESS)
        # What goes on afterwards must be reached from here.
        places = own_addresses(len(NAMES) + 1) if self._keeps else self._stack.enter_context(places_for(len(NAMES) + 1))
        *places, self.outside = places
        hosts = {name: place.host for name, place in zip(NAMES, places, strict=True) if place.namespace is not None}
        cluster = make_cluster(
            folder / "network",
            NAMES,
            genesis_time_ms=time.time_ns() // 1_000_000,
            parameters=msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=500, epoch_slots=600),
            name="demo",
            hosts=hosts,
        )
        agents = [add_agent(cluster, place) for place in cluster.nodes]
        parts = zip(cluster.nodes, agents, places, strict=True)
        self.carriers = [SipCarrier(screen, *each) for each in parts]
        self.nodes = [process for carrier in self.carriers for process in carrier.processes]
        self.alpha, self.beta = self.carriers
        self.stranger = Transit(self.beta.border.address, self.outside, changed_caller=NOBODYS, kept=(KEPT, STRANGERS))
        self._is_kept = False
        self.direct = ""
        """Call-ID of the call that goes from one to the other."""

    def run(self) -> None:
        """Play it. Raises NotHeld at the first step that does not hold."""
        with self._stack:
            self.begin()
            self.agree()
            try:
                asyncio.run(self._call())
            except LabError as error:
                raise NotHeld(str(error)) from None

    async def _call(self) -> None:
        try:
            await self.connect()
            await self.call_directly()
            await self.call_changed()
            await self.call_kept()
            await self.call_unknown()
            await self.call_withheld()
            await self.call_from_elsewhere()
            await self.call_forwarded()
            await self.forge()
            self.settle()
            await self.choose_point()
            await self.call_without_nodes()
            if self._keeps:
                self.keep()
        finally:
            if self.stranger.port:
                self.stranger.close()
            for carrier in self.carriers:
                await carrier.border.close(keeps_running=self._is_kept)

    # -- the two carriers ----------------------------------------------------------------------------------------------

    def begin(self) -> None:
        """Start both nodes."""
        own = "its own network" if self.alpha.place.namespace is not None else "its own address"
        self.screen.title(f"Two carriers, each with {own}, a node, an agent, Kamailio and rtpengine")
        for carrier in self.carriers:
            carrier.start([carrier.node])
        for carrier in self.carriers:
            carrier.wait_ready(carrier.node)
            self.screen.say(f"{carrier.name:<5} is at {carrier.place.host}")
        self.screen.say(f"{STRANGER} is at {self.outside.host}: this carrier is not a member and has no node")

    def agree(self) -> None:
        """Say who serves which numbers, and that calls between the two are settled."""
        self.screen.title("The carriers publish their number ranges and declare that they announce all their calls")
        served = list(zip(NAMES, RANGES, strict=True))
        at_once(
            *(partial(carrier.control, "numbers", "grant", *each) for carrier in self.carriers for each in served),
            partial(self.beta.settle, "agreement", "mailbox"),
        )
        pairs = zip(self.carriers, RANGES, strict=True)
        at_once(*(partial(carrier.control, "numbers", "announce", prefix) for carrier, prefix in pairs))
        decks = [self.alpha.home / f"{name}.csv" for name in NAMES]
        for deck, prefix in zip(decks, RANGES, strict=True):
            deck.write_text(f"prefix,destination,rate,increment,currency\n{prefix},customers,0.0120,1,EUR\n")
        today = f"{datetime.now(UTC):%Y-%m-%d}"
        lists = ("--prices", decks[0], "--their-prices", decks[1])
        offered = self.alpha.settle("agreement", "propose", self.beta.name, *lists, "--from", today)
        self.beta.settle("agreement", "accept", self.alpha.name, offered.split()[-1])
        self.alpha.fetch_links(self.beta.name)

    async def connect(self) -> None:
        """Start agents and proxies."""
        self.screen.title("Each proxy is configured to query its carrier's node (docs/kamailio/calls.cfg)")
        await self.stranger.open()
        stranger = f"{self.outside.host}:{self.stranger.port}"
        pairs = ((self.alpha, self.beta), (self.beta, self.alpha))
        for carrier, other in pairs:
            carrier.know_partner(other.name, other.place.host)
            carrier.start(carrier.processes[1:])
        for carrier, other in pairs:
            settings = {
                "INGEST_URL": f'"{carrier.agent.url}/v1/ingest/kamailio"',
                "INGEST_TOKEN": f'"{carrier.agent.token}"',
                "CALLS_URL": f'"http://{carrier.calls_address}"',
                "CALLS_TOKEN": f'"{carrier.node.place.token}"',
                "CALLS_WAIT_MS": str(WAIT_MS),
                "CARRIERS": f'"{other.place.host},{self.outside.host}"',
            }
            host, port = other.border.address
            routing = routing_of(f"{host}:{port}", stranger)
            carrier.wait_ready(carrier.service)
            await carrier.border.open(settings, routing)
            self.screen.say(f"{carrier.name}'s proxy accepts calls at {':'.join(map(str, carrier.border.address))}")

    # -- calls ---------------------------------------------------------------------------------------------------------

    async def call_directly(self) -> None:
        """A genuine call is marked."""
        self.screen.title(f"Anna, a customer of alpha, calls Ben, a customer of beta, for {TALK_S:.0f} s")
        heard = await self.alpha.border.call(ANNA, BEN, talk_s=TALK_S)
        self.direct = heard.call_id
        self._arrived(heard, "announced")
        self.screen.say("beta: announced. alpha announced this call, so Ben's phone shows it as verified")

    async def call_changed(self) -> None:
        """A call with another caller is labelled."""
        self.screen.title(f"Anna's call is routed through {STRANGER}, a cheaper carrier that changes her number")
        heard = await self.alpha.border.call(ANNA, CHANGED)
        shown = self._arrived(heard, "altered").one("From").partition(" <")[0]
        held("a call with a changed caller number is labelled", shown == f'"Doubtful: {NOBODYS}"')
        self.screen.say(f"beta: altered. The phone shows {shown}")

    async def call_kept(self) -> None:
        """A call that somebody else answers raises an alarm."""
        self.screen.title(f"{STRANGER} answers a call itself instead of forwarding it, and bills alpha")
        began = time.monotonic()
        heard = await self.alpha.border.call(ANNA, KEPT, talk_s=0.5)
        held("the call was answered", heard.status == 200)
        held("the call never reached beta", heard.call_id not in self.beta.border.invites)
        until(lambda: self.alpha.alarm_about(heard.call_id) == "call-not-arrived", "alpha's node to notice")
        self.screen.say(f"alpha: alarm after {time.monotonic() - began:.1f} s: answered, but never arrived at beta")

    async def call_unknown(self) -> None:
        """A call of somebody whom nobody knows rings as ever."""
        self.screen.title(f"A customer of {STRANGER} calls Ben")
        self._arrived(await self._from_outside(NOBODYS), "")
        self.screen.say("beta: unknown. No member serves that number, so the phone rings as usual")

    async def call_withheld(self) -> None:
        """A call with a withheld number is announced, and the phone does not show the number."""
        self.screen.title("Anna calls Ben and withholds her number (Privacy: id)")
        withheld = ("P-Asserted-Identity", f"<sip:{ANNA}@alpha.example>"), ("Privacy", "id")
        invite = self._arrived(await self.alpha.border.call(ANNA, BEN, talk_s=1.0, headers=withheld), "announced")
        held("Ben's phone does not receive the number", ANNA not in invite.encode().decode())
        self.screen.say(f"beta: announced. The phone shows {invite.one('From').partition(' <')[0]}")

    async def call_from_elsewhere(self) -> None:
        """Genuine calls from alpha's numbers ring, although they come through other networks."""
        self.screen.title("Customers with alpha's numbers call Ben through other networks, which do not announce calls")
        for status, number in ELSEWHERE.items():
            self._arrived(await self._from_outside(number), "")
            self.screen.say(
                f"{status}: the phone rings. alpha has registered that this number can also call through other networks"
            )

    async def call_forwarded(self) -> None:
        """A call rings that a customer of a carrier that is no member forwards back to a member."""
        self.screen.title(f"Anna calls a customer of {STRANGER} who forwards calls to Ben")
        self.stranger.answered.clear()
        calling = asyncio.create_task(self.alpha.border.call(ANNA, STRANGERS, talk_s=TALK_S))
        # The stranger can forward the call only once it has it.
        answered = asyncio.create_task(self.stranger.answered.wait())
        await asyncio.wait((calling, answered), return_when=asyncio.FIRST_COMPLETED)
        answered.cancel()
        self._arrived(await self._from_outside(ANNA), "")
        held("Anna's call was answered", (await calling).status == 200)
        self.screen.say("beta: unknown. alpha reports that Anna is calling another party, who may forward the call")

    async def forge(self) -> None:
        """A forged caller is refused."""
        self.screen.title(f"{STRANGER} calls Ben using Anna's number")
        phone, began = self.beta.border.callee, time.monotonic()
        at_once_s, phone.ring_s = phone.ring_s, RING_S
        while (heard := await self._from_outside(ANNA)).status == 200 and time.monotonic() < began + SURE_S:
            verdict, why = self.beta.verdict_on(ANNA, BEN)
            # Meanwhile it may have become sure.
            held(
                f"beta detects the forged caller number (reason given: {why})", verdict == "contradicted" or why in SLOW
            )
            self.screen.say("beta: unknown. This machine is too busy for the node to reach a verdict. Retrying")
            await asyncio.sleep(AGAIN_S)
        phone.ring_s = at_once_s
        has_rung = heard.call_id in self.beta.border.invites
        held(f"a forged caller is refused (status {heard.status})", heard.status == (487 if has_rung else 403))
        how = "The call was ended while ringing" if has_rung else "Refused with 403"
        self.screen.say(
            f"beta: contradicted. alpha did not send this call, and Anna can only call through alpha. {how}"
        )

    async def call_without_nodes(self) -> None:
        """Nothing waits for what is down."""
        self.screen.title("With all nodes stopped, a customer makes an emergency call and Anna calls Ben")
        stop_all([carrier.node for carrier in self.carriers])
        for what, callee, border in (
            ("the emergency call", EMERGENCY, self.alpha.border),
            ("Anna's call", BEN, self.beta.border),
        ):
            heard = await self.alpha.border.call(ANNA, callee)
            held(f"{what} goes through", heard.status == 200 and heard.call_id in border.invites)
            self.screen.say(f"{what} goes through, answered after {heard.setup_s:.2f} s")

    def keep(self) -> None:
        """Leave both carriers running."""
        self.screen.title("Both carriers are still running (--keep)")
        for carrier in self.carriers:
            carrier.start([carrier.node])
        for carrier in self.carriers:
            carrier.wait_ready(carrier.node)
            place, proxy = carrier.node.place, ":".join(map(str, carrier.border.address))
            self.screen.say(f"{carrier.name:<5} {place.url}  token in {place.home / 'token'}  proxy at sip:{proxy}")
        processes = [each.process.pid for each in self.nodes if each.process]
        processes += [pid for carrier in self.carriers for pid in carrier.border.pids]
        self._is_kept = True
        self.screen.say(f"to stop them, run: kill {' '.join(map(str, processes))}; then remove {self._folder}")

    async def _from_outside(self, caller: str) -> Heard:
        phone = Caller(self.beta.border.address, self.outside)
        await phone.open()
        try:
            dialog, answer = await phone.invite(caller, BEN, 9)
            if answer.status == 200:
                await phone.bye(dialog)
            return Heard(dialog.call_id, answer.status, 0.0)
        finally:
            phone.close()

    def _arrived(self, heard: Heard, verdict: str) -> Message:
        """Return the INVITE that reached beta's customer, after checking that the phone was told this verdict."""
        invite = self.beta.border.invites.get(heard.call_id)
        held(f"the call was answered by beta's customer (status {heard.status})", heard.status == 200 and bool(invite))
        assert invite
        said = invite.one("X-Call-Verdict")
        held(f'the phone receives "{verdict}" (it received "{said}")', said == verdict)
        return invite

    async def choose_point(self) -> None:
        """A call goes to the point of interconnection that ranks first by carbon and voice quality."""
        self.screen.title(
            "beta accepts calls at three interconnection points, which alpha's node ranks by emissions and "
            "voice quality"
        )
        host = self.beta.place.host
        for (name, zone), port in zip(POINTS.items(), self.beta.border.points, strict=True):
            self.beta.control("numbers", "points", name, f"sip:{host}:{port}", "--zone", zone)
        until(
            lambda: len(self.alpha.points_for(BEN)) == len(POINTS), "alpha's node to receive the interconnection points"
        )
        heard = "the quality of the earlier calls"
        until(
            lambda: any(point["mos_records"] for point in self.alpha.points_for(BEN)),
            f"alpha's node to receive {heard}",
        )
        points = self.alpha.points_for(BEN)
        for point in points:
            heard = f"MOS {point['mos_milli'] / 1000:.1f}" if point["mos_records"] else "no calls yet"
            self.screen.say(f"{point['name']:<9} {point['grid_zone']}  {point['co2_ug']} ug CO2e per call, {heard}")
        carbon = [point["co2_ug"] for point in points]
        held(f"the node reports the emissions of each point: {carbon}", None not in carbon)
        held(f"the point with the lowest emissions is ranked first: {carbon}", carbon[0] == min(carbon) < max(carbon))
        self.alpha.border.dispatch([point["address"] for point in points])
        with self.alpha.place.inside():
            self.alpha.border.reload_dispatcher()
        arrived = self._arrived(await self.alpha.border.call(ANNA, BY_POINT), "announced")
        way = arrived.all("Record-Route")
        held(f"the call was routed via {points[0]['name']}: {way}", f"<{points[0]['address']};" in "".join(way))
        saved = 100 - 100 * carbon[0] * len(carbon) // sum(carbon)
        self.screen.say(
            f"Anna's next call is routed via {points[0]['name']}, with {saved} % lower emissions than the "
            "mean of all three"
        )

    # -- afterwards ----------------------------------------------------------------------------------------------------

    def settle(self) -> None:
        """Both carriers have the direct calls, and match them."""
        self.screen.title("Both carriers have recorded their calls, and match them by announcement ID")
        for carrier, other in ((self.alpha, self.beta), (self.beta, self.alpha)):
            until(
                lambda carrier=carrier, other=other: carrier.has_matched(other.name),
                f"{carrier.name} to match the call",
            )
        ids = {carrier.announcement_of(self.direct) for carrier in self.carriers}
        held("both records refer to the same announcement", len(ids) == 1 and "" not in ids)
        self.screen.say(f"alpha and beta recorded the same call with the same duration, announced as {ids.pop()}")
