"""What no fault and no flood may cost those who have no part in it."""

import asyncio
from collections.abc import Callable, Iterator

import pytest
from msgspec.structs import replace

from ledger.crypto import PrivateKey
from ledgerd.call_verification.messages import (
    ConfirmationStatus,
    NumberAnswer,
    NumberAnswers,
    NumberQuestion,
)
from ledgerd.call_verification.service import call_messenger
from ledgerd.call_verification.service.call_messenger import CallMessenger
from p2p import limits
from p2p.call_key_certificates import call_key_digest
from p2p.call_messages import (
    CallKeyCertificate,
    Cards,
    GetNotices,
    MemberNoticeDigests,
    MemberNoticeGroups,
    Notice,
    NoticeDigests,
    Notices,
    Reaches,
    Sealed,
)
from p2p.messages import decode_message
from p2p.notices import notice_digest
from tests.ledgerd.node.core.call_network import START_MS, Network, VirtualNode, call

CHAIN_ID = bytes(32)
QUESTION = NumberQuestion("442079460101", 7, None)
Make = Callable[..., Network]


@pytest.fixture
def make() -> Iterator[Make]:
    """Return a function that makes a network of members' nodes with these links; time has passed on it."""
    made: list[Network] = []

    def network(*members: str, links: str) -> Network:
        made.append(Network(*members))
        for link in links.split():
            made[-1].connect(int(link[0]), int(link[1]))
        made[-1].deliver()
        made[-1].pass_time(2)
        return made[-1]

    yield network
    for each in made:
        each.close()


def signed_card(node: VirtualNode, **fields: object) -> CallKeyCertificate:
    bare = CallKeyCertificate(
        node.key.key_id, PrivateKey.generate().public_key, START_MS, START_MS + 3_600_000, bytes(64)
    )
    bare = replace(bare, **fields)
    return replace(bare, signature=node.key.sign(call_key_digest(CHAIN_ID, bare)))


def signed_notice(node: VirtualNode, name: int, **fields: object) -> Notice:
    bare = Notice(node.key.key_id, name.to_bytes(16, "little"), START_MS, START_MS + 3_600_000, b"", bytes(64))
    bare = replace(bare, **fields)
    return replace(bare, signature=node.key.sign(notice_digest(CHAIN_ID, bare)))


def test_messages_are_spread_over_a_members_reachable_nodes(make: Make) -> None:
    network = make("alba", "bora", "bora", links="01 02 12")
    one, *others = network.nodes
    for number in range(50):
        assert one.wire.send_to_one("bora", call(number))
    network.deliver()
    assert sum(len(other.heard) for other in others) == 50
    assert all(other.heard for other in others)
    network.cut(0, 1)
    network.cut(1, 2)
    network.pass_time(1)
    assert one.wire.send_to_one("bora", call(50))
    network.deliver()
    assert others[1].heard[-1] == ("alba", call(50))
    network.cut(0, 2)
    assert not one.wire.send_to_one("bora", call(51))


def test_a_flood_of_one_member_is_not_noticed_by_others(make: Make) -> None:
    network = make("alba", "evil", "cima", links="01 02 12")
    victim, evil, other = network.nodes
    network.pass_time(1)
    taken = 0
    for number in range(20_000):
        sealed = evil.wire._keys.encrypt(b"junk", victim.wire._keys.card, now_ms=network.now_ms)
        taken += victim.take(evil, sealed)
        if number % 1_000 == 0:
            assert other.wire.send("alba", call(number))
            network.deliver()
    assert taken <= limits.CALL_MESSAGES_BURST_MAX
    assert [member_id for member_id, _ in victim.heard] == ["cima"] * 20
    assert victim.rejected == []


def test_flooding_through_a_peer_is_throttled_at_that_peer(make: Make) -> None:
    network = make("alba", "evil", "cima", links="01 12")
    _, between, addressee = network.nodes
    evil = network.nodes[0]
    card = addressee.wire._keys.card
    for _ in range(3_000):
        between.take(evil, evil.wire._keys.encrypt(b"junk", card, now_ms=network.now_ms))
    assert len(network.under_way) <= limits.RELAYED_BURST_MAX
    network.deliver()
    assert between.wire.send("cima", call(1))
    network.deliver()
    assert addressee.heard == [("evil", call(1))]


def test_relaying_peer_cannot_read_alter_or_replay_a_message(make: Make) -> None:
    network = make("alba", "bora", "cima", links="01 12")
    one, between, other = network.nodes
    assert one.wire.send("cima", call(1))
    (_, _, frame) = network.under_way.popleft()
    sealed = decode_message(frame)
    assert isinstance(sealed, Sealed)
    assert call(1).caller.encode() not in frame
    own_id = between.key.key_id
    for changed in (
        replace(sealed, text=bytes(144)),
        replace(sealed, number=sealed.number + 7),
        replace(sealed, sender=own_id),
        sealed,
        sealed,
    ):
        other.take(between, changed)
    assert other.heard == [("alba", call(1))]
    assert other.rejected == []
    assert other.wire.dropped == {"forged": 2, "unknown key": 1, "replayed": 1}


def test_relayed_message_is_not_relayed_again(make: Make) -> None:
    network = make("alba", "bora", "cima", "dora", links="01 12 23")
    sealed = Sealed(network.nodes[0].key.key_id, network.nodes[3].key.key_id, bytes(20), bytes(20), 0, bytes(144))
    network.nodes[2].take(network.nodes[1], sealed)
    assert list(network.under_way) == []
    assert not network.nodes[0].wire.send("dora", call(1))


def test_node_detects_a_lost_message(make: Make) -> None:
    network = make("alba", "bora", links="01")
    one, other = network.nodes
    network.pass_time(5)
    assert other.wire.has_all_messages("alba")
    one.wire.send("bora", call(1))
    network.under_way.clear()
    one.wire.send("bora", call(2))
    network.deliver()
    assert (len(other.heard), other.wire.has_all_messages("alba")) == (1, False)
    network.pass_time(61)
    assert other.wire.has_all_messages("alba")


def test_late_message_is_dropped_and_counted_as_missing(make: Make) -> None:
    """Its messages are dropped, and nothing is concluded from that."""
    network = make("alba", "bora", links="01")
    one, other = network.nodes
    network.pass_time(5)
    assert other.wire.has_all_messages("alba")
    late = one.wire._keys.encrypt(b"", other.wire._keys.card, now_ms=network.now_ms - 61_000)
    other.take(one, late)
    assert (other.wire.dropped["late"], other.wire.has_all_messages("alba")) == (1, False)


async def run_for_a_moment(wire: CallMessenger) -> None:
    running = asyncio.create_task(wire.run())
    await asyncio.sleep(0)
    running.cancel()
    await asyncio.wait([running])


def test_silence_means_nothing_while_a_node_of_the_member_is_away(make: Make) -> None:
    """Its proxy goes on without it, and announces no calls."""
    network = make("alba", "alba", "bora", links="02 12")
    one, _, other = network.nodes
    assert other.wire.is_reachable("alba")
    network.cut(1, 2)
    assert not other.wire.is_reachable("alba")
    network.connect(1, 2)
    network.deliver()
    network.pass_time(1)
    assert other.wire.is_reachable("alba")
    asyncio.run(run_for_a_moment(one.wire))
    network.deliver()
    network.cut(0, 2)
    network.pass_time(30)
    assert not other.wire.is_reachable("alba")


def test_certificate_of_a_rotated_node_key_is_replaced(make: Make) -> None:
    network = make("alba", "bora", links="01")
    one, other = network.nodes
    early, late = one.key, PrivateKey.from_seed(b"next")
    network.keys[late.key_id] = replace(network.keys[early.key_id], public_key=late.public_key)
    one.key = late
    one.wire.tick()
    network.deliver()
    cards = other.wire._cards.valid_certificates_of("alba", wall_ms=network.now_ms)
    assert [card.key_id for card in cards] == [late.key_id]


def test_a_restart_with_a_clock_that_was_set_back(make: Make) -> None:
    """Others have a later card of this node, whose key is gone."""
    network = make("alba", "bora", links="01")
    network.now_ms -= 30_000
    network.restart(1)
    network.deliver()
    network.now_ms += 60_000
    network.pass_time(1)
    assert network.nodes[0].wire.send("bora", call(1, network.now_ms))
    network.deliver()
    assert network.nodes[1].heard == [("alba", call(1, network.now_ms))]


@pytest.mark.parametrize(
    "fields",
    [
        {"signature": bytes(64)},
        {"until_ms": START_MS + 2 * limits.CARD_LIFE_MS_MAX},
        {"until_ms": START_MS - 1},
        {"call_key": b"\2" + b"\xff" * 32},
    ],
)
def test_forged_certificate_penalises_its_sender(make: Make, fields: dict[str, object]) -> None:
    network = make("alba", "bora", "cima", links="01 12")
    one, other, third = network.nodes
    card = signed_card(third, from_ms=network.now_ms, **fields)
    other.take(one, Cards([replace(card, **{k: v for k, v in fields.items() if k == "signature"})]))
    assert [peer_id for peer_id, _ in other.rejected] == [one.key.key_id]
    assert other.wire._cards.latest_certificate_of(third.key.key_id) == third.wire._keys.card


def test_certificate_flood_is_throttled_and_not_relayed(make: Make) -> None:
    network = make("alba", "evil", "cima", links="01 02")
    victim, evil, _ = network.nodes
    for number in range(200):
        victim.take(evil, Cards([signed_card(evil, from_ms=network.now_ms + number)]))
    to_evil = [decode_message(frame) for _, addressee, frame in network.under_way if addressee == evil.peer_id]
    assert len(network.under_way) - len(to_evil) < limits.CARDS_BURST_MAX
    # It may have begun anew, once.
    assert [type(message) for message in to_evil] == [Cards, Reaches, NoticeDigests]
    network.deliver()
    assert network.nodes[2].wire.send("alba", call(1))
    network.deliver()
    assert victim.heard == [("cima", call(1))]


def test_notice_storage_is_limited_per_member(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "NOTICES_BYTES_PER_MEMBER", 10 * (limits.NOTICE_OVERHEAD_BYTES + 4))
    network = make("alba", "evil", "cima", links="01 02 12")
    victim, evil, other = network.nodes
    for number in range(0, 64, 32):
        notices = [signed_notice(evil, n, raw=b"junk") for n in range(number, number + 32)]
        victim.take(evil, Notices(notices, 0))
    assert len(victim.published) == 10
    assert [evil.wire.publish_notice(b"%04d" % n, until_ms=START_MS + 60_000) for n in range(11)] == [True] * 10 + [
        False
    ]
    assert other.wire.publish_notice(b"here", until_ms=START_MS + 60_000)
    network.deliver()
    assert victim.published[-1] == ("cima", b"here")


def test_republished_notice_replaces_the_one_with_the_same_name(make: Make) -> None:
    network = make("alba", "bora", links="01")
    one, other = network.nodes
    for raw in (b"here", b"there"):
        assert one.wire.publish_notice(raw, until_ms=START_MS + 60_000, name=bytes(16))
    network.deliver()
    assert other.published == [("alba", b"here"), ("alba", b"there")]
    assert len(other.wire._notices) == 1
    late = [("alba", b"there")]
    network.restart(1)
    network.deliver()
    network.pass_time(1)
    assert other.published == late
    network.pass_time(130)
    assert len(other.wire._notices) == len(one.wire._notices) == 0


@pytest.mark.parametrize("fields", [{"signature": bytes(64)}, {"until_ms": START_MS + limits.NOTICE_LIFE_MS_MAX + 1}])
def test_forged_notice_penalises_its_sender(make: Make, fields: dict[str, object]) -> None:
    network = make("alba", "bora", links="01")
    one, other = network.nodes
    notice = signed_notice(one, 1, **fields)
    other.take(one, Notices([replace(notice, **fields)], 0))
    assert [peer_id for peer_id, _ in other.rejected] == [one.key.key_id]
    assert other.published == []


def test_responses_to_a_flood_of_notice_requests_are_limited(make: Make) -> None:
    network = make("alba", "evil", links="01")
    one, evil = network.nodes
    one.wire.publish_notice(b"here", until_ms=START_MS + 60_000, name=bytes(16))
    network.deliver()
    for _ in range(100):
        one.take(evil, GetNotices([MemberNoticeGroups("alba", [0] * 64), MemberNoticeGroups("nobody", [1])]))
    assert len(network.under_way) <= limits.NOTICE_ANSWERS_BURST_MAX
    assert not evil.take(VirtualNode(network, one.key, "gone"), Reaches([bytes(20)]))


def test_flood_of_digests_and_reachability_updates_is_throttled(make: Make) -> None:
    network = make("alba", "evil", "cima", links="01 02")
    victim, evil, _ = network.nodes
    said = NoticeDigests([MemberNoticeDigests("cima", 64, bytes(range(1, 129)) * 4)])
    for _ in range(100):
        victim.take(evil, said)
        victim.wire.tick()
        network.now_ms += 10
    asked = [decode_message(frame) for _, addressee, frame in network.under_way if addressee == evil.key.key_id]
    assert sum(isinstance(message, GetNotices) for message in asked) <= 2
    for _ in range(limits.CALL_MESSAGES_BURST_MAX + 100):
        victim.take(evil, Reaches([]))
    assert victim.wire.dropped["too many"] >= 50
    network.under_way.clear()
    assert network.nodes[2].wire.send("alba", call(1))
    network.deliver()
    assert victim.heard == [("cima", call(1))]


def test_removed_member_loses_its_notices_and_becomes_unreachable(make: Make) -> None:
    network = make("alba", "bora", links="01")
    one, other = network.nodes
    one.wire.publish_notice(b"here", until_ms=START_MS + 3_600_000)
    network.deliver()
    del network.keys[one.key.key_id]
    network.pass_time(64)
    assert (len(other.wire._notices), other.wire.send("alba", call(1)), other.wire.is_reachable("alba")) == (
        0,
        False,
        False,
    )


def test_suspended_node_treats_members_as_unreachable_for_a_while(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    network = make("alba", "bora", links="01")
    network.pass_time(5)
    assert network.nodes[1].wire.has_all_messages("alba")
    monkeypatch.setattr(call_messenger, "now_ms", lambda: network.now_ms + 20_000)
    network.nodes[1].wire.tick()
    assert not network.nodes[1].wire.is_reachable("alba")
    network.pass_time(20)
    assert network.nodes[1].wire.has_all_messages("alba")


def test_member_can_query_its_own_nodes(make: Make) -> None:
    network = make("alba", "alba", "bora", links="01 02 12")
    answers: list[ConfirmationStatus] = []

    def ask(node: VirtualNode, member_id: str) -> None:
        node.wire.ask(member_id, QUESTION, lambda answer: answers.append(answer.statement))

    assert network.nodes[2].wire.has_all_messages("bora")
    ask(network.nodes[2], "bora")
    assert answers == [ConfirmationStatus.DENIED]
    one, other = network.nodes[:2]
    other.wire.on_questions = lambda _member_id, message, reply: reply(
        NumberAnswers(message.request_id, [NumberAnswer(ConfirmationStatus.UNKNOWN, None)])
    )
    network.pass_time(10)
    ask(one, "alba")
    assert len(answers) == 1
    network.deliver()
    assert answers == [ConfirmationStatus.DENIED, ConfirmationStatus.UNKNOWN]
    network.cut(0, 1)
    network.cut(1, 2)
    assert not one.wire.has_all_messages("alba")
    assert not other.wire.is_reachable("")


def test_lost_and_restarted_nodes_trigger_their_callbacks(make: Make) -> None:
    network = make("alba", "bora", "cima", links="01 12")
    told: list[str] = []
    wire = network.nodes[0].wire
    wire.on_node_lost, wire.on_node_restarted = lambda: told.append("lost"), told.append
    # A key that is replaced because it is due is no new beginning.
    network.now_ms += 24 * 3_600_000
    network.pass_time(1)
    assert set(told) == {"lost"}
    network.pass_time(40)
    told.clear()
    network.restart(2)
    network.deliver()
    assert told == ["cima"]
    network.cut(0, 1)
    network.pass_time(1)
    assert told == ["cima", "lost"]


def test_reconnected_node_receives_everything_at_once(make: Make) -> None:
    network = make("alba", "bora", "cima", links="01 12")
    one, between, other = network.nodes
    other.wire.publish_notice(b"here", until_ms=START_MS + 60_000)
    network.deliver()
    network.forget(0)
    network.deliver()
    for node, message in ((between, call(1)), (other, call(2))):
        assert node.wire.send("alba", message)
        assert one.wire.send(node.member_id, message)
    network.deliver()
    assert one.heard == [("bora", call(1)), ("cima", call(2))]
    assert (between.heard, other.heard) == ([("alba", call(1))], [("alba", call(2))])
    network.pass_time(2)
    assert one.published == [("cima", b"here")]


def test_unsent_message_is_detected_as_missing(make: Make) -> None:
    network = make("alba", "bora", links="01")
    one, other = network.nodes
    network.pass_time(5)
    network.cut(0, 1)
    assert not one.wire.send("bora", call(1))
    network.connect(0, 1)
    network.pass_time(10)
    assert (other.wire.is_reachable("alba"), other.wire.has_all_messages("alba")) == (True, False)
    network.pass_time(61)
    assert other.wire.has_all_messages("alba")


def test_lagging_node_does_not_claim_to_have_all_messages(make: Make) -> None:
    network = make("alba", "bora", links="01")
    network.pass_time(5)
    other = network.nodes[1]
    assert other.wire.has_all_messages("alba")
    other.behind_blocks = 1_000
    assert not other.wire.has_all_messages("alba")
