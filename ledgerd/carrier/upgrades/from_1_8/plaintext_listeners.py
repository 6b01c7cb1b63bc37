"""Names the packaged units that will refuse to start because a listener lacks TLS. The package runs it on an upgrade.

Source: docs/operate/release-notes.md, "From earlier releases".
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

from ledger.errors import LedgerError
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.service.chain_settings import check_carrier_listeners
from ledgerd.setup.carrier_location import DEFAULT_NODE_HOME, NODE_CONFIG_FILE, PACKAGED_HOME
from ledgerd.setup.config.config_keys import translate_keys
from ledgerd.setup.config.options import load_agent_config, load_config
from ledgerd.setup.config.plaintext import PlaintextListener, check_agent_listeners, check_node_listeners


def find_refusals(node_config: Path, agent_config: Path, carrier_home: Path) -> Iterator[str]:
    """Yield a warning for each unit."""
    checks: dict[str, tuple[Path, Callable[[Path], None]]] = {
        "ledgerd": (node_config, lambda file: check_node_listeners(load_config({}, {}, file, translate_keys))),
        "ledger-agent": (
            agent_config,
            lambda file: check_agent_listeners(load_agent_config({}, {}, file, translate_keys)),
        ),
        "ledgerd-serve": (carrier_home, lambda home: check_carrier_listeners(Carrier.open(home))),
    }
    for unit, (path, check) in checks.items():
        # Most machines have only one of them, and any other fault is not new.
        with suppress(LedgerError, OSError):
            try:
                check(path)
            except PlaintextListener as error:
                yield f"WARNING: {unit} will not start with the settings in {path}. {error.sentence()}"


if __name__ == "__main__":
    for warning in find_refusals(
        DEFAULT_NODE_HOME / NODE_CONFIG_FILE, Path("/etc/ledger-agent/agent.toml"), PACKAGED_HOME
    ):
        sys.stderr.write(f"{warning}\n")
