"""Waiting until records are final."""

from typing import Any

import pytest

from ledgerd.client.errors import WaitTimeout, WrongArgument
from ledgerd.client.node_requests import Request
from ledgerd.client.outcome import SubmitResult
from ledgerd.client.submission import STATES, wait_for
from tests.ledgerd.client.network import Network

URL = "http://a:1"


class Ledger:
    """A node where transaction N is final after N seconds; odd records of it do not count."""

    def __init__(self) -> None:
        self.preferences: set[str] = set()
        self.network = Network({URL: self.answer})

    def answer(self, request: Request) -> tuple[int, Any]:
        ids = request.path.partition("tx_ids=")[2].split(",")
        assert len(ids) <= 64
        self.preferences.add(request.prefer)
        promises = [
            {"tx_id": one, "state": "final" if int(one) <= self.network.now else "stored", "void": [1, 3]}
            for one in ids
        ]
        return 200, {"promises": promises}

    def wait(self, handed: list[SubmitResult], state: str = "final", timeout_s: float | None = 600) -> list[str]:
        network = self.network
        nodes = network.client_of()
        return network.run(
            wait_for(nodes, handed, state, timeout_s=timeout_s, request_timeout_s=30, now_s=lambda: network.now)
        )


def test_wait_returns_a_separate_state_for_each_record() -> None:
    handed = [
        SubmitResult("stored", "5", 0),
        SubmitResult("stored", "5", 1),
        SubmitResult("refused"),
        SubmitResult("already stored", "9", 2),
    ]
    ledger = Ledger()
    assert ledger.wait(handed) == ["final", "void", "refused", "final"]
    assert 9 <= ledger.network.now < 12


@pytest.mark.parametrize(
    ("state", "timeout_s", "preference"), [("final", 600, "wait=1"), ("stored", 600, ""), ("final", 0.5, "")]
)
def test_node_is_asked_to_hold_the_request_only_for_finality_and_within_the_timeout(state, timeout_s, preference):
    ledger = Ledger()
    ledger.wait([SubmitResult("stored", "5", 0)], state, timeout_s)
    assert ledger.preferences == {preference}


def test_final_records_are_not_polled_again() -> None:
    ledger = Ledger()
    assert ledger.wait([SubmitResult("stored", str(number), 0) for number in range(200)]) == ["final"] * 200
    _, last = ledger.network.asked[-1]
    assert last.endswith("199")
    assert "=0," not in last


def test_timeout_reports_progress() -> None:
    assert Ledger().wait([SubmitResult("stored", "1", 0), SubmitResult("stored", "999", 0)], timeout_s=10) == [
        "final",
        "stored",
    ]
    assert Ledger().wait([SubmitResult("stored", "999", 0)], "stored") == ["stored"]
    assert Ledger().wait([]) == []


def test_default_timeout_raises_an_error_if_records_are_not_final() -> None:
    """It said "accepted", which programs took for final."""
    with pytest.raises(TimeoutError, match="1 of 2 records are not final after 30 s") as caught:
        Ledger().wait([SubmitResult("stored", "1", 0), SubmitResult("stored", "999", 0)], timeout_s=None)
    assert isinstance(caught.value, WaitTimeout)
    assert caught.value.states == ("final", "stored")


def test_waiting_for_an_unknown_state_is_refused() -> None:
    with pytest.raises(WrongArgument, match=r"state: unknown state \(expected stored, accepted, included, final"):
        Ledger().wait([], "done")
    assert STATES[-1] == "final"
