"""An earlier release that is installed in a folder: it founds the network, and runs nodes that are then upgraded."""

import os
import shutil
import subprocess
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import IO, Any, Final

from harness import wall_clock

from ledger.errors import ConfigError
from ledger.genesis import genesis_from_json
from ledgerd.setup.cluster import Cluster, ClusterNode
from ledgerd.setup.config.options import parse_address
from ledgerd.setup.free_ports import reserve_port

PYTHONS: Final = ("bin/python", ".venv/bin/python")
"""Where a folder has the interpreter that finds the release: an environment, or a project's folder with one in it."""
FOUND_S: Final = 60.0
FOUND_ATTEMPTS: Final = 20


class Release:
    """An earlier release."""

    def __init__(self, folder: Path) -> None:
        """Look for it. Raises ConfigError where it is not there."""
        found = [folder.absolute() / name for name in PYTHONS if (folder / name).exists()]
        if not found:
            raise ConfigError(
                "no release is installed in this directory", where=str(folder), expected=" or ".join(PYTHONS)
            )
        self._python = str(found[0])
        self._format: bytes | None = None

    def found(self, directory: Path, names: Sequence[str], *, slot_ms: int, epoch_slots: int) -> Cluster:
        """Have it make a network, as its operators did. Raises ConfigError where it does not."""
        for _ in range(FOUND_ATTEMPTS):
            cluster = self._found_once(directory, names, slot_ms=slot_ms, epoch_slots=epoch_slots)
            # The release may have chosen ports that another process has reserved, and holds no reservation itself.
            if all(reserve_port(address.port) for node in cluster.nodes for address in (node.api, node.listen)):
                return cluster
            shutil.rmtree(directory)
        raise ConfigError("the earlier release found no free ports", where=self._python)

    def _found_once(self, directory: Path, names: Sequence[str], *, slot_ms: int, epoch_slots: int) -> Cluster:
        options = {"--members": ",".join(names), "--slot-ms": str(slot_ms), "--epoch-slots": str(epoch_slots)}
        words = [word for option in options.items() for word in option]
        done = subprocess.run(
            [self._python, "-P", self._command("ledgerctl"), "network", "new", str(directory), *words],
            env=release_environment(),
            capture_output=True,
            text=True,
            timeout=FOUND_S,
            check=False,
        )
        if done.returncode:
            raise ConfigError(
                f"the earlier release failed to create a network: {done.stderr.strip()}", where=self._python
            )
        genesis = genesis_from_json((directory / "genesis.json").read_bytes())
        return Cluster(directory, genesis, tuple(_read_home(directory / name) for name in names))

    def start(self, arguments: Sequence[str], log: IO[bytes], *, clock: Path) -> subprocess.Popen[Any]:
        """Start its ``ledgerd`` with these arguments."""
        return subprocess.Popen(
            [self._python, "-P", wall_clock.__file__, str(clock), self._command("ledgerd"), *arguments],
            env=release_environment(),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )

    def node_command(self, arguments: Sequence[str]) -> list[str]:
        """Return the command that runs its ``ledgerd`` on the machine's own clock."""
        return [self._python, "-P", self._command("ledgerd"), *arguments]

    def _command(self, name: str) -> str:
        """Return the file of a command: the modules behind it have other names in each release."""
        return str(Path(self._python).with_name(name))

    def note_format(self, data: Path) -> None:
        """Remember the format of a data directory that it has written."""
        self._format = _format_of(data)

    def can_read(self, data: Path) -> bool:
        """Tell whether a data directory is still of the format that this release writes."""
        return self._format is not None and self._format == _format_of(data)


def release_environment() -> dict[str, str]:
    """Return ours without what would have another Python find the project of today."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "VIRTUAL_ENV"))}


def _format_of(data: Path) -> bytes | None:
    try:
        return (data / "FORMAT").read_bytes()
    except FileNotFoundError:
        return None


def _read_home(home: Path) -> ClusterNode:
    """Return the node whose files are in ``home``."""
    config = tomllib.loads((home / "node.toml").read_text())
    api, listen = (parse_address(config[name], where=name) for name in ("api", "listen"))
    return ClusterNode(
        home.name, home, api, listen, (home / "token").read_text().strip(), config["energy"]["grid_zone"]
    )
