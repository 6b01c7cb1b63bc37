"""Entry points of the commands, which protect the project's modules from being hidden by the user's own.

Three packages have everyday names: ``ledger``, ``consensus``, ``p2p``. Python takes the first module of a name on its
path, and that may be a ``ledger.py`` of the user's, where PYTHONPATH or ``python -m`` put its folder before the
project's. So such folders go behind, here and in the processes that a command starts, which are given its path.

The rest of the project is named here and never imported by the client.

Source: docs/adr/0019.
"""

import gc
import os
import sys
from importlib import import_module
from importlib.machinery import PathFinder
from pathlib import Path
from typing import Final

HOME: Final = str(Path(__file__).resolve().parent.parent)
PACKAGES: Final = frozenset({"ledger", "consensus", "p2p"})
GC_OBJECTS: Final = 100_000
"""How many more objects than before there must be for the collector to look for cycles."""

INTERRUPTED: Final = 130
"""The status that shells expect after Ctrl-C."""


def shadows_project_modules(folder: str) -> bool:
    """Return whether a folder has modules that would be imported in place of the project's."""
    if Path(folder).resolve() == Path(HOME):
        return False
    # A folder without __init__.py hides nothing: it comes after every module of its name.
    specs = (PathFinder.find_spec(name, [folder or os.curdir]) for name in PACKAGES)
    return any(spec is not None and spec.origin is not None for spec in specs)


def reorder(path: list[str]) -> None:
    """Put the folders in ``path`` that hide the project's modules after the project's own folder.

    Their other modules are still found. path: ``sys.path``, which is changed.
    """
    behind = [folder for folder in path if shadows_project_modules(folder)]
    if behind:
        path[:] = [*(folder for folder in path if folder not in behind), HOME, *behind]


def is_interrupted_query(error: Exception) -> bool:
    """Return whether this is the error with which DuckDB ends a query after Ctrl-C."""
    return isinstance(error, RuntimeError) and str(error) == "Query interrupted"


def missing_standard_module(error: Exception) -> str | None:
    """Return the name of the module, if this error comes from a Python that was built or installed without it."""
    if not isinstance(error, ModuleNotFoundError):
        return None
    return error.name if error.name in sys.stdlib_module_names else None


def _run(module: str) -> None:
    reorder(sys.path)
    # What modules are made of stays: by default a tenth of a start goes into looking for cycles in it.
    gc.set_threshold(GC_OBJECTS)
    try:
        import_module(f"ledgerd.cli.{module}").main()
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)
    except ModuleNotFoundError as error:
        if not (name := missing_standard_module(error)):
            raise
        sys.exit(
            f"The Python at {sys.executable} lacks the standard module {name}: install a complete Python, "
            "or rebuild this one with the development package of that module's library."
        )
    except RuntimeError as error:
        if not is_interrupted_query(error):
            raise
        sys.exit(INTERRUPTED)


def ledgerd() -> None:
    """Run a node."""
    _run("ledgerd")


def ledgerctl() -> None:
    """Run ``ledgerctl``."""
    _run("ledgerctl")


def ledger_agent() -> None:
    """Run ``ledger-agent``."""
    _run("agent.agent")


def ledger_verify() -> None:
    """Run ``ledger-verify``."""
    _run("verify.verify")


def ledger_settle() -> None:
    """Run ``ledger-settle``."""
    _run("settle.settle")
