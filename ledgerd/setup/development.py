"""``ledgerd --dev``: creates a chain with a single node and new keys, for development.

Source: docs/start/install.md, "Development".
"""

from dataclasses import dataclass, replace
from pathlib import Path

import msgspec

from ledger.crypto import PrivateKey
from ledger.genesis import VERSION_SHARED, Role, genesis_to_json
from ledger.rules.ruleset import default_rule_set_pin
from ledger.state.decision import Decision, KeySignature, decision_id_of
from ledger.state.state import State
from ledgerd.base.runtime.keyfile import (
    DEVELOPMENT_MARK,
    DEVELOPMENT_NAME,
    make_private_directory,
    new_secret,
    new_token,
    read_key,
    read_small_file,
    write_key,
    write_private,
    write_secret,
)
from ledgerd.setup.cluster import ENERGY, GRID_ZONES
from ledgerd.setup.config.options import NodeConfig
from ledgerd.setup.founding import DEFAULT_PARAMETERS, Founder, make_genesis
from p2p.messages import DecisionConsents

MEMBER_ID = "dev"
PARAMETERS = msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=500, epoch_slots=600)
"""Parameters of development chains. Slots of half a second make a record final in about a second."""
DECISION_EPOCHS = 1_000_000
"""Number of epochs in which a decision may take effect: practically no limit."""


@dataclass(frozen=True, slots=True)
class DevelopmentChain:
    """The complete configuration of a development node, and its API token.

    The token is empty if the user configured tokens.
    """

    config: NodeConfig
    token: str


def make_development_chain(config: NodeConfig, now_ms: int) -> DevelopmentChain:
    """Complete the configuration of a development node with keys, genesis and tokens.

    They are created at the first start and stored in the data directory. Raises ConfigError if a file cannot be
    written.
    """
    home = config.data / "dev"
    names = {
        name: home / name
        for name in ("genesis.json", "node.pem", "submit.pem", "govern.pem", "secret", "tokens.json", "token")
    }
    if not names["token"].exists():
        make_private_directory(config.data)
        make_private_directory(home)
        _write_files(names, now_ms)
    submit_key = config.submit_key or names["submit.pem"]
    completed = replace(
        config,
        genesis=config.genesis or names["genesis.json"],
        key=config.key or names["node.pem"],
        submit_key=submit_key,
        certificate_keys=config.certificate_keys or (read_key(submit_key, is_dev=True).key_id.hex(),),
        member_secret=config.member_secret or names["secret"],
        tokens=config.tokens or names["tokens.json"],
        energy=config.energy or {**ENERGY, "grid_zone": GRID_ZONES[0]},
    )
    token = "" if config.tokens else read_small_file(names["token"], "development token").decode().strip()
    return DevelopmentChain(completed, token)


def _write_files(names: dict[str, Path], now_ms: int) -> None:
    """Write keys, secret, tokens and genesis; the token last, because it marks the files as complete."""
    for path in names.values():
        path.unlink(missing_ok=True)
    node = PrivateKey.generate()
    submit = PrivateKey.generate()
    govern = PrivateKey.generate()
    comment = DEVELOPMENT_MARK.decode()
    write_key(names["node.pem"], node, comment=comment)
    write_key(names["submit.pem"], submit, comment=comment)
    write_key(names["govern.pem"], govern, comment=comment)
    write_secret(names["secret"], new_secret())
    founder = Founder(MEMBER_ID, 1, node.public_key, submit.public_key, govern.public_key)
    genesis = make_genesis(DEVELOPMENT_NAME, [founder], genesis_time_ms=now_ms, parameters=PARAMETERS)
    write_private(names["genesis.json"], genesis_to_json(genesis))
    text, token = new_token("dev", ["submit", "private", "settle"])
    write_private(names["tokens.json"], msgspec.json.encode([token]))
    write_private(names["token"], text.encode() + b"\n")


def newest_version_decision(home: Path, state: State, chain_id: bytes) -> list[DecisionConsents]:
    """Return a list with the decision that upgrades a development chain to the newest protocol version and rules.

    The list is empty if the chain is up to date, or if ``home`` lacks the key that may decide for this chain.
    """
    path = home / "dev" / "govern.pem"
    if state.protocol.version >= VERSION_SHARED or not path.exists():
        return []
    key = read_key(path, is_dev=True)
    epoch = state.epoch.epoch
    if state.key_with_role(key.key_id, Role.GOVERN) is None:
        return []
    rules = default_rule_set_pin(state.parameters.carbon_basis, VERSION_SHARED)
    decision = Decision(state.protocol.decisions + 1, VERSION_SHARED, None, rules, epoch, epoch + DECISION_EPOCHS)
    consent = KeySignature(key.key_id, key.sign(decision_id_of(chain_id, decision)))
    return [DecisionConsents(decision, [consent], [], 1)]
