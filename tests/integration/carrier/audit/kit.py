"""A carrier with every kind of stored amount, and the changes that can be made to its files without a key."""

import gzip
import json
import shutil
import sqlite3
import zlib
from contextlib import closing
from datetime import timedelta
from decimal import Decimal
from functools import partial
from hashlib import sha256
from unittest.mock import Mock, patch

import duckdb
import msgspec

from ledgerd.records.vault.reference_secrets import read_reference_secrets, write_reference_secrets
from ledgerd.records.vault.vault import Vault
from tests.integration.carrier.billing.statements.kit import get
from tests.integration.carrier.billing.statements.test_signed_statements import restart
from tests.integration.legs.kit import (
    CENTS_A_MINUTE,
    DAY,
    MIDNIGHT_S,
    Call,
    Carrier,
    amounts_of,
    deck,
    make_calls,
    upload,
)
from tests.integration.service.whole_way_kit import until

DAYS = DROPPED_DAY, CLOSED_DAY, OPEN_DAY = [DAY - timedelta(ago) for ago in (3, 1, 0)]
NEW_RATES = CENTS_A_MINUTE | {"beta": {"44": 7, "447": 20}}
PAID = Decimal("0.30")
SETTLEMENT = "chains/alpha-own/settlement"
BETA = f"{SETTLEMENT}/accounts/beta/own-records"
DATABASE = f"{SETTLEMENT}/calls.duckdb"
VAULT = "chains/alpha-own/data/vault"


def calls_on(day, first_serial):
    offset_s = 86_400 * (day - DAY).days + 7_200
    return [call._replace(serial=first_serial + call.serial, setup_s=call.setup_s + offset_s) for call in make_calls(4)]


class AuditedCarrier(Carrier):
    """It has a dropped, a closed and an open day, and has changed calls, rates and payments after a closing.

    ``folder`` gets ``earlier.backup`` from before the second closing, and that closing's ``statement.zip``.
    """

    def work(self):
        self.folder, self.calls = self.carrier.path.parent, {day: calls_on(day, 10 * at) for at, day in enumerate(DAYS)}
        late = self.calls[CLOSED_DAY][-1]._replace(serial=90, setup_s=MIDNIGHT_S - 3_600)
        self.add_partners()
        self.add_premium_rates()
        self.deliver([call for calls in self.calls.values() for call in calls], "live")
        self.post_cdrs([Call(80, MIDNIGHT_S + 40_000, 0, "+442079460999").cdr() | {"sip_code": "486"}])
        self.record_second_branch(self.calls[OPEN_DAY][1])
        self.close(DROPPED_DAY)
        self.close(CLOSED_DAY)
        self.request("POST", f"/v1/payments/{self.pay('1', PAID)['id']}/reversal", {"reason": "Wrong date"})
        self.pay("2", PAID)
        self.advance(30)
        self.command("backup", self.folder / "earlier.backup")
        self.deliver([late], "live")
        self.calls[CLOSED_DAY].append(late)
        self.correct(
            "beta", "correct", period=str(CLOSED_DAY), file=upload("call_id,seconds\ncall-10@example.com,900\n")
        )
        self.correct("beta", "withdraw", period=str(CLOSED_DAY), file=upload("call_id\ncall-11@example.com\n"))
        rates = {"prices": deck(NEW_RATES["beta"]), "first_day": str(CLOSED_DAY)}
        self.request("POST", "/v1/partners/beta/rates", rates)
        self.correct("gamma", "shift", period=str(OPEN_DAY), shift="+1h")
        self.command("erase", self.calls[OPEN_DAY][0].called, "--reason", "letter")
        self.advance(90)
        self.close(DAY - timedelta(2))
        (self.folder / "statement.zip").write_bytes(get(self, f"/statements/beta/{DAY - timedelta(2)}/proof"))
        until(lambda: self.request("GET", "/v1/money"))
        self.advance(60)
        self.machine.clock.jump(2 * 3_600)
        restart(self, keep_days=5)
        self.advance(60)
        self.stop()

    def add_premium_rates(self):
        """Give gamma a product at twice the price, which no trunk has."""
        cents = {prefix: 2 * rate for prefix, rate in CENTS_A_MINUTE["gamma"].items()}
        rates = {"their_prices": deck(cents), "first_day": str(CLOSED_DAY), "product": "premium"}
        self.request("POST", "/v1/partners/gamma/rates", rates)

    def record_second_branch(self, call):
        """Record a duplicate, as the router of an earlier release did."""
        never = Mock(return_value=False)
        with patch.multiple(
            "ledgerd.carrier.mediation.duplicates.call_matcher", is_other_branch=never, needs_generation=never
        ):
            self.post_cdrs([call._replace(talk_s=call.talk_s + 1).cdr() | {"from_tag": "b"}])
            self.wait_until_idle()
        self.rebuild_database()

    def correct(self, *args, **fields):
        return until(partial(super().correct, *args, **fields))

    def close(self, day):
        body = {"partner": "beta", "period": str(day), "step": "send"}
        until(lambda: self.request("POST", "/chains/beta-own/v1/settlement/balances", body))

    def pay(self, reference, amount):
        until(lambda: len(self.request("GET", "/v1/payments")["periods"]) == 2)
        body = {"partner": "beta", "period": str(CLOSED_DAY), "date": str(DAY), "reference": reference}
        answer = self.request("POST", "/v1/payments", body | {"amount": str(amount), "request_id": reference})
        return answer.get("payment", answer)

    def revenue(self, day):
        """Return what beta owes for a day, by the calls and rates alone."""
        calls = {call.serial: call for call in self.calls[day]}
        if day == CLOSED_DAY:
            calls[10] = calls[10]._replace(talk_s=900)
            del calls[11]
        return amounts_of(calls.values(), CENTS_A_MINUTE if day < CLOSED_DAY else NEW_RATES)["beta"]


def run_sql(path, *statements):
    """Return the rows of the last statement."""
    with closing(duckdb.connect(path) if path.suffix == ".duckdb" else sqlite3.connect(path)) as db:
        rows = [db.execute(statement).fetchall() for statement in statements]
        db.commit()
    return rows[-1]


def read_books(home):
    return [json.loads(line.partition(b" ")[2]) for line in (home / "books.log").read_bytes().splitlines()]


def write_books(home, lines):
    """Write the log with right hashes."""
    digest, text = b"", b""
    for body in map(msgspec.json.encode, lines):
        digest = sha256(digest + body).hexdigest().encode()
        text += digest + b" " + body + b"\n"
    (home / "books.log").write_bytes(text)
    (home / "books.head").write_bytes(digest)


LEG_CHANGES = {
    "price": "price + 0.0001",
    "recorded_talk_ms": "recorded_talk_ms + 60000",
    "corrected_talk_ms": "recorded_talk_ms + 61000",
    "start_ms": "start_ms + 3600000",
    "recorded_ring_ms": "recorded_ring_ms + 1",
    "shift_ms": "60000",
    "direction": "if(direction = 'incoming', 'outgoing', 'incoming')",
    "currency": "'USD'",
    "outcome": "'duplicate'",
    "height": "height + 1000",
    "is_corrected": "NOT is_corrected",
    "product": "'premium'",
    "partner": "if(partner = 'beta', 'gamma', 'beta')",
    "prefix": "if(prefix = '447', '442', '447')",
}


def on_leg(statement, chosen="price > 0"):
    """Return a change of a random leg that also removes the sums of days, which the service would compute again."""

    def change(home, dice):
        query = f"SELECT tx, index FROM leg WHERE {chosen} ORDER BY start_ms, partner"
        tx_id, index = dice.choice(run_sql(home / DATABASE, query))
        reopen = "DELETE FROM closed_day WHERE (partner, day) NOT IN (SELECT (partner, day) FROM dropped_day)"
        run_sql(home / DATABASE, f"{statement} WHERE tx = '{tx_id}' AND index = {index}", reopen)
        return f"record {tx_id}/{index}"

    return change


def change_day_sums(home, dice):
    query = "SELECT partner, day, sums FROM closed_day WHERE octet_length(sums) > 1 ORDER BY ALL"
    partner, day, data = dice.choice(run_sql(home / DATABASE, query))
    sums = msgspec.msgpack.decode(data)
    sums[0][-1][dice.choice([4, 9])] += 100
    changed = f"unhex('{msgspec.msgpack.encode(sums).hex()}')"
    run_sql(home / DATABASE, f"UPDATE closed_day SET sums = {changed} WHERE partner = '{partner}' AND day = {day}")
    return f"account {partner}, {DAY.fromordinal(719_163 + day)}"


def in_database(place, *statements, file=DATABASE):
    return lambda home, _dice: (run_sql(home / file, *statements), place)[1]


def drop_open_day(home, _dice):
    day = OPEN_DAY.toordinal() - 719_163
    chosen = f"FROM leg WHERE partner = 'beta' AND start_ms // 86400000 = {day}"
    places = run_sql(home / DATABASE, f"SELECT tx || '/' || index {chosen} AND price > 0")
    empty = f"UPDATE closed_day SET sums = unhex('90') WHERE partner = 'beta' AND day = {day}"
    run_sql(
        home / DATABASE, f"DELETE {chosen}", empty, f"INSERT INTO dropped_day (partner, day) VALUES ('beta', {day})"
    )
    return places[0][0]


def change_view(home, _dice):
    ((view,),) = run_sql(home / DATABASE, "SELECT sql FROM duckdb_views() WHERE view_name = 'settled'")
    run_sql(home / DATABASE, view.replace("CREATE", "CREATE OR REPLACE").replace("price AS", "2 * price AS"))
    return "call_row"


def change_rate(home, dice):
    """Change any number in any stored rate, even if no call has used it."""
    path, table = home / BETA / "rates.sqlite", dice.choice(["current_code", "earlier_code"])
    prefix, stated = dice.choice(run_sql(path, f"SELECT prefix, stated FROM {table} ORDER BY 1"))
    rows = json.loads(stated)
    rows[0][dice.choice([at for at, value in enumerate(rows[0]) if type(value) is int])] += 1
    text = msgspec.json.encode(rows).decode()
    checksum = zlib.crc32((prefix + text).encode())
    run_sql(path, f"UPDATE {table} SET stated = '{text}', checksum = {checksum} WHERE prefix = '{prefix}'")
    return "rates.sqlite, upload"


def change_upload(home, _dice):
    path = home / BETA / "rates.sqlite"
    ((text,),) = run_sql(path, "SELECT upload FROM step WHERE revision = 2")
    text = msgspec.json.encode((upload := json.loads(text)) | {"from_ms": upload["from_ms"] + 1}).decode()
    run_sql(path, f"UPDATE step SET upload = '{text}', checksum = {zlib.crc32(text.encode())} WHERE revision = 2")
    return "beta/own-records/rates.sqlite"


def on_books(is_wanted, change):
    """Return a change of the lines of the books. change: is given them, and the index of a random wanted one."""

    def change_line(home, dice):
        lines = read_books(home)
        change(lines, dice.choice([at for at, line in enumerate(lines) if is_wanted(line[0])]))
        write_books(home, lines)
        return "books.log"

    return change_line


def is_payment(entry):
    return entry["kind"] == "record" and entry["data"]["type"] in {"entry", "reversal"}


def change_payment(lines, at):
    data = lines[at][0]["data"]
    if "shares" in data:
        data["face_amount"], data["shares"] = 100, [data["shares"][0] | {"amount": -100}]
    else:
        data["entry_id"] = next(line[0]["data"]["id"] for line in lines if is_payment(line[0]))[::-1]


def append_payment(lines, at):
    lines.append([lines[at][0] | {"data": lines[at][0]["data"] | {"id": "new"}}])


def on_file(pattern, change):
    """Return a change of a random file of an account. change: is given its path."""

    def change_file(home, dice):
        change(path := dice.choice(sorted((home / BETA).glob(pattern))))
        return f"step {int(path.name)}" if path.name.isdecimal() and not path.exists() and _is_last(path) else path.name

    return change_file


def _is_last(step):
    return not step.with_name(f"{int(step.name) + 1:08}").exists()


def flip_bit(path):
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


def repeat_last_step(home, _dice):
    last = max((home / BETA).glob("0*"))
    (copy := last.with_name(f"{int(last.name) + 1:08}")).write_bytes(last.read_bytes())
    return copy.name


def remove_account(home, _dice):
    (home / SETTLEMENT / "accounts/gamma").rename(home / "gamma")
    write_books(home, [line for line in read_books(home) if line[0].get("partner") != "gamma"])
    return "its account is missing"


def change_manifest(home, _dice):
    path = home / "agent/vault/vault.sqlite"
    manifest = msgspec.msgpack.decode(run_sql(path, "SELECT body FROM manifest WHERE number = 1")[0][0])
    manifest[2][0][1] = "rejected"
    run_sql(path, f"UPDATE manifest SET body = x'{msgspec.msgpack.encode(manifest).hex()}' WHERE number = 1")
    return "manifests 1 to"


def change_block(home, _dice):
    flip_bit(min(path for path in (home / "chains/alpha-own/data/segments").iterdir() if path.stat().st_size > 1_000))
    return "chain alpha-own"


def change_destination_and_price(home, _dice):
    """Make an open call to a mobile number one to a landline, at the right price for that."""
    day = OPEN_DAY.toordinal() - 719_163
    chosen = f"WHERE partner = 'gamma' AND prefix = '447' AND price > 0 AND start_ms // 86400000 = {day}"
    ((place,),) = run_sql(home / DATABASE, f"SELECT min(tx || '/' || index) FROM leg {chosen}")
    run_sql(
        home / DATABASE,
        f"UPDATE leg SET prefix = '442', price = price / 4 {chosen}",
        "DELETE FROM closed_day WHERE partner = 'gamma'",
    )
    return f"record {place}"


def change_route_and_legs(home, _dice):
    """Give gamma's calls the other product, in the vault and in their legs, at the right price for that."""
    run_sql(
        home / VAULT / "vault.sqlite",
        """UPDATE route_list SET routes = replace(routes, '"gamma","",', '"gamma","premium",')""",
    )
    premium = "UPDATE leg SET product = 'premium', price = 2 * price WHERE partner = 'gamma'"
    run_sql(home / DATABASE, premium, "DELETE FROM closed_day WHERE partner = 'gamma'")
    return "is not the one that the record commits to"


def bill_duplicate(home, _dice):
    """Give a duplicate all the values that it would have as a call of its own."""
    ((place,),) = run_sql(
        home / DATABASE,
        "DELETE FROM closed_day WHERE partner = 'gamma'",
        """UPDATE leg SET outcome = 'matched', price = twin.price, destination = twin.destination, call_key = 1,
            is_corrected = twin.is_corrected FROM leg twin WHERE leg.partner = 'gamma' AND leg.outcome = 'duplicate'
            AND (twin.partner, twin.start_ms, twin.outcome) = (leg.partner, leg.start_ms, 'matched')""",
        "SELECT tx || '/' || index FROM leg WHERE call_key = 1",
    )
    return f"record {place}: the leg is billed, but so is another record"


CHANGES = {
    "leg duplicate billed": bill_duplicate,
    "other route": in_database(
        "the product differs",
        """UPDATE route_list SET routes = replace(routes, '"beta","",', '"beta","premium",')""",
        file=f"{VAULT}/vault.sqlite",
    ),
    "other route and legs": change_route_and_legs,
    **{f"leg {name}": on_leg(f"UPDATE leg SET {name} = {value}") for name, value in LEG_CHANGES.items()},
    **{
        f"failed leg {name}": on_leg(statement, "recorded_talk_ms = 0 AND partner = 'beta'")
        for name, statement in {
            "priced": "UPDATE leg SET price = 1",
            "answered": "UPDATE leg SET recorded_talk_ms = 1",
            "moved": "UPDATE leg SET start_ms = start_ms + 1",
            "dropped": "DELETE FROM leg",
        }.items()
    },
    "leg dropped": on_leg("DELETE FROM leg"),
    "leg repeated": on_leg("INSERT INTO leg FROM leg"),
    "leg without price and number": on_leg("UPDATE leg SET prefix = NULL, price = NULL"),
    "leg destination and price": change_destination_and_price,
    "database sums": change_day_sums,
    "database sums repeated": in_database(
        "account beta", "INSERT INTO closed_day FROM closed_day WHERE partner = 'beta'"
    ),
    "database sums of a dropped day": in_database(f"account beta, {DROPPED_DAY}", "DELETE FROM closed_day"),
    "database open day dropped": drop_open_day,
    "database calendar": in_database("calendar", "UPDATE calendar SET zone = 'Asia/Tokyo'"),
    "database view": change_view,
    "database position": in_database("added twice", "UPDATE about SET height = 1"),
    "database waiting record": in_database("calls.duckdb", "INSERT INTO record (partner) VALUES ('beta')"),
    "rate changed": change_rate,
    "rate upload": change_upload,
    "rate dropped": in_database(
        "rates.sqlite", "DELETE FROM earlier_code WHERE prefix = '447'", file=f"{BETA}/rates.sqlite"
    ),
    "rate repeated": in_database(
        "rates.sqlite", "INSERT INTO earlier_code SELECT * FROM earlier_code", file=f"{BETA}/rates.sqlite"
    ),
    "books payment": on_books(is_payment, change_payment),
    "books payment dropped": on_books(is_payment, list.pop),
    "books payment repeated": on_books(is_payment, lambda lines, at: lines.insert(at, lines[at])),
    "books payment added": on_books(lambda entry: is_payment(entry) and "id" in entry["data"], append_payment),
    "books period": on_books(
        lambda entry: entry["kind"] == "period", lambda lines, at: lines[at][0]["data"].update(revenue=1)
    ),
    "books end": on_books(is_payment, lambda lines, at: lines.__delitem__(slice(at, None))),
    "file of a statement dropped": on_file("[cprs]*-*", lambda path: path.unlink()),
    "file changed": on_file("[0ceprs]*[0-9a-f]", flip_bit),
    "file of a step dropped": on_file("0*", lambda path: path.unlink()),
    "file of a step repeated": repeat_last_step,
    "file of an account dropped": remove_account,
    "other manifest": change_manifest,
    "other block": change_block,
}
"""Each is given a copy of the directory and a random generator, and returns the place that the audit must name."""


def change_destination_without_vault(home):
    shutil.rmtree(home / VAULT)
    Vault(home / VAULT, bytes.fromhex((home / VAULT).parents[1].joinpath("secret").read_text())).close()
    change_destination_and_price(home, None)
    ((count, amount),) = run_sql(home / DATABASE, "SELECT count(*), sum(price) FROM leg WHERE recorded_talk_ms > 0")
    return "The destinations of calls that the vault lacks", count, amount


def delete_link_keys(home):
    """Leave no key that opens a recorded call, as the holder of the member secret can."""
    path, secret = home / SETTLEMENT / "links", bytes.fromhex((home / "chains/alpha-own/secret").read_text())
    day = OPEN_DAY.toordinal() - 719_163 + 3
    write_reference_secrets(
        path, secret, [msgspec.structs.replace(link, day=day) for link in read_reference_secrets(path, secret)]
    )


def add_earlier_books(home):
    payment = {"id": "1", "partner": "beta", "currency": "EUR", "amount": 25_000, "day": 1}
    payment |= {"days": [1, 1], "reference": "", "actor": "", "time_ms": 0}
    (home / "books.json").write_text(json.dumps({"payments": [payment]}))
    return "Entries in books.json", 1, Decimal("2.50")


def append_period(home, **fields):
    period = {"partner": "delta", "days": [1, 1], "digest": "00", "currency": "EUR", "revenue": 70_000, "cost": 0}
    write_books(home, [*read_books(home), [{"kind": "period", "time_ms": 0, "actor": "", "data": period | fields}]])
    return "Booked periods whose chain or account is not among the files", 1, Decimal(7)


def supersede_period(home):
    append_period(home, superseded_day=2)
    return "The periods that those lines take out", 1, Decimal(7)


UNPROVABLE_CHANGES = [change_destination_without_vault, add_earlier_books, append_period, supersede_period]
"""Changes of what nothing has anchored. Each returns a line that the report must have, with its count and amount."""


def rewrite_statement(export, number, change):
    """Change the rows of beta's statement in an export, as its service would have written them.

    All hashes that lead to the log are repaired, and its lines are given the new sums. Only the chain stays.
    change: is given the rows of ``calls.csv``, and returns how much more beta is charged for CLOSED_DAY.
    """
    folder = export / BETA
    steps = {path: msgspec.msgpack.decode(path.read_bytes()) for path in sorted(folder.glob("0*"))}
    closing_ = [step["closing"] for step in steps.values() if "closing" in step][number - 1]
    calls = folder / f"calls-{closing_['digest'].hex()}"
    head, *rows = [line.split(",") for line in gzip.decompress(calls.read_bytes()).decode().splitlines()]
    units = change(rows)
    calls.write_bytes(gzip.compress("".join(",".join(row) + "\r\n" for row in [head, *rows]).encode()))
    next(line for line in closing_["details"][5] if line[0] == CLOSED_DAY.toordinal() - 719_163 and not line[4])[8] += (
        units
    )
    previous = ""
    for path, step in steps.items():
        step.pop("digests", None)
        path.write_bytes(msgspec.msgpack.encode(step | {"previous": previous}))
        previous = sha256(path.read_bytes()).hexdigest()
