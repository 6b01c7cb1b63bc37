"""Verify a receipt using only the genesis file.

    python examples/verify_receipt.py receipt.json genesis.json

No node is contacted. Get the genesis file from a source you trust, and the receipt with `ledgerctl receipt`.
"""

import sys

from ledgerd import InvalidReceipt, check_receipt

try:
    receipt = check_receipt(sys.argv[1], genesis=sys.argv[2])
except InvalidReceipt as error:
    sys.exit(f"not valid: {error}")
print(f"valid: {receipt}")
