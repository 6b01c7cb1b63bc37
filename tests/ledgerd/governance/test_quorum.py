"""Commands name the members and producers that a change is waiting for."""

from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgerd.governance.governance import not_final_error, wait_until_final
from ledgerd.governance.quorum import CLOSE_HINT, describe_missing_approvals, missing_approval_lines


def test_two_member_chain_names_the_missing_partner_and_suggests_closing():
    lines = missing_approval_lines({"alpha": 100, "beta": 100}, ["alpha"])
    assert lines == ["Waiting for approval from beta", str(CLOSE_HINT)]


@given(st.dictionaries(st.sampled_from("PQRSTU"), st.integers(1, 9), min_size=1), st.sets(st.sampled_from("PQRSTU")))
def test_members_are_named_as_required_exactly_if_nothing_passes_without_them(weights, approved):
    def passes(names):
        return 3 * sum(weights.get(name, 0) for name in names) >= 2 * sum(weights.values())

    text = describe_missing_approvals(weights, approved)
    required = {name for name in weights.keys() - approved if not passes(weights.keys() - {name})}
    assert bool(text) != passes(approved)
    assert set(text.split(" and ")) & weights.keys() == required
    assert ("a combined weight of" in text) != passes(approved | required)


@pytest.mark.parametrize(
    ("votes", "peers", "said"),
    [
        ({"a": 9, "b": 7}, "", f"2 of 2 producers; not connected: b. {CLOSE_HINT}"),
        ({"a": 9, "b": None}, "b", f"2 of 2 producers; not voting: b. {CLOSE_HINT}"),
        ({"a": 9, "b": 9, "c": 7, "d": 7}, "b", "3 of 4 producers; not connected: c, d"),
        ({"a": 9, "b": 9, "c": 9, "d": 7}, "bc", "Check the producers with ledgerctl doctor"),
    ],
)
def test_a_transaction_that_is_not_final_names_the_missing_votes(votes, peers, said):
    voters = [{"member_id": name, "last_vote_height": height} for name, height in votes.items()]
    answers = {
        "/v1/transactions/ab": {"promise": {"state": "included", "height": 9}},
        "/v1/producers": {"quorum": 2 * len(votes) // 3 + 1, "voting": {"producers": voters}},
        "/v1/status": {"member_id": "a"},
        "/v1/peers": {"peers": [{"member_id": name} for name in peers]},
    }
    client = SimpleNamespace(get=answers.get, get_when_final=lambda path, left_s: answers[path])
    progress = wait_until_final(client, "ab", timeout_s=0)
    assert not_final_error(progress, "ab", "then").hint.endswith(said)
