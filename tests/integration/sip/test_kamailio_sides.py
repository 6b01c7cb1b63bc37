"""Whose calls they are: a proxy that knows other carriers' addresses says in each CDR which side it had."""

import json
from pathlib import Path

from ledger.cdr import Leg
from ledgerd.cdr.platforms.kamailio.acc import make_kamailio_acc
from ledgerd.cdr.platforms.kamailio.adapter import parse_cdr
from tests.integration.proxy_kit import ANSWERS, CALLER, CONFIG, NEEDS_PROGRAMS, phone_at, proxy_with
from tests.kits.waiting import until

pytestmark = NEEDS_PROGRAMS

CARRIER = "127.0.0.2"


async def sides(folder: Path, config: Path, cdrs: int) -> tuple[list[dict[str, str]], str]:
    """Return the first CDR of a customer's call and of another carrier's, and the log.

    cdrs: how many documents a call has.
    """
    found = []
    async with proxy_with(folder, {"CARRIERS": f'"192.0.2.0/24,{CARRIER}"'}, config) as proxy:
        carrier = phone_at(CARRIER, proxy)
        await carrier.open()
        for phone in (proxy.near, carrier):
            proxy.sink.cdrs.clear()
            dialog, answer = await phone.invite(CALLER, ANSWERS, 9)
            assert answer.status == 200
            await phone.bye(dialog)
            proxy.media.append(proxy.exchange._media.pop(dialog.call_id))
            await until(lambda: len(proxy.sink.cdrs) == cdrs)
            # Kamailio posts the lines of a call at the same time: that of its end may arrive first.
            found.append(next(cdr for cdr in proxy.sink.cdrs if cdr.get("method") != "BYE"))
        carrier.close()
        return found, proxy._kamailio.output()


async def test_cdr_says_which_side_of_the_call_was_ours(tmp_path: Path) -> None:
    """Also without a node to ask about calls."""
    cdrs, _ = await sides(tmp_path, CONFIG, 1)
    assert [parse_cdr(cdr).leg for cdr in cdrs] == [Leg.ORIGINATING, Leg.TERMINATING]


async def test_acc_config_records_the_call_leg(tmp_path: Path) -> None:
    lines, _ = await sides(tmp_path, CONFIG.with_name("kamailio-acc.cfg"), 2)
    parts = [make_kamailio_acc({}).parse(json.dumps(line).encode()) for line in lines]
    assert [part.call.leg for part in parts] == [Leg.ORIGINATING, Leg.TERMINATING]


async def test_leg_is_recorded_when_custom_routing_omits_the_way_avp(tmp_path: Path) -> None:
    """As one does that had its routing before."""
    own = tmp_path / "own.cfg"
    text = CONFIG.read_text().replace("    $avp(way) = DOWNSTREAM;", "    return;")
    own.write_text(text.replace("$du = $avp(way)", "$du = DOWNSTREAM"))
    cdrs, log = await sides(tmp_path, own, 1)
    assert [cdr["leg"] for cdr in cdrs] == ["originating", "terminating"]
    assert "ERROR" not in log
