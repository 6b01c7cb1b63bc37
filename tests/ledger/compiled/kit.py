"""What the tests of compiled modules share."""

import pytest

from ledger.compiled import why_uncompiled

needs_compiled = pytest.mark.skipif(bool(why_uncompiled()), reason=why_uncompiled())
"""``scripts/sanitize`` runs the files that use this mark."""
