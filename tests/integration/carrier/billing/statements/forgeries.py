"""Changed statements, with what both verifiers must say about each. It uses none of their code."""

import csv
import io
import json
import struct
import warnings
import zlib
from decimal import Decimal
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple
from zipfile import ZipFile, ZipInfo

from ledger import merkle
from ledger.crypto import PrivateKey

RELEASED = Path(__file__).parents[4] / "ledgerd/fixtures/statement-1.2.0.zip"
FORMAT_2 = RELEASED.with_name("statement-format-2.zip")


class Forgery(NamedTuple):
    name: str
    data: bytes
    reason: str
    earlier: tuple[bytes, ...] = ()


def unzip(data):
    with ZipFile(io.BytesIO(data)) as archive:
        return {name: archive.read(name) for name in archive.namelist()}


def zipped(files, *more, unlisted=0):
    data = io.BytesIO()
    with warnings.catch_warnings(action="ignore"), ZipFile(data, "w") as archive:
        for member in [*files.items(), *more]:
            archive.writestr(*member)
        del archive.filelist[len(archive.filelist) - unlisted :]
    return data.getvalue()


def rows_of(data):
    return list(csv.DictReader(io.StringIO(data.decode())))


def table(rows):
    text = io.StringIO()
    csv.writer(text).writerows([rows[0], *(row.values() for row in rows)])
    return text.getvalue().encode()


def without(mapping, *names):
    return {name: value for name, value in mapping.items() if name not in names}


def with_calls(files, calls):
    """Return the files with these calls, and totals by destination that fit them."""
    sums = {}
    for call in calls:
        is_call = call["kind"] != "adjustment"
        key = call["charged_by"], call["currency"], call["destination"] if is_call else "(adjustments)"
        count, seconds, amount = sums.get(key, (0, 0, 0))
        sums[key] = count + is_call, seconds + int(call["seconds"]), amount + Decimal(call["price"])
    columns = rows_of(files["destinations.csv"])[0]
    totals = [dict(zip(columns, (*key, *sums[key]), strict=True)) for key in sorted(sums)]
    return files | {"calls.csv": table(calls), "destinations.csv": table(totals)}


def records_of(files):
    return [record for line in files["proof.jsonl"].splitlines() for record in json.loads(line)["records"]]


def with_records(files, records):
    return files | {"proof.jsonl": json.dumps({"records": records}).encode()}


def root_of(records):
    return merkle.root(sorted(sha256(b"\0" + ",".join(map(str, record)).encode()).digest() for record in records)).hex()


def signed(files, key, **changes):
    """Return an archive whose hashes and signature fit its files."""
    hashes = {f"{name}_sha256": sha256(files[f"{name}.csv"]).hexdigest() for name in ("calls", "rates")}
    hashes["records_root"] = root_of(records_of(files))
    statement = json.dumps(json.loads(files["statement.json"]) | hashes | changes).encode()
    covered = without(files, "manifest.json", "manifest.sig") | {"statement.json": statement}
    listed = {name: sha256(data).hexdigest() for name, data in covered.items()}
    fields = json.loads(files["manifest.json"]) | {"files": listed, "public_key": key.public_key.hex()}
    manifest = json.dumps(fields).encode()
    signature = key.sign(sha256(b"ledgerd/statement-manifest/1\0" + manifest).digest())
    return zipped(covered | {"manifest.json": manifest, "manifest.sig": signature})


def downgraded(data):
    """Return a statement in the format of release 1.2.0, with other prices."""
    files = {name: unzip(data)[name] for name in unzip(RELEASED.read_bytes())}
    calls = [without(call, "rate_ids") | {"price": "777.0000"} for call in rows_of(files["calls.csv"])]
    return zipped(with_calls(files, calls))


def changed_members(data):
    files = unzip(data)
    for name, contents in files.items():
        for position in 0, len(contents) // 2, len(contents) - 1:
            flipped = contents[:position] + bytes([contents[position] ^ 1]) + contents[position + 1 :]
            yield Forgery(f"byte {position} of {name}", zipped(files | {name: flipped}), "")
        yield Forgery(f"{name} extended", zipped(files | {name: contents + b"\n"}), "sign")
        yield Forgery(f"{name} removed", zipped(without(files, name)), name)
        yield Forgery(f"{name} twice", zipped(files | {name: b"forged"}, (name, contents)), "a file twice")
    for name in "invoice.pdf", "Statement.pdf", "./calls.csv", "constructor":
        yield Forgery(f"{name} added", zipped(files | {name: b"forged"}), "was added")
    yield Forgery("unlisted member", zipped(files, ("statement.pdf", b"forged"), unlisted=1), "outside its files")
    yield Forgery("two archives", zipped({"statement.pdf": b"forged"}) + data, "outside its files")
    renamed = ZipInfo("README.txt")
    renamed.extra = struct.pack("<HHBI", 0x7075, 10, 1, zlib.crc32(b"README.txt")) + b"a.pdf"
    yield Forgery("second name", zipped(without(files, "README.txt"), (renamed, files["README.txt"])), "two names")
    stripped = without(files, "manifest.json", "manifest.sig", "statement.json", "rates.csv")
    yield Forgery("no signature", zipped(stripped), "the file is missing")


def changed_contents(data, key):
    """Yield each change without a signature, signed by a stranger, and signed by the issuer."""
    files, stranger = unzip(data), PrivateKey.generate()
    calls, rates = rows_of(files["calls.csv"]), rows_of(files["rates.csv"])

    def first_call(**cells):
        return with_calls(files, [calls[0] | cells, *calls[1:]])

    def first_rate(**cells):
        return files | {"rates.csv": table([rates[0] | cells, *rates[1:]])}

    extra = calls[0] | {"kind": "adjustment", "seconds": "0", "price": "5000.0000", "record": "", "rate_ids": ""}
    first, *others = records_of(files)
    for name, changed, reason in (
        ("price times ten", first_call(price=10 * Decimal(calls[0]["price"])), "does not match the rate"),
        ("currency", first_call(currency="GBP"), "does not apply"),
        ("payer", first_call(charged_by="beta"), "does not apply"),
        ("destination", first_call(destination="Cuba"), "does not apply"),
        ("duration", first_call(seconds="32"), "duration differs"),
        ("start", first_call(start_utc="2020-01-01 00:00:00"), "start differs"),
        ("increment", first_rate(increment_s="1"), "does not match the rate"),
        ("expired rate", first_rate(until_utc=calls[0]["start_utc"]), "does not apply"),
        ("future rate", first_rate(from_utc="2099-01-01 00:00:00"), "does not apply"),
        ("shadowed rate", files | {"rates.csv": table([rates[0] | {"rate": "0"}, *rates])}, "same ID"),
        ("adjustment", with_calls(files, [*calls, extra]), "amount due"),
        ("third currency", with_calls(files, [*calls, extra | {"currency": "GBP"}]), "amount due"),
        ("only an adjustment", with_calls(files, [extra]) | {"proof.jsonl": b""}, "amount due"),
        ("repeated call", with_calls(files, [*calls, calls[0]]), "listed twice"),
        ("dropped call", with_calls(files, calls[1:]), "missing from the list"),
        ("totals", first_call(price="9.0000") | {"calls.csv": files["calls.csv"]}, "not the sums"),
        ("longer record", with_records(files, [[*first[:3], first[3] + 1000], *others]), "duration differs"),
        ("repeated record", with_records(files, [first, first, *others]), "repeated"),
        ("dropped record", with_records(files, others), "no proven record"),
        ("time as text", with_records(files, [[*first[:3], str(first[3])], *others]), "unreadable"),
    ):
        yield Forgery(name, zipped(changed), "changed after signing")
        yield Forgery(f"{name}, by a stranger", signed(changed, stranger), "does not belong to the issuer")
        yield Forgery(f"{name}, by the issuer", signed(changed, key), reason)
    euros, dollars = json.loads(files["statement.json"])["payments"]
    for change in {"amount": "0.89"}, {"pays": "alpha", "to": "beta"}, {"pays": "gamma"}:
        yield Forgery(str(change), signed(files, key, payments=[euros | change, dollars]), "amount due")
    yield Forgery("other calls than closed", signed(files, key, calls_sha256="0" * 64), "after the period was closed")
    yield Forgery("other records than closed", signed(files, key, records_root=root_of(others)), "after the period was")
    chain_id = bytes.fromhex(json.loads(files["statement.json"])["chain_id"])
    for name, named, signer, endorsed in (
        ("endorsed by itself", stranger, stranger, chain_id + stranger.public_key),
        ("forged endorsement", key, stranger, chain_id + stranger.public_key),
        ("endorsement of another key", key, key, chain_id + key.public_key),
        ("endorsement for another chain", key, key, bytes(32) + stranger.public_key),
    ):
        signature = signer.sign(sha256(b"ledgerd/statement-key/1\0" + endorsed).digest())
        manifest = {"endorsements": [{"public_key": named.public_key.hex(), "signature": signature.hex()}]}
        yield Forgery(name, signed(files | {"manifest.json": json.dumps(manifest)}, stranger), "does not belong")


def changed_receipts():
    files = unzip(RELEASED.read_bytes())
    for old, new, reason in (
        (b'"leaves":["', b'"leaves":["AAAA', "record"),
        (b'sip_code\\":200', b'sip_code\\":201', "item_path"),
    ):
        yield Forgery(new.decode(), zipped(files | {"proof.jsonl": files["proof.jsonl"].replace(old, new)}), reason)


def changed_series(statements, key):
    first, second, third = statements
    previous = sha256(unzip(first)["statement.json"]).hexdigest()
    days = dict.fromkeys(("first_day", "last_day"), "2099-01-01")
    again = signed(unzip(first), key, number=2, previous=previous, **days)
    yield Forgery("gap", third, "statement 2 is missing", (first,))
    yield Forgery("billed twice", again, "billed on two statements", (first,))
    yield Forgery("sent twice", first, "is not earlier", (first,))
    yield Forgery("replaced", second, "different version", (signed(unzip(first), key, payment_days=1),))
    yield Forgery("overlap", signed(unzip(second), key, first_day="2020-01-01"), "two statements cover", (first,))
    yield Forgery("downgraded", downgraded(FORMAT_2.read_bytes()), "not signed", (FORMAT_2.read_bytes(),))
    yield Forgery("downgraded without receipts", downgraded(second), "")
    yield Forgery("another issuer", first, "another chain", (RELEASED.read_bytes(),))
    yield Forgery("unsigned, billed twice", RELEASED.read_bytes(), "billed on two statements", (RELEASED.read_bytes(),))


def all_forgeries(statements, key):
    return [
        *changed_members(statements[1]),
        *changed_contents(statements[1], key),
        *changed_series(statements, key),
        *changed_members(FORMAT_2.read_bytes()),
        *changed_receipts(),
    ]
