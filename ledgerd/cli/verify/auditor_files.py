"""Reads and writes the files that auditors keep between checks: genesis, checkpoints, and earlier results."""

from pathlib import Path
from typing import TYPE_CHECKING, Final

import typer

from ledger.errors import ConfigError, config_errors
from ledger.storage.durable_files import is_present, replace_file

if TYPE_CHECKING:
    from collections.abc import Sequence

    from ledger.genesis import Genesis
    from ledgerd.audit.light.client import LightCheckpoint
    from ledgerd.audit.light.seen_states import SeenState

CHECKPOINT_BYTES_MAX: Final = 1 << 20
DEFAULT_GENESIS_PATH: Final = Path("genesis.json")
DEVELOPMENT_NAMES: Final = frozenset({"devnet", "development"})
"""Names of the development chain in this repository, and of chains that ``ledgerd --dev`` founds."""
SEEN_BYTES_MAX: Final = 16 << 20
"""Maximum size of a file for ``--since``. A receipt may contain many changes of the voting set."""


def read_genesis(path: Path) -> Genesis:
    """Return the genesis in a file. Raises ConfigError."""
    from ledger.genesis import GENESIS_BYTES_MAX, genesis_from_json
    from ledgerd.cli.common.output import read_file

    return genesis_from_json(read_file(str(path), bytes_max=GENESIS_BYTES_MAX), where=str(path))


def trusted_genesis(path: Path | None, urls: Sequence[str] = ()) -> Genesis:
    """Return the genesis in ``path``. Without ``path``, read genesis.json in this folder, and print that it is used.

    Without ``path``, also checks that the nodes at ``urls`` belong to the chain of that file, and raises ConfigError if
    not. Otherwise the proofs of an honest node of another chain would seem to be false.
    """
    from ledger.genesis import chain_id_of

    if path is not None:
        return read_genesis(path)
    if not DEFAULT_GENESIS_PATH.is_file():
        raise ConfigError(
            "a genesis file is required", where="--genesis", hint="Specify the chain's genesis.json with --genesis FILE"
        )
    genesis = read_genesis(DEFAULT_GENESIS_PATH)
    chain_id = chain_id_of(genesis).hex()
    typer.echo(f"genesis: {genesis_summary(DEFAULT_GENESIS_PATH, genesis)}", err=True)
    for url in urls:
        found = _fetch_chain_id(url)
        if found not in {"", chain_id}:
            raise ConfigError(
                f"this node is on a different chain from {DEFAULT_GENESIS_PATH} in the current directory",
                where=url,
                expected=chain_id,
                actual=found,
                hint="Specify a trusted genesis file with --genesis FILE",
            )
    return genesis


def genesis_summary(path: Path, genesis: Genesis) -> str:
    """Return the path and chain id of a genesis file as text, with a warning if it is of a development chain."""
    from ledger.genesis import chain_id_of

    mark = ", a development chain with publicly known keys" if genesis.name in DEVELOPMENT_NAMES else ""
    return f"{path}; chain {chain_id_of(genesis).hex()}{mark}"


def _fetch_chain_id(url: str) -> str:
    """Return the chain id that a node reports; empty if it does not answer."""
    from ledgerd.remote import ApiFault, Client

    try:
        return str(Client(url).get("/v1/head")["chain_id"])
    except ApiFault, KeyError, TypeError:
        return ""


def read_checkpoint(path: Path | None) -> LightCheckpoint | None:
    """Return the checkpoint in a file, None if there is no file. Raises ConfigError if it is invalid."""
    from ledger.errors import EncodingError
    from ledgerd.audit.light.client import checkpoint_from_json
    from ledgerd.cli.common.output import read_file

    if path is None or not is_present(path):
        return None
    try:
        return checkpoint_from_json(read_file(str(path), bytes_max=CHECKPOINT_BYTES_MAX))
    except EncodingError as error:
        raise ConfigError(
            f"invalid checkpoint: {error}",
            where=str(path),
            expected="a file written by ledgerctl follow or ledger-verify --save-checkpoint",
        ) from None


def write_checkpoint(path: Path | None, checkpoint: LightCheckpoint | None) -> None:
    """Write a checkpoint atomically. Raises ConfigError."""
    from ledgerd.audit.light.client import checkpoint_to_json

    if path is None or checkpoint is None:
        return
    data = checkpoint_to_json(checkpoint)
    with config_errors("cannot be written", str(path)):
        if not is_present(path) or path.read_bytes() != data:
            replace_file(path, data, mode=0o666)


def read_earlier_states(texts: Sequence[str], genesis: Genesis) -> list[SeenState]:
    """Return the earlier state that each ``--since`` names: a block as HEIGHT:ID, or a file. Raises ConfigError."""
    from ledgerd.audit.light.seen_states import parse_seen_state, read_seen_state
    from ledgerd.cli.common.output import read_file

    seen = []
    for text in texts:
        # A file may have any name, even one with a colon.
        if Path(text).is_file():
            data = read_file(text, bytes_max=SEEN_BYTES_MAX)
            seen.append(read_seen_state(data, genesis, where=text))
        elif ":" in text:
            seen.append(parse_seen_state(text, where="--since"))
        else:
            raise ConfigError(
                "neither a block reference nor an existing file",
                where="--since",
                expected="HEIGHT:ID or FILE",
                actual=text,
                hint="For a scheduled audit, give the same file to --since and --json; it may then be missing",
            )
    return seen
