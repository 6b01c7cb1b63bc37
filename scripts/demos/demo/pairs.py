"""A part of the demonstration: two members add a trunk each, and compare their records of the calls between them."""

import time
from typing import Final

from harness.interconnect_calls import NETWORKS, address_of, media_fields
from harness.local_processes import LocalNode
from harness.stage import Screen, held, until

from demos.demo.commitment import run_module

TALK_S: Final = 60
GOOD: Final = media_fields(1000 * TALK_S)
LOSS_AFTER_BOTH_RELAYS: Final = media_fields(1000 * TALK_S, loss_percent=10)


def compare_calls(sender: LocalNode, receiver: LocalNode, screen: Screen) -> None:
    """Show a bad call's side and a call that only one member has recorded."""
    screen.title(f"{sender.name} and {receiver.name} compare their records of the calls between them")
    for node, partner in ((sender, receiver), (receiver, sender)):
        _ledgerctl(node, "trunks", "add", partner.name, NETWORKS[partner.name])
        screen.say(f"{node.name:<6} ledgerctl trunks add {partner.name} {NETWORKS[partner.name]}")
    for node in (sender, receiver):
        until(lambda node=node: not any(node.client.get("/v1/pair-trunks")["advice"].values()), "the pair keys")

    # A call is listed as missing only five minutes after its end. The last one is not at the receiver.
    start_s = int(time.time()) // 900 * 900 - 900
    calls = [(2, GOOD), (1, LOSS_AFTER_BOTH_RELAYS), (0, GOOD)]
    for node, own, place in (
        (sender, calls, {"dst_ip": address_of(receiver.name)}),
        (receiver, calls[:-1], {"src_ip": address_of(sender.name)}),
    ):
        cdrs = [_cdr(number, start_s + 10 * number) | media | place for number, media in own]
        node.client.wait_for_all(node.client.submit(cdrs, path="/v1/ingest/kamailio"))

    def texts(node: LocalNode, partner: LocalNode) -> list[tuple[str, str]]:
        listed = node.client.paired_calls(partner.name, time.strftime("%Y-%m-%d", time.gmtime(start_s)))
        return [(call["outcome_text"], call["side_text"]) for call in listed]

    expected = [
        (f"only at {sender.name}", ""),
        ("paired by Call-ID", f"likely on {receiver.name}'s side"),
        ("paired by Call-ID", ""),
    ]
    until(lambda: texts(sender, receiver) == expected, f"{sender.name} to pair the calls")
    held(f"{receiver.name} gets the same result", texts(receiver, sender) == expected)
    screen.say(f"{sender.name:<6} ledgerctl pairs {receiver.name}")
    for line in filter(None, _ledgerctl(sender, "pairs", receiver.name).splitlines()):
        screen.say(f"  {line}")
    screen.say(f"{receiver.name} gets the same result; the other members cannot tell which calls these are")


def _cdr(number: int, start_s: int) -> dict[str, str]:
    times = {"start_time": str(start_s), "end_time": str(start_s + TALK_S)}
    return {"call_id": f"between-{number}@demo.example", "from_tag": "1", "sip_code": "200", **times}


def _ledgerctl(node: LocalNode, *arguments: str) -> str:
    done = run_module("ledgerd.cli.ledgerctl", *arguments, "--home", str(node.place.home))
    held(f"{node.name} runs ledgerctl {arguments[0]} {done.stderr}".strip(), done.returncode == 0)
    return done.stdout
