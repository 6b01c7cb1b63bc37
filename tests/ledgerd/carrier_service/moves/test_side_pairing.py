"""Each record stands for at most one call."""

import random
from itertools import product

from ledgerd.carrier_service.moves.side_pairing import pair_one_to_one


def test_pairs_as_many_calls_as_an_exhaustive_search():
    draw = random.Random(0)
    for _ in range(200):
        candidates = {call: draw.sample("abcde", draw.randint(0, 3)) for call in range(5)}
        pairs = pair_one_to_one(candidates)
        assert all(record in candidates[call] for call, record in pairs.items())
        most = max(len(set(choice)) for choice in product(*filter(None, candidates.values())))
        assert len(pairs) == len(set(pairs.values())) == most


def test_an_earlier_call_keeps_a_record():
    assert pair_one_to_one({1: "ab", 2: "a", 3: "ab"}) == {1: "b", 2: "a"}
