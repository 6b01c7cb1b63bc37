"""Browser sessions. The cookie names a token without containing it, so revoking the token ends its sessions.

Source: docs/operate/access.md, "Sign in".
"""

import hmac
import re
import threading
from pathlib import Path
from typing import Final

import msgspec

from ledger.errors import StoreDamaged
from ledger.storage.durable_files import read_json_file, store_file
from ledger.util.time_units import HOUR_MS
from ledgerd.base.http import access

SESSION_MS: Final = 12 * HOUR_MS
_ALL_EARLIER: Final = "*"
"""In place of a cookie's hash: all sessions that expire up to that time."""
_COOKIE: Final = re.compile(r"([0-9a-f]{64})\.([0-9]{1,15})\.[0-9a-f]{64}")


class Sessions:
    """Makes and checks the values of session cookies."""

    def __init__(self, secret: bytes, ended_file: Path) -> None:
        """ended_file: lists the sessions that were signed out and have not expired. Raises StoreError."""
        self._key = hmac.digest(secret, b"ledgerd browser sessions", "sha256")
        self._file = ended_file
        self._lock = threading.Lock()
        try:
            self._ended = read_json_file(ended_file, dict[str, int], StoreDamaged("invalid JSON")) or {}
        except StoreDamaged:
            # Any session may have been listed, so all users sign in again. The next file keeps that decision.
            self._ended = {_ALL_EARLIER: ended_file.stat().st_mtime_ns // 1_000_000 + SESSION_MS}

    def begin(self, token_digest: str, now_ms: int) -> str:
        """Return a cookie for the token with a SHA-256."""
        return self._sign(token_digest, now_ms + SESSION_MS)

    def token_of(self, cookie: str, now_ms: int) -> str:
        """Return the SHA-256 of a session's token; empty if the session is not valid."""
        parts = _COOKIE.fullmatch(cookie)
        if (
            parts is None
            or access.token_digest(cookie) in self._ended
            or int(parts[2]) <= max(now_ms, self._ended.get(_ALL_EARLIER, 0))
        ):
            return ""
        return parts[1] if hmac.compare_digest(cookie, self._sign(parts[1], int(parts[2]))) else ""

    def end(self, cookie: str, now_ms: int) -> None:
        """Refuse a cookie from now on, also after a restart. Raises StoreError."""
        with self._lock:
            if self.token_of(cookie, now_ms):
                unexpired = {digest: until_ms for digest, until_ms in self._ended.items() if until_ms > now_ms}
                self._ended = unexpired | {access.token_digest(cookie): now_ms + SESSION_MS}
                store_file(self._file, msgspec.json.encode(self._ended))

    def _sign(self, token_digest: str, ends_ms: int) -> str:
        claim = f"{token_digest}.{ends_ms}"
        return f"{claim}.{hmac.digest(self._key, claim.encode(), 'sha256').hex()}"
