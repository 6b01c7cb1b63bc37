"""Places the calls of ``wholesale_model`` with SIPp, through Kamailio with the guide's dispatcher set-up."""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

from siplab.places import Place
from siplab.programs import Program, free_udp_port, start_kamailio
from siplab.sip import Dialog, Endpoint, Message, new_branch, reply, uri_of

from tests.integration.proxy_kit import CONFIG
from tests.integration.sip.wholesale_model import CALLS, CUSTOMERS, GATEWAYS, SILENT, WITH_REINVITE, WITHOUT_ACK, Trunk
from tests.kits.manual import read_section

GUIDE = read_section("kamailio", "Failover")
RING_MS = 500
SILENT_MS = 8_000
"""When the proxy gives up on a gateway. The others must respond by then, also on a busy machine."""
TO_INTERNATIONAL = "$(rU{s.numeric}{re.subst,/^770[12]//}{re.subst,/^(00|011)//}{re.subst,/^0/49/})"


class Supplier(Endpoint):
    """Responds to each call as the model plans it, and writes a row for each attempt, as a switch would."""

    def __init__(self, proxy: tuple[str, int], address: str) -> None:
        super().__init__(proxy, Place(address))
        self._branches: set[str] = set()
        self._to_refresh: dict[str, Dialog] = {}
        self.rows: list[dict[str, object]] = []
        self._answered: dict[str, tuple[dict[str, object], datetime]] = {}

    def handle_request(self, request: Message, _addr: tuple[str, int]) -> None:
        if request.method == "BYE":
            self.send(reply(request, 200, "OK"))
            if answered := self._answered.pop(request.one("Call-ID"), None):
                row, start = answered
                # Two truncated times could use up the tolerance of 1 s, and leave none for the delay to the proxy.
                duration = timedelta(seconds=round((datetime.now(UTC) - start).total_seconds()))
                row["Disconnect Time"] = f"{start + duration:%F %T}"
        elif request.method == "INVITE" and request.one("Via") not in self._branches:
            self._branches.add(request.one("Via"))
            self._tasks.add(asyncio.create_task(self._respond(request)))
        elif request.method == "ACK" and (dialog := self._to_refresh.pop(request.one("Call-ID"), None)):
            self._tasks.add(asyncio.create_task(self._refresh(dialog)))

    async def _respond(self, invite: Message) -> None:
        caller, called = (re.findall(r"sip:([^@]+)@", text)[0] for text in (invite.one("From"), invite.start))
        call = CALLS[caller]
        position = [(trunk.address, trunk.dial(call.number)) for trunk in GATEWAYS].index((self.host, called))
        code, tag = call.responses[position], f"gateway-{position}"
        final = reply(invite, code, "Status", tag=tag, contact=self.contact)
        self.rows.append(
            row := {
                "Call-ID": invite.one("Call-ID"),
                "Setup Time": _now(),
                "Answer Time": "",
                "Disconnect Time": _now(),
                "Calling Number": caller,
                "Called Number In": call.customer.dial(call.number),
                "Called Number Out": called,
                "SIP Code": code or 408,
                "Orig IP": call.customer.address,
                "Term IP": self.host,
            }
        )
        if code == 200:
            self.send(reply(invite, 180, "Ringing", tag=tag, contact=self.contact))
            await asyncio.sleep(RING_MS / 1000)
            start = datetime.now(UTC)
            row["Answer Time"], self._answered[invite.one("Call-ID")] = f"{start:%F %T}", (row, start)
            if call.customer.partner == WITH_REINVITE:
                self._to_refresh[invite.one("Call-ID")] = Dialog(
                    call_id=invite.one("Call-ID"),
                    local=final.one("To"),
                    remote=invite.one("From"),
                    target=uri_of(invite.one("Contact")),
                    routes=invite.all("Record-Route"),
                )
        if code != SILENT:
            self.send(final)

    async def _refresh(self, dialog: Dialog) -> None:
        branch = new_branch()
        await self.final(self.request("INVITE", dialog, branch), branch)
        self.send(self.request("ACK", dialog, new_branch()))


def _now() -> str:
    return f"{datetime.now(UTC):%F %T}"


def write_config(folder: Path, suppliers: list[Supplier]) -> Path:
    """Write kamailio.cfg and dispatcher.list as the guide describes them."""
    gateways, module, routes, failover = re.findall(r"^```\w+\n(.*?)^```", GUIDE, re.MULTILINE | re.DOTALL)
    for address, supplier in zip(("203.0.113.7:5060", "198.51.100.9:5060"), suppliers, strict=True):
        gateways = gateways.replace(address, f"{supplier.host}:{supplier.port}")
    assert all(host.startswith("127.") for host in re.findall(r"sip:(\S+)", gateways))
    (folder / "dispatcher.list").write_text(gateways)
    text = CONFIG.read_text()
    edits = {
        'modparam("tm", "fr_timer", 10000)': module.replace("/etc/kamailio", str(folder))
        + f'modparam("tm", "fr_timer", {SILENT_MS})',
        re.findall(r"(?ms)^route\[CHOOSE_WAY\].*?^}\n", text)[0]: routes.replace("$(rU{s.numeric})", TO_INTERNATIONAL),
        "\nfailure_route[CALL_FAILED] {\n": "\nfailure_route[CALL_FAILED] {\n" + failover,
    }
    for old, new in edits.items():
        assert text.count(old) == 1, old
        text = text.replace(old, new)
    (folder / "own.cfg").write_text(text)
    return folder / "own.cfg"


def scenario_of(customer: Trunk) -> str:
    """Return a SIPp scenario, whose fields are the caller and the dialled number."""
    called, contact = "sip:[field1]@lab.test", "Contact: <sip:customer@[local_ip]:[local_port]>"

    def send(lines: list[str], attributes: str = "") -> str:
        return f"<send {attributes}><![CDATA[\n" + "\n".join([*lines, contact, "Content-Length: 0"]) + "\n\n]]></send>"

    def request(method: str, cseq: int, *, in_dialog: bool, attributes: str = "") -> str:
        branch = "[branch]" if in_dialog else "z9hG4bK-[pid]-[call_number]"
        lines = [
            f"{method} {'[next_url]' if in_dialog else called} SIP/2.0",
            f"Via: SIP/2.0/UDP [local_ip]:[local_port];branch={branch}",
            "From: <sip:[field0]@lab.test>;tag=[call_number]",
            "To:[$to]" if in_dialog else f"To: <{called}>[peer_tag_param]",
            "Call-ID: [call_id]",
            f"CSeq: {cseq} {method}",
            "Max-Forwards: 70",
        ]
        return send(lines + ["[routes]"] * in_dialog, attributes)

    accept = send(["SIP/2.0 200 OK", *(f"[last_{name}:]" for name in ("Via", "From", "To", "Call-ID", "CSeq"))])
    steps = [
        request("INVITE", 1, in_dialog=False, attributes='retrans="500"'),
        *(f'<recv response="{code}" optional="true"/>' for code in (100, 180)),
        *(f'<recv response="{code}" optional="true" next="failed"/>' for code in (486, 500)),
        '<recv response="200" rrs="true"><action>',
        '<ereg regexp=".*" search_in="hdr" header="To:" assign_to="to"/></action></recv>',
        request("ACK", 1, in_dialog=True) if customer.partner != WITHOUT_ACK else "",
        f'<recv request="INVITE"/>{accept}<recv request="ACK"/>' if customer.partner == WITH_REINVITE else "",
        '<pause milliseconds="1100"/>',
        request("BYE", 2, in_dialog=True, attributes='retrans="500"'),
        '<recv response="200" next="end"/><label id="failed"/>',
        request("ACK", 1, in_dialog=False),
        '<label id="end"/><nop/>',
    ]
    return '<?xml version="1.0"?>\n<scenario name="customer">\n' + "\n".join(steps) + "\n</scenario>\n"


async def call_as(customer: Trunk, folder: Path, proxy_port: int) -> None:
    """Place all calls of a customer."""
    scenario, numbers, log = (folder / f"{customer.partner}.{suffix}" for suffix in ("xml", "csv", "log"))
    rows = [f"{caller};{customer.dial(call.number)}\n" for caller, call in CALLS.items() if call.customer == customer]
    scenario.write_text(scenario_of(customer))
    numbers.write_text("SEQUENTIAL\n" + "".join(rows))
    options = {"-sf": scenario, "-inf": numbers, "-m": len(rows), "-r": 10, "-timeout": 50}
    options |= {"-i": customer.address, "-ci": customer.address, "-p": free_udp_port()}
    words = [str(word) for option in options.items() for word in option]
    sipp = await Program.start("sipp", [f"127.0.0.1:{proxy_port}", "-nostdin", "-timeout_error", *words], log)
    try:
        assert await sipp.process.wait() == 0, sipp.output()
    finally:
        await sipp.stop()


@asynccontextmanager
async def calls_placed(folder: Path, ingest_url: str, token: str) -> AsyncIterator[list[dict[str, object]]]:
    """Place all calls, and keep the proxy running while it delivers their CDRs. They have no media.

    Yields the rows that the gateways have written.
    """
    port = free_udp_port()
    suppliers = [Supplier(("127.0.0.1", port), address) for address in sorted({trunk.address for trunk in GATEWAYS})]
    settings = {"LISTEN_ON": f"udp:127.0.0.1:{port}", "INGEST_URL": f'"{ingest_url}"', "INGEST_TOKEN": f'"{token}"'}
    settings |= {"RTPENGINE_SOCK": f'"udp:127.0.0.1:{free_udp_port()}"', "RELAY_WAIT_MS": "10"}
    async with AsyncExitStack() as stack:
        for supplier in suppliers:
            await supplier.open()
            stack.callback(supplier.close)
        kamailio = await start_kamailio(folder, write_config(folder, suppliers), settings)
        stack.push_async_callback(kamailio.stop)
        ping, branch = Dialog("ping", "<sip:lab.test>;tag=a", "<sip:lab.test>", "sip:lab.test", []), new_branch()
        await suppliers[0].final(suppliers[0].request("OPTIONS", ping, branch), branch)
        await asyncio.gather(*(call_as(customer, folder, port) for customer in CUSTOMERS))
        yield [row for supplier in suppliers for row in supplier.rows]
