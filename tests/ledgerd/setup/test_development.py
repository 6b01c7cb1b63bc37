"""Which chains ``ledgerd --dev`` puts on the newest version of the protocol."""

from pathlib import Path

from msgspec.structs import replace

from consensus.election import founding_state
from ledger.genesis import VERSION_SHARED, chain_id_of, genesis_from_json
from ledger.rules.ruleset import default_rule_set_pin
from ledgerd.setup.config.options import NodeConfig
from ledgerd.setup.development import make_development_chain, newest_version_decision

ROOT = Path(__file__).parents[3]


def test_version_upgrade_is_decided_only_for_the_own_dev_chain(tmp_path: Path) -> None:
    """With the key of that chain it asked another one to change, which refused, and no node started."""
    own = make_development_chain(NodeConfig(data=tmp_path, dev=True), 1_795_250_000_000).config.genesis
    assert own is not None
    decided = []
    for path in (own, ROOT / "genesis.json"):
        genesis = genesis_from_json(path.read_bytes())
        old = replace(genesis, version=1, rules=default_rule_set_pin(genesis.parameters.carbon_basis))
        wanted = newest_version_decision(tmp_path, founding_state(old), chain_id_of(old))
        decided.append([one.decision.version for one in wanted])
    assert decided == [[VERSION_SHARED], []]
