"""The steps that bring a carrier's directory to the present format.

Each finds its own work, and changes a file in one rename or commit. The format number is stored last, so after a kill
or a failure the next start runs the steps again.

Source: docs/reference/stored-data.md, "Formats".
"""

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from typing import Final, NamedTuple

from ledger.errors import LedgerError, StoreFull
from ledger.storage.durable_files import disk_errors, is_directory, is_present
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.spool_files import lock_spool
from ledgerd.carrier.installation.contacts import save_contacts
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.directory_format import FORMAT_VERSION, read_format, write_format
from ledgerd.carrier.upgrades.from_1_2.earlier_decks import convert_rates
from ledgerd.carrier.upgrades.from_1_3.json_books import convert_books
from ledgerd.carrier.upgrades.from_1_4.deck_questions import convert_questions
from ledgerd.setup.config.config_keys import rewrite_keys
from ledgerd.setup.config.renamed_options import RENAMED_AGENT_OPTIONS

LEFTOVERS: Final = ("traffic.duckdb*",)
"""What no release from 1.4 on reads."""


class Step(NamedTuple):
    """One conversion."""

    what: str
    format: int
    """The first format that needs it."""
    run: Callable[[], None]
    is_repeated: bool = False
    """It runs in any format, because repairs put back its files from a backup, which may be older."""
    is_vital: bool = False
    """Nothing can be billed without it, so the service does not start while the disk is too full for it."""


def _list_steps(carrier: Carrier) -> Iterator[Step]:
    # First, because it frees space.
    yield Step("unused files", 1, partial(_delete_leftovers, carrier))
    yield Step("agent.toml", 1, partial(_rename_options, carrier), is_repeated=True)
    yield Step("books", 1, partial(convert_books, carrier.path), is_repeated=True, is_vital=True)
    for chain in carrier.stored_chains():
        yield Step(f"rates of {chain.name}", 1, partial(convert_rates, chain), is_repeated=True, is_vital=True)
    yield Step("company details", 1, partial(save_contacts, carrier, {}), is_repeated=True)
    yield Step("profiles", 1, partial(convert_questions, carrier))


def convert_directory(carrier: Carrier) -> None:
    """Run the steps that a directory needs. Blocks; raises StoreError, which is StoreLocked if a service is running.

    Damage stops only its own step, so that the other accounts can be served.
    """
    with ExitStack() as stack:
        # A service creates its spool before it uses anything else.
        if is_directory(carrier.spool):
            with disk_errors(carrier.spool):
                stack.callback(os.close, lock_spool(carrier.spool))
        found = read_format(carrier.path)
        steps = (step for step in _list_steps(carrier) if step.is_repeated or step.format > found)
        failed = [step for step in steps if not _attempt(step)]
        # A step that is only repeated must not keep the number back: the service writes the present format anyway.
        if found < FORMAT_VERSION and all(step.format <= found for step in failed):
            _attempt(Step("format number", FORMAT_VERSION, partial(write_format, carrier.path, FORMAT_VERSION)))


def _attempt(step: Step) -> bool:
    try:
        with disk_errors(step.what, names_file=True):
            step.run()
    except LedgerError as error:
        if step.is_vital and isinstance(error, StoreFull):
            raise
        get_log("service").warning("conversion failed", what=step.what, error=error.sentence())
        return False
    return True


def _rename_options(carrier: Carrier) -> None:
    if is_present(carrier.agent_config):
        rewrite_keys(carrier.agent_config, RENAMED_AGENT_OPTIONS)


def _delete_leftovers(carrier: Carrier) -> None:
    for path in [path for pattern in LEFTOVERS for path in carrier.path.glob(pattern)]:
        if is_directory(path):
            shutil.rmtree(path)
        else:
            path.unlink()
