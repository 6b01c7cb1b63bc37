"""Imports structlog without rich, which would take longer to import than all of structlog.

structlog uses rich for coloured tracebacks if it is installed. The logs of this program have their own tracebacks
(``logs.format_traceback``).
"""

from __future__ import annotations

import sys
from importlib import import_module
from types import ModuleType
from typing import cast


def import_structlog() -> None:
    """Import structlog without rich. To be called before any other import of structlog; rich stays importable."""
    if "rich" in sys.modules:
        return
    # Python takes None for a module that cannot be found.
    sys.modules["rich"] = cast("ModuleType", None)
    try:
        import_module("structlog")
    finally:
        del sys.modules["rich"]
