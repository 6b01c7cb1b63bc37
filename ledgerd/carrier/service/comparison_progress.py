"""Tells whether the settlement service has compared every final call, so that no command takes silence for agreement.

Source: docs/settle/partners.md, "Follow the calls".
"""

import time
from typing import Final

from ledger.errors import LedgerError
from ledgerd.carrier.billing.accounts.follower import TERMS_JOB, AccountFollower

READING_JOB: Final = "reading final calls"
WAIT_S: Final = 10.0
"""How long a command waits for a service that is catching up, or retrying."""
POLL_S: Final = 0.25


def why_incomplete(follower: AccountFollower, partner: str) -> str:
    """Return why some final calls with a partner, or with any, have not been compared; empty if all have been."""
    deadline_s = time.monotonic() + WAIT_S
    try:
        # Blocks that become final meanwhile do not count, or a busy chain would never be up to date.
        height = follower.settlement.read_final_height()
        while (reason := _find_obstacle(follower, partner, height)) and time.monotonic() < deadline_s:
            time.sleep(POLL_S)
    except LedgerError as error:
        return f"the settlement service cannot read its node: {error.sentence()}"
    return reason


def _find_obstacle(follower: AccountFollower, partner: str, height: int) -> str:
    is_synced = follower.wait_until_synced(height, POLL_S)
    for failed in follower.progress.failed_jobs.current():
        if failed.job in {READING_JOB, TERMS_JOB}:
            return f"the settlement service fails at {failed.job}: {failed.error}"
    if not is_synced:
        return f"the settlement service has not read all {height:,} final blocks yet"
    partners = follower.billing_zones()
    if not partners or (partner and partner not in partners):
        return f"there is no agreement with {partner or 'any partner'}"
    if (state := follower.settlement.signer.get("/v1/status")["sync"]["state"]) != "in-step":
        return f"the node may lack final blocks, because its state is {state}"
    return ""
