"""Compiled copies of the Python modules that run for every record, and the declarations that Cython needs for them.

``setup.py`` compiles each file in ``SOURCES``, unchanged, to a module of this package. The ``.pxd`` file of the same
name gives its integers 64 bits and makes its records ``views``. The original modules stay as they are, and all other
code imports those.

A copy can only confirm that records are valid. After a refusal, an overflow or any other error, the caller runs the
original, whose integers have no limit. So results and reasons are always those of the Python source.

A build is used only if it is complete and was made from exactly the files that are installed.

Source: docs/adr/0035.
"""

from functools import cache
from hashlib import sha256
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

SOURCES: Final = {
    "views": "ledger/compiled/views.pyx",
    "hashes": "ledger/compiled/hashes.pyx",
    "csv_writer": "ledger/compiled/csv_writer.pyx",
    "rounding": "ledger/models/rounding.py",
    "emodel": "ledger/models/emodel.py",
    "emodel_wide": "ledger/models/emodel_wide.py",
    "rtpengine10_mos": "ledger/models/rtpengine10_mos.py",
    "rtpengine13_mos": "ledger/models/rtpengine13_mos.py",
    "media_limits": "ledger/models/media_limits.py",
    "call_shape": "ledger/rules/call_shape.py",
    "energy": "ledger/rules/energy.py",
    "levels": "ledger/rules/levels.py",
    "limits": "ledger/rules/limits.py",
    "mos_limits": "ledger/rules/mos_limits.py",
    "mos_method_rules": "ledger/rules/mos_method_rules.py",
    "voice_quality": "ledger/rules/voice_quality.py",
    "record_summary": "ledger/record_summary.py",
    "rows": "ledgerd/node/api/records/rows.py",
}
"""The source file of each compiled module, by its name in this package."""
DIRECTORY: Final = Path(__file__).parent
STAMP: Final = "built_from.txt"
"""The file with the ``source_digest`` of a build. It is removed before a build, and written after a complete one."""
_OTHER_INPUTS: Final = ("ledger/cdr.py", "ledger/codec.py", "ledger/streaming_session.py", "ledger/view_generator.py")
"""The types and bounds from which the views are generated, and their generator."""


def source_digest() -> str:
    """Return a hash of all files that go into a build. Raises OSError if one cannot be read."""
    paths = {DIRECTORY.parent.parent / name for name in (*SOURCES.values(), *_OTHER_INPUTS)}
    paths |= {path for path in DIRECTORY.iterdir() if path.suffix in {".py", ".pxd"}}
    return sha256(b"".join(sha256(path.read_bytes()).digest() for path in sorted(paths))).hexdigest()


@cache
def why_uncompiled() -> str:
    """Return why the compiled modules cannot be used; empty if they can."""
    try:
        if (DIRECTORY / STAMP).read_bytes() != source_digest().encode():
            return "the source has changed since it was compiled"
    except OSError:
        return "the source was not compiled when it was installed"
    if not all(find_spec(f"{__name__}.{name}") for name in SOURCES):
        return "compiled modules are missing, or are for another version of Python"
    try:
        # The only one that needs a library.
        import_module(f"{__name__}.hashes")
    except ImportError as error:
        return f"the compiled modules cannot be loaded: {error}"
    return ""


@cache
def load_compiled(name: str) -> Any:
    """Return the compiled module of a name in ``SOURCES``; None if there is no usable build."""
    return None if why_uncompiled() else import_module(f"{__name__}.{name}")
