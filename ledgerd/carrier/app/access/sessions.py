"""Browser sessions. The cookie names a token without containing it, so revoking the token ends its sessions.

Source: docs/operate/access.md, "Sign in".
"""

from __future__ import annotations

import hmac
import re
from typing import Final

from ledger.util.time_units import HOUR_MS

SESSION_MS: Final = 12 * HOUR_MS
_COOKIE: Final = re.compile(r"([0-9a-f]{64})\.([0-9]{1,15})\.[0-9a-f]{64}")


class Sessions:
    """Makes and checks the values of session cookies."""

    def __init__(self, secret: bytes) -> None:
        self._key = hmac.digest(secret, b"ledgerd browser sessions", "sha256")
        self._ended: dict[str, int] = {}

    def begin(self, token_digest: str, now_ms: int) -> str:
        """Return a cookie for the token with a SHA-256."""
        return self._sign(token_digest, now_ms + SESSION_MS)

    def token_of(self, cookie: str, now_ms: int) -> str:
        """Return the SHA-256 of a session's token; empty if the session is not valid."""
        parts = _COOKIE.fullmatch(cookie)
        if parts is None or cookie in self._ended or int(parts[2]) <= now_ms:
            return ""
        return parts[1] if hmac.compare_digest(cookie, self._sign(parts[1], int(parts[2]))) else ""

    def end(self, cookie: str, now_ms: int) -> None:
        """Refuse a cookie for as long as this process runs."""
        if self.token_of(cookie, now_ms):
            self._ended = {each: until_ms for each, until_ms in self._ended.items() if until_ms > now_ms}
            self._ended[cookie] = now_ms + SESSION_MS

    def _sign(self, token_digest: str, ends_ms: int) -> str:
        claim = f"{token_digest}.{ends_ms}"
        return f"{claim}.{hmac.digest(self._key, claim.encode(), 'sha256').hex()}"
