"""Print each block once it is final, starting at the first block or after HEIGHT.

python examples/follow.py [HEIGHT]
"""

import sys

from ledgerd import Client

seen = int(sys.argv[1]) if len(sys.argv) > 1 else 0
with Client() as ledger:
    for event in ledger.events(after=seen):
        if event["event"] == "final":
            print(f"block {event['height']}: {event['totals']['records']} records", flush=True)
