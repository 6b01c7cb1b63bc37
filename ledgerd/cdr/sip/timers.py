"""How long a leg must be quiet before its record is written.

Source: docs/connect/hep.md, "How calls are reconstructed".
"""

from typing import Final

from ledger.util.time_units import DAY_MS, HOUR_MS

LINGER_MS: Final = 2_000
"""After a certain end: the time for late copies and the other side's BYE."""
FAILOVER_MS: Final = 5_000
"""After a failure that may make a client try the next server (RFC 3263, 4.3)."""
UNCONFIRMED_MS: Final = 20_000
"""After a probable end: four intervals of RTCP reports, in which a call that continues would show it."""
RETRY_MS: Final = 32_000
"""After a challenge or a redirection: 64 times T1 of RFC 3261."""
RINGING_MS: Final = 300_000
"""Without a final response. Proxies give up after three minutes (RFC 3261, timer C)."""
CHECK_MS: Final = 300_000
"""The longest time between two checks of an open leg."""
GUESS_MS: Final = HOUR_MS
"""After RTCP fell silent, a session timer expired or a BYE went nowhere. A record cannot be corrected, so a late one is
better than one that cuts the call short."""
LOST_MS: Final = DAY_MS
"""For an answered call with no sign of an end."""
OTHER_LEG_MS: Final = 32_000
"""How long a leg's BYE is awaited after that of its other leg: as long as a server retransmits it."""
