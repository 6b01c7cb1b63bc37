"""Submit the calls in a CSV file.

    python examples/submit_csv.py calls.csv

The first line names the columns: call_id,from_tag,from,to,start_time,end_time,sip_code (times in seconds since 1970).
docs/reference/cdr-fields.md lists further columns. It is safe to submit a file twice: each call counts once.
"""

import csv
import sys
from pathlib import Path

from ledgerd import Client

with Path(sys.argv[1]).open(newline="") as file, Client() as ledger:
    for line, result in enumerate(ledger.submit_each(csv.DictReader(file), path="/v1/ingest/kamailio"), start=2):
        reason = f": {result.problem['detail']}" if result.problem else ""
        print(f"line {line}: {result.outcome}{reason}")
