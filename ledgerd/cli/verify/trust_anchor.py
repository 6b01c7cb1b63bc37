"""Decides whether the genesis of an audit comes from the auditor. Anyone can make a chain that matches its own genesis.

The anchor is ``--genesis``, ``--chain-id``, or the configuration of the auditor's own carrier or node. It is kept for
the whole command, so that every subcommand's verdict depends on it without having to pass it on.

Source: docs/audit/audit.md, "Name the chain".
"""

import functools
import inspect
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from ledger.errors import ConfigError, LedgerError
from ledgerd.cli.common.options import set_parameters, typer_parameters
from ledgerd.setup.carrier_location import home_path, is_initialised, node_home_path

if TYPE_CHECKING:
    from ledger.genesis import Genesis

ChainId = Annotated[
    str | None,
    typer.Option("--chain-id", metavar="ID", help="The chain's ID, from a source you trust, instead of --genesis."),
]
REMEDY: Final = "Ask a member that you trust for the chain ID or the genesis file, and add --chain-id or --genesis"


class OtherChain(LedgerError):
    """The target is not the chain that ``--chain-id`` names."""


@dataclass(slots=True)
class _Anchor:
    chain_id: str
    """The option ``--chain-id``; empty without it."""
    is_missing: bool = False
    """The command has taken a genesis from the target, and nothing confirms it."""


_ANCHOR: Final[ContextVar[_Anchor | None]] = ContextVar("anchor", default=None)


def add_chain_id_option(app: typer.Typer) -> None:
    """Add ``--chain-id`` to every command of ``app`` that has ``--genesis``."""
    for info in app.registered_commands:
        if info.callback is not None and "genesis" in inspect.signature(info.callback).parameters:
            info.callback = _with_chain_id(info.callback)


def _with_chain_id(command: Callable[..., None]) -> Callable[..., None]:
    @functools.wraps(command)
    def run(*, chain_id: str | None = None, **options: Any) -> None:
        # An empty value, as from a script's unset variable, is an error too.
        if chain_id is not None and not re.fullmatch(r"[0-9a-fA-F]{64}", chain_id.strip()):
            raise ConfigError("invalid chain ID", where="--chain-id", expected="64 hex digits", actual=chain_id)
        earlier = _ANCHOR.set(_Anchor((chain_id or "").strip().lower()))
        try:
            command(**options)
        finally:
            _ANCHOR.reset(earlier)

    option = inspect.Parameter("chain_id", inspect.Parameter.KEYWORD_ONLY, default=None, annotation=ChainId)
    return set_parameters(run, [*typer_parameters(command), option])


def expected_chain_id() -> str:
    """Return the option ``--chain-id``; empty without it."""
    anchor = _ANCHOR.get()
    return "" if anchor is None else anchor.chain_id


def is_anchor_missing() -> bool:
    """Return whether the command has used a genesis that only the target vouches for."""
    anchor = _ANCHOR.get()
    return anchor is not None and anchor.is_missing


def check_chain_id(chain_id: str) -> None:
    """Raise OtherChain if ``--chain-id`` names another chain."""
    if expected_chain_id() not in {"", chain_id}:
        raise OtherChain("this is a different chain", where="chain_id", expected=expected_chain_id(), actual=chain_id)


def note_genesis(genesis: Genesis, *, is_named: bool) -> None:
    """Note the genesis that the command uses. is_named: the auditor has supplied it. Raises OtherChain."""
    from ledger.genesis import chain_id_of

    chain_id = chain_id_of(genesis).hex()
    check_chain_id(chain_id)
    anchor = _ANCHOR.get()
    if anchor is not None and not (is_named or anchor.chain_id or find_own_genesis(chain_id)):
        anchor.is_missing = True


def find_own_genesis(chain_id: str) -> Path | None:
    """Return the genesis file of a chain in the auditor's own carrier or node; None if they are not on that chain."""
    from ledger.genesis import GENESIS_BYTES_MAX, chain_id_of, genesis_from_json
    from ledgerd.base.runtime.keyfile import read_small_file

    for file in _own_genesis_files():
        with suppress(LedgerError):
            data = read_small_file(file, "genesis file", bytes_max=GENESIS_BYTES_MAX)
            if chain_id_of(genesis_from_json(data, where=str(file))).hex() == chain_id:
                return file
    return None


def _own_genesis_files() -> Iterator[Path]:
    from ledgerd.setup.node_directory import NodeDirectory

    # An auditor need have neither directory, and may be unable to read the ones on this machine.
    with suppress(LedgerError, OSError):
        yield NodeDirectory(node_home_path()).genesis_file
    with suppress(LedgerError, OSError):
        if is_initialised(home_path()):
            from ledgerd.carrier.installation.directory import Carrier

            yield from (chain.genesis_file for chain in Carrier.open().stored_chains())
