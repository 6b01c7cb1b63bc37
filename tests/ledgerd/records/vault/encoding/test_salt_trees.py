"""The nodes that a segment stores give the salts of its records, and no others."""

from hashlib import sha256

from hypothesis import given
from hypothesis import strategies as st

from ledgerd.records.vault.encoding.salt_trees import leaves_below, new_salts, prune, salts_of


def new_joined_salts(count):
    leaves, columns = new_salts(count)
    return leaves, b"".join(salt for salts in zip(*columns, strict=True) for salt in salts)


@given(st.lists(st.integers(1, 40), min_size=1, max_size=3), st.randoms(use_true_random=False))
def test_pruned_trees_give_exactly_the_chosen_salts(sizes, chance):
    chosen = []
    for leaves, salts in map(new_joined_salts, sizes):
        chosen += [(leaf, salts[224 * at : 224 * (at + 1)]) for at, leaf in enumerate(leaves)]
    for _ in range(3):
        chosen = chance.sample(chosen, chance.randint(0, len(chosen)))
        nodes, indexes = prune([leaf for leaf, _ in chosen])
        leaves = leaves_below(nodes)
        assert sorted(map(salts_of, leaves)) == sorted(salts for _, salts in chosen)
        chosen = [(leaves[index], salts) for index, (_, salts) in zip(indexes, chosen, strict=True)]
        assert all(salts_of(leaf) == salts for leaf, salts in chosen)


def test_a_missing_record_costs_one_seed_for_each_level():
    leaves, salts = new_joined_salts(1_024)
    assert len({salts[at : at + 32] for at in range(0, len(salts), 32)}) == 7 * 1_024
    assert len(prune(leaves)[0]) == 1
    assert len(prune(leaves[:500] + leaves[501:])[0]) == 10


def test_the_derivation_never_changes():
    root = bytes(range(16))
    leaf = sha256(b"salt-tree/" + sha256(b"salt-tree/" + root).digest()[16:]).digest()[:16]
    assert salts_of((root, 0b110))[32:64] == sha256(b"salt/callee/" + leaf).digest()
