"""One duplicate connection is normal; a series of them shows a second node with the same key."""

from p2p.farewells import DISPLACED_MIN, DISPLACED_WITHIN_S, Farewells
from p2p.messages import Close, CloseCode

DUPLICATE = Close(CloseCode.DUPLICATE, "duplicate connection")


def test_only_repeated_duplicates_at_one_peer_show_a_second_node():
    farewells = Farewells()
    for number in range(20):
        farewells.note_close(bytes([number]), DUPLICATE, now_s=0)
        farewells.note_close(b"restarting", Close(CloseCode.SHUTDOWN, ""), now_s=0)
    assert not farewells.is_key_in_use_elsewhere(now_s=1)
    for _ in range(DISPLACED_MIN):
        farewells.note_close(b"partner", DUPLICATE, now_s=1)
    assert farewells.is_key_in_use_elsewhere(now_s=2)
    assert not farewells.is_key_in_use_elsewhere(now_s=2 + DISPLACED_WITHIN_S)


def test_duplicates_after_a_silent_loss_show_no_second_node():
    """Duplicate connections after a silently lost one are not reported as a second node with the same key.

    The end that notices the loss first dials again, and is refused until the other end notices too.
    """
    farewells = Farewells()
    for outage_s in range(0, 100, 25):
        farewells.note_dead_connection(b"partner", "beta", now_s=outage_s)
        for attempt in range(8):
            farewells.note_close(b"partner", DUPLICATE, now_s=outage_s + 2 * attempt)
            farewells.note_repeated("beta", now_s=outage_s + 2 * attempt)
        assert not farewells.is_key_in_use_elsewhere(now_s=outage_s + 16)
        assert farewells.copied_members(now_s=outage_s + 16) == ()


def test_only_repeated_losses_of_one_members_connection_are_reported():
    farewells = Farewells()
    for now_s, member in enumerate(["beta", "gamma", "delta", "beta"]):
        farewells.note_lost_connection(member, now_s=10 * now_s)
    assert farewells.reconnecting_members(now_s=40) == ()
    farewells.note_lost_connection("beta", now_s=40)
    assert farewells.reconnecting_members(now_s=41) == ("beta",)
    assert farewells.reconnecting_members(now_s=200) == ()
