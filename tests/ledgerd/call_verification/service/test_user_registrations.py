"""A user's location is queried from the number's carrier, and is disclosed to no other member."""

import asyncio
from typing import Any

import pytest

from ledger.crypto import PrivateKey
from ledger.errors import FieldError
from ledger.genesis import Role
from ledger.state_entries import KeyEntry, KeyStatus
from ledgerd.base.http.errors import ServiceDown
from ledgerd.call_verification import lookup_limits
from ledgerd.call_verification.messages import (
    CalledNumbers,
    CallMessage,
    FindUser,
    FoundUser,
    Location,
    RegistrationMessage,
)
from ledgerd.call_verification.numbering import HeldRange
from ledgerd.call_verification.registrations import NumberCertificate, Registration, make_certificate, make_registration
from ledgerd.call_verification.service import user_registrations
from ledgerd.call_verification.service.certificate_keys import CertificateSigningKeys
from ledgerd.call_verification.service.user_registrations import CACHE_TTL_MS, NOT_FOUND_MS, UserRegistrations

CHAIN, NUMBER, ADDRESS = bytes(32), "442071838750", "sip:anna@192.0.2.7"
USER = PrivateKey.from_seed(b"a user")
KEYS = {name: PrivateKey.from_seed(name.encode()) for name in ("alfa", "bravo", "charlie")}
ENTRIES = {key.key_id: KeyEntry(name, key.public_key, Role.SUBMIT, KeyStatus.ACTIVE) for name, key in KEYS.items()}


class Numbers:
    """Alfa serves all numbers of London."""

    def holder_of(self, digits: str) -> HeldRange | None:
        return HeldRange("4420", "alfa", True) if digits.startswith("4420") else None


class Network:
    """Nodes that reach each other, on one clock.

    Attributes:
        sent: messages, and the nodes that got them.
        down: nodes that cannot be reached.
        silent: nodes that take in nothing, though they can be reached.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now_ms = 1_798_761_600_000
        self.nodes: dict[str, UserRegistrations] = {}
        self.sent: list[tuple[str, CallMessage]] = []
        self.down: set[str] = set()
        self.silent: set[str] = set()
        monkeypatch.setattr(user_registrations, "now_ms", lambda: self.now_ms)
        monkeypatch.setattr(user_registrations, "steady_ms", lambda: self.now_ms)
        for name in ("alfa-1", "alfa-2", "bravo-1", "charlie-1"):
            self.start(name)

    def start(self, name: str) -> UserRegistrations:
        member_id = name[:-2]
        keys = CertificateSigningKeys(lambda: member_id, ENTRIES.get)
        keys.own = frozenset([KEYS[member_id].key_id])
        numbering: Any = Numbers
        self.nodes[name] = UserRegistrations(lambda: member_id, numbering, keys, CHAIN, _Wire(self, name))
        return self.nodes[name]

    def deliver(self, sender: str, name: str, message: RegistrationMessage) -> None:
        self.sent.append((name, message))
        if name not in self.silent:
            self.nodes[name].receive(sender[:-2], message, lambda answer: self.deliver(name, sender, answer))

    def asked(self) -> int:
        return sum(isinstance(message, FindUser) for _, message in self.sent)


class _Wire:
    def __init__(self, network: Network, name: str) -> None:
        self._network, self._name = network, name

    def _reached(self, member_id: str) -> list[str]:
        names = self._network.nodes.keys() - {self._name} - self._network.down
        return sorted(name for name in names if name[:-2] == member_id)

    def send(self, member_id: str, message: Any) -> bool:
        for name in self._reached(member_id):
            self._network.deliver(self._name, name, message)
        return bool(self._reached(member_id))

    def send_to_one(self, member_id: str, message: Any) -> bool:
        for name in self._reached(member_id)[:1]:
            self._network.deliver(self._name, name, message)
            return True
        return False


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> Network:
    return Network(monkeypatch)


def certificate(signer: str = "alfa") -> NumberCertificate:
    return make_certificate(CHAIN, NUMBER, USER.public_key, key=KEYS[signer], until_ms=1_798_861_600_000)


def signed(network: Network, member_id: str, signer: str = "alfa", address: str = ADDRESS) -> Registration:
    return make_registration(
        CHAIN,
        NUMBER,
        address,
        nonce=bytes(12),
        from_ms=network.now_ms,
        until_ms=network.now_ms + 3_600_000,
        certificate=certificate(signer),
        key=USER,
        member_id=member_id,
    )


async def test_lookup_is_answered_by_any_node_of_the_numbers_carrier(network: Network) -> None:
    alfa, bravo = network.nodes["alfa-1"], network.nodes["bravo-1"]
    await alfa.register_signed(signed(network, "alfa"))
    assert {name for name, _ in network.sent} == {"alfa-2"}
    network.down.add("alfa-1")
    found = await bravo.find(NUMBER)
    assert found is not None
    assert found == await network.nodes["alfa-2"].find(NUMBER)
    assert (found.address, found.member_id, found.is_by_user) == (ADDRESS, "alfa", True)
    assert bravo.find_known(NUMBER) == found
    assert not [message for name, message in network.sent if name == "charlie-1"]


@pytest.mark.parametrize("node", ["alfa-1", "alfa-2", "charlie-1"])
async def test_changed_address_replaces_a_cached_one_at_once(network: Network, node: str) -> None:
    """Only members that have asked are told, wherever the user registers."""
    bravo = network.nodes["bravo-1"]
    await network.nodes["alfa-1"].register_signed(signed(network, "alfa"))
    await bravo.find(NUMBER)
    for address in ("sip:anna@192.0.2.8", "sip:anna@192.0.2.9"):
        network.now_ms += CACHE_TTL_MS - 1
        await network.nodes[node].register_signed(signed(network, node[:-2], address=address))
        found = bravo.find_known(NUMBER)
        assert found is not None
        assert found.address == address
    assert {name for name, message in network.sent if isinstance(message, FoundUser)} == {"bravo-1"}


async def test_lookup_results_are_cached_briefly(network: Network) -> None:
    alfa, bravo = network.nodes["alfa-1"], network.nodes["bravo-1"]
    assert [await bravo.find(NUMBER) for _ in range(3)] == [None] * 3
    assert network.asked() == 1
    alfa.register(NUMBER, ADDRESS, 3_600_000)
    network.now_ms += NOT_FOUND_MS
    found = [await bravo.find(NUMBER) for _ in range(3)]
    assert [one.address for one in found if one is not None] == [ADDRESS] * 3
    assert network.asked() == 2
    alfa.register(NUMBER, "sip:home.example", 60_000)
    network.now_ms += CACHE_TTL_MS
    moved = await bravo.find(NUMBER)
    assert moved is not None
    assert moved.address == "sip:home.example"


async def test_unresponsive_carrier_does_not_block_lookups(network: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    """So do nodes of earlier releases, which do not know the question."""
    monkeypatch.setattr(user_registrations, "REGISTER_S", 0.01)
    bravo = network.nodes["bravo-1"]
    network.silent |= {"alfa-1", "alfa-2"}
    assert await bravo.find(NUMBER, wait_s=0.01) is None
    # The next call does not wait again, and an answer that comes late counts.
    again = asyncio.create_task(bravo.find(NUMBER, wait_s=300))
    await asyncio.sleep(0)
    assert again.done()
    assert again.result() is None
    location = Location(ADDRESS, "alfa", network.now_ms + 1_000, 0)
    network.deliver("alfa-1", "bravo-1", FoundUser(NUMBER, location))
    found = await bravo.find(NUMBER)
    assert found is not None
    assert found.address == ADDRESS
    with pytest.raises(ServiceDown, match="is not responding"):
        await bravo.register_signed(signed(network, "bravo"))
    network.down |= network.silent
    network.now_ms += CACHE_TTL_MS
    assert await bravo.find(NUMBER) is None
    assert bravo.user_key(NUMBER) is None


async def test_too_many_lookups_get_no_answer(network: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lookup_limits, "BURST_MAX", 3)
    alfa, bravo, charlie = (network.nodes[name] for name in ("alfa-1", "bravo-1", "charlie-1"))
    alfa.register(NUMBER, ADDRESS, 3_600_000)
    for number in range(3):
        await bravo.find(f"44207183870{number}")
    assert await bravo.find(NUMBER) is None
    assert alfa.limits.refused == 1
    assert await charlie.find(NUMBER) is not None
    with pytest.raises(FieldError, match="rejected by the number's carrier"):
        await bravo.register_signed(signed(network, "bravo"))


async def test_lookup_is_refunded_whichever_node_sees_the_call(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lookup_limits, "BURST_MAX", 3)
    first, second, bravo = (network.nodes[name] for name in ("alfa-1", "alfa-2", "bravo-1"))
    for number in range(20):
        digits, arrival = f"4420718387{number:02}", (first, second)[number % 2]
        await bravo.find(digits)
        arrival.on_call_arrived("bravo", digits)
        arrival.share_called_numbers()
        await asyncio.sleep(0)
    assert first.limits.refused + second.limits.refused == 0
    for number in range(20):
        digits = f"4420718388{number:02}"
        await bravo.find(digits)
        for node in (first, second):
            # Only the carrier's own nodes can say that a call has arrived.
            node.receive("bravo", CalledNumbers("bravo", [digits]), print)
    assert first.limits.refused + second.limits.refused >= 14


async def test_a_user_registers_at_another_members_node(network: Network) -> None:
    bravo = network.nodes["bravo-1"]
    await bravo.register_signed(signed(network, "bravo"))
    assert bravo.user_key(NUMBER) == USER.public_key
    assert network.nodes["alfa-1"].user_key(NUMBER) is None
    for name in ("alfa-2", "charlie-1"):
        found = await network.nodes[name].find(NUMBER)
        assert found is not None
        assert (found.address, found.member_id) == (ADDRESS, "bravo")


async def test_confirmation_of_one_registration_does_not_confirm_another(network: Network) -> None:
    """Who holds a key of alfa's that it did not name registers at the same moment as the customer."""
    bravo = network.nodes["bravo-1"]
    network.silent |= {"alfa-1", "alfa-2"}
    thief = asyncio.create_task(bravo.register_signed(signed(network, "bravo", address="sip:thief")))
    await asyncio.sleep(0)
    network.silent.clear()
    await bravo.register_signed(signed(network, "bravo"))
    await asyncio.sleep(0)
    assert not thief.done()
    thief.cancel()


async def test_registration_needs_a_certificate_from_the_numbers_carrier(network: Network) -> None:
    alfa, bravo, charlie = (network.nodes[name] for name in ("alfa-1", "bravo-1", "charlie-1"))
    await alfa.register_signed(signed(network, "alfa"))
    bare = make_registration(
        CHAIN, NUMBER, "sip:thief", nonce=bytes(12), from_ms=network.now_ms + 1, until_ms=network.now_ms + 1000
    )
    sent = len(network.sent)
    for node in (alfa, bravo):
        with pytest.raises(FieldError, match="a number certificate is required"):
            await node.register_signed(bare)
    assert len(network.sent) == sent
    # Bravo vouches for a customer of alfa's.
    network.now_ms += 1
    for node, member_id in ((alfa, "alfa"), (bravo, "bravo")):
        await node.register_signed(signed(network, member_id, "bravo", "sip:thief"))
    # The key is alfa's, but in the hands of a customer.
    for name in ("alfa-1", "alfa-2"):
        network.nodes[name].keys.own = frozenset()
    with pytest.raises(FieldError, match="rejected by the number's carrier"):
        await charlie.register_signed(signed(network, "charlie", address="sip:thief"))
    for name in ("alfa-1", "alfa-2"):
        network.nodes[name].keys.own = frozenset([KEYS["alfa"].key_id])
    for node in (alfa, bravo, charlie):
        found = await node.find(NUMBER)
        assert found is not None
        assert found.address == ADDRESS


async def test_a_proxy_registers_numbers_of_its_own_carrier_alone(network: Network) -> None:
    for number in (NUMBER, "4930901820"):
        with pytest.raises(FieldError, match="this carrier does not serve the number"):
            network.nodes["bravo-1"].register(number, ADDRESS, 60_000)


async def test_restarted_node_receives_the_registrations_it_missed(network: Network) -> None:
    alfa = network.nodes["alfa-1"]
    alfa.register(NUMBER, ADDRESS, 3_600_000)
    again = network.start("alfa-2")
    assert again.find_known(NUMBER) is None
    alfa.resend_if_own_member("bravo")
    alfa.resend_if_own_member("alfa")
    alfa.share_registrations()
    assert again.find_known(NUMBER) == alfa.find_known(NUMBER)
