"""Which node is asked when."""

from ledgerd.agent.delivery.node_selection import RECHECK_DELAY_MS, NodeSelector

A, B = "http://a:8080", "http://b:8080"


def test_the_node_that_answered_is_asked_again() -> None:
    targets = NodeSelector([A + "/", B], lambda: 0.0)
    assert targets.choose(0) == (A, 0)
    assert targets.note_failure(A, 0)
    assert targets.choose(0) == (B, 0)
    targets.note_success(B)
    assert targets.choose(10**9) == (B, 0)
    assert targets.failure_counts == {A: 1, B: 0}


def test_backoff_doubles_up_to_its_limit_with_half_jitter() -> None:
    for chance, share in ((0.0, 1), (0.999999, 2)):
        targets = NodeSelector([A], lambda chance=chance: chance)
        now_ms, waits = 0, []
        for _ in range(10):
            assert targets.note_failure(A, now_ms)
            assert not targets.note_failure(A, now_ms), "several at once are one"
            _, wait_ms = targets.choose(now_ms)
            waits.append(wait_ms)
            now_ms += wait_ms
        doubled = [min(200 * 2**step, 15_000) for step in range(10)]
        assert [abs(wait - most * share // 2) <= 1 for wait, most in zip(waits, doubled, strict=True)] == [True] * 10


def test_shortest_backoff_is_chosen_when_all_nodes_fail() -> None:
    targets = NodeSelector([A, B], lambda: 0.0)
    now_ms = 0
    for _ in range(3):
        assert targets.note_failure(A, now_ms)
        now_ms += 15_000
    assert targets.note_failure(A, now_ms)
    assert targets.note_failure(B, now_ms)
    assert targets.choose(now_ms) == (B, 100)
    assert targets.choose(now_ms + 15_000) == (A, 0)


def test_ledger_is_offline_only_while_every_node_is_failing() -> None:
    targets = NodeSelector([A, B], lambda: 0.0)
    assert not targets.is_offline
    assert targets.note_failure(A, 0)
    assert not targets.is_offline
    assert targets.note_failure(B, 0)
    assert targets.is_offline
    targets.note_success(B)
    assert not targets.is_offline


def test_failed_node_is_rechecked_periodically() -> None:
    targets = NodeSelector([A, B], lambda: 0.0)
    assert targets.note_failure(A, 0, is_refusing=True)
    assert targets.nodes_to_check(RECHECK_DELAY_MS) == {}, "not so soon"
    assert targets.nodes_to_check(RECHECK_DELAY_MS + 100) == {A: True}
    assert targets.note_failure(A, RECHECK_DELAY_MS + 100)
    assert targets.nodes_to_check(RECHECK_DELAY_MS + 200) == {}
    assert targets.nodes_to_check(3 * RECHECK_DELAY_MS) == {A: False}
    assert targets.note_failure(B, 3 * RECHECK_DELAY_MS)
    assert targets.nodes_to_check(9 * RECHECK_DELAY_MS) == {}, "both are asked anyway"
    targets.note_success(B)
    targets.note_success(A)
    assert (targets.failure_counts, targets.nodes_to_check(9 * RECHECK_DELAY_MS)) == ({A: 0, B: 0}, {})
    assert targets.choose(9 * RECHECK_DELAY_MS) == (B, 0), "who is back takes nobody's place"
