"""Challenges that users sign: good once, for a moment, where they were made."""

import pytest

from ledger.errors import FieldError
from ledgerd.call_verification.user_signing_hashes import CHALLENGE_MS, Challenges

NOW_MS = 5_000


def test_challenge_is_single_use_and_expires():
    here = Challenges(b"secret of this node")
    made = here.make(b"\1" * 8, now_ms=NOW_MS)
    here.check(made, now_ms=NOW_MS + CHALLENGE_MS - 1)
    with pytest.raises(FieldError, match="invalid or expired challenge"):
        here.check(made, now_ms=NOW_MS + CHALLENGE_MS)
    here.invalidate(made, now_ms=NOW_MS)
    with pytest.raises(FieldError, match="invalid or expired challenge"):
        here.check(made, now_ms=NOW_MS)
    here.check(here.make(b"\2" * 8, now_ms=NOW_MS), now_ms=NOW_MS)


def test_foreign_or_modified_challenge_is_refused():
    here, there = Challenges(b"secret of this node"), Challenges(b"secret of another")
    made = here.make(bytes(8), now_ms=NOW_MS)
    later = (NOW_MS + 1).to_bytes(8) + made[8:]
    for wrong in (there.make(bytes(8), now_ms=NOW_MS), later, made[:-1], made + b"\0", b""):
        with pytest.raises(FieldError, match="invalid or expired challenge"):
            here.check(wrong, now_ms=NOW_MS)
