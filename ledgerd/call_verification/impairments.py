"""The reasons for which protection against forged calls is off or reduced, as metrics, log and doctor name them."""

from enum import StrEnum
from typing import Final


class Impairment(StrEnum):
    """A reason for which forged calls may pass."""

    SLOW = "slow"
    OVERLOADED = "overloaded"
    LOST_ANNOUNCEMENTS = "lost-announcements"
    SILENT_PROXY = "silent-proxy"
    RESTART = "restart"
    PARTNER = "partner"


_OFF: Final = "protection is off for calls that forge this carrier's numbers"
_MORE_CPU: Final = "Give the node a dedicated core, or submit records to another node"
IMPAIRMENTS: Final = {
    Impairment.SLOW: (
        "protection is reduced: the node is short of CPU time, so forged calls ring for a second or more",
        _MORE_CPU,
    ),
    Impairment.OVERLOADED: (f"{_OFF}: the node or its proxies are overloaded", _MORE_CPU),
    Impairment.LOST_ANNOUNCEMENTS: (f"{_OFF}: a proxy may have sent calls without announcing them", _MORE_CPU),
    Impairment.SILENT_PROXY: (
        f"{_OFF}: a proxy has stopped sending keep-alives",
        "Check that every proxy is running and can reach the node",
    ),
    Impairment.RESTART: (f"{_OFF}: the node has just restarted", "No action is needed; this lasts a minute"),
    Impairment.PARTNER: (
        "protection is reduced: another carrier answers too late, or announces calls after denying them",
        "Check that the other carriers' nodes are reachable and not overloaded",
    ),
}
"""The effect of each impairment, and its remedy."""
