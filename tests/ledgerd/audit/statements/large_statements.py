"""Makes a statement of any size from the specification, with a rate for each call and a shuffled proof."""

import json
import random
from datetime import UTC, datetime
from hashlib import sha256

from ledger.crypto import PrivateKey
from ledger.genesis import Role, chain_id_of, genesis_from_json
from tests.integration.carrier.billing.statements.forgeries import (
    FORMAT_2,
    rows_of,
    signed,
    table,
    unzip,
    with_calls,
    without,
)

KEY = PrivateKey.generate()
FIRST_S = 1_790_000_000


def make_statement(serials, *, corrected=(), after=None):
    """Return a ZIP file in which alpha charges 1 EUR for each call. after: the previous statement."""
    files = unzip(FORMAT_2.read_bytes())
    (issuer,) = genesis_from_json(files["genesis.json"], where="").members
    signer = next(key.public_key.hex() for key in issuer.keys if key.roles & Role.SUBMIT)
    genesis = without(json.loads(files["genesis.json"]), "chain_id")
    files["genesis.json"] = json.dumps(genesis).replace(signer, KEY.public_key.hex()).encode()
    tariff = {"charged_by": "alpha", "currency": "EUR", "destination": "London"}
    rate = dict.fromkeys(rows_of(files["rates.csv"])[0], "0") | tariff | {"until_utc": "", "increment_s": 1, "fee": 1}
    call = rows_of(files["calls.csv"])[0] | tariff | {"seconds": 60, "price": "1.0000"}
    calls, records = [], []
    for serial in serials:
        record, start_s = sha256(b"%d" % serial).hexdigest()[:32], FIRST_S + serial
        start = f"{datetime.fromtimestamp(start_s, UTC):%Y-%m-%d %H:%M:%S}"
        kind = "corrected call" if serial in corrected else "call"
        calls.append(call | {"kind": kind, "start_utc": start, "record": record, "rate_ids": serial})
        records.append([record, 1_000 * start_s, 1_000 * start_s, 60_000])
    random.Random(1).shuffle(records)
    lines = (json.dumps({"records": records[first : first + 50]}) for first in range(0, len(records), 50))
    files["proof.jsonl"] = "\n".join(lines).encode()
    files["rates.csv"] = table([rate | {"id": serial} for serial in serials])
    previous = unzip(after)["statement.json"] if after else None
    number = json.loads(previous)["number"] + 1 if previous else 1
    return signed(
        with_calls(files, calls) | {"manifest.json": b"{}"},
        KEY,
        format=3,
        chain_id=chain_id_of(genesis_from_json(files["genesis.json"], where="")).hex(),
        number=number,
        previous=sha256(previous).hexdigest() if previous else "",
        first_day=f"2026-{number:02}-01",
        last_day=f"2026-{number:02}-28",
        payments=[{"pays": "beta", "to": "alpha", "amount": f"{len(calls)}.00", "currency": "EUR"}],
    )
