"""One command erases a person from every place of a carrier, and nobody else."""

import base64
import csv
import json
import re
from contextlib import closing
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from zipfile import ZipFile
from zlib import crc32

import pytest
from msgspec.structs import replace
from typer.testing import CliRunner

from ledgerd.agent.dead_letters.queue import DeadLetterQueue, dead_letter_event
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.carrier.billing.legs.transit_margin import transit_key_of
from ledgerd.carrier.billing.sums import day_trees
from ledgerd.carrier.installation.directory import Chain
from ledgerd.carrier.mediation.routed_calls.held_calls import HeldCalls
from ledgerd.carrier.mediation.trunks.seen_trunks import SeenTrunks
from ledgerd.carrier.mediation.trunks.trunks_file import write_trunks
from ledgerd.carrier.service.account_api.database_socket import open_database
from ledgerd.cdr.trunks.assigned import Trunk
from ledgerd.cli import ledgerctl
from ledgerd.cli.verify import verify
from ledgerd.records.vault.vault import Vault
from tests.integration.service.billing_model import Agreement, Call
from tests.integration.service.whole_way_kit import PARAMETERS, RefusedError, TwoServices, until, until_equal

DIGITS = "442079460777"
NUMBER, LOOKALIKE = f"+{DIGITS}", "+12079460777"
BETA, GAMMA, UNKNOWN = "192.0.2.1", "192.0.2.3", "192.0.2.9"
DECK = Agreement(None, "UTC", 1).deck


def run(app, one, *words):
    return CliRunner().invoke(app, [*words, "--home", str(one.carrier.path)], input="+44 20 7946 0777\n")


def erase(one, *options):
    result = run(ledgerctl.app, one, "erase", "-", "--reason", "letter of 21 November", "--json", *options)
    report = json.loads(result.stdout)
    counts = {each.pop("place"): {name: n for name, n in each.items() if n} for each in report["erased"]}
    return result.exit_code, counts, report["left"]


def everything_readable(carrier):
    """Return all files, and all that the carrier's secrets decrypt."""
    texts = [file.read_bytes() for file in carrier.path.rglob("*") if file.is_file()]
    vaults = [(chain.data / "vault", chain.member_secret) for chain in carrier.chains()]
    for directory, secret in [(carrier.spool / "vault", carrier.secret), *vaults]:
        with closing(Vault(directory, read_secret(secret))) as vault:
            for record in vault.records_before(None, 1_000):
                texts += [field.value for field in vault.private_view(record.record_key).fields.values()]
            texts += [document for call in HeldCalls(vault) for _, document in call.documents]
            texts += [trunk.value.encode() for trunk in SeenTrunks(vault).read()]
    return b"\n".join(texts)


def send_calls(one, prefix, address):
    """Send a call to the person, one that the person forwarded, and one to a similar number."""
    start_s = now_ms() // 1000 - 600
    numbers = {"to": DIGITS, "forwarded": "442079460100", "other": LOOKALIKE[1:]}
    calls = [Call(f"{prefix}-{name}", "alpha", start_s, 60, called) for name, called in numbers.items()]
    extras = [{"trunk": f"PJSIP/{DIGITS}"}, {"diversion": "<tel:+44-20-7946-0777>"}, {}]
    one.send([one.cdr(call, address, **extra) for call, extra in zip(calls, extras, strict=True)])


def record_calls(two, prefix):
    one = two.alpha
    two.agree(DECK, first_day=str(datetime.now(UTC).date() - timedelta(1)))
    send_calls(one, prefix, BETA)
    until(lambda: len(one.request("GET", f"/chains/{one.chain}/v1/records")["records"]) == 3)


def check_unsearchable_chain_is_reported(one):
    chain = Chain(one.carrier, "beta")
    files = [chain.path / "chain.toml", chain.data / "vault" / "vault.sqlite"]
    moved = [file.rename(file.with_suffix(".moved")) for file in files]
    result = run(ledgerctl.app, one, "erase", NUMBER, "--dry-run")
    assert "LEFT chain beta: could not be searched" in result.stdout
    for file, original in zip(moved, files, strict=True):
        file.rename(original)


def check_hold_is_reported(one):
    """A call to the person and a forwarded one remain on beta-2, and a trunk in the intake."""
    chain = Chain(one.carrier, "beta-2")
    with closing(Vault(chain.data / "vault", read_secret(chain.member_secret))) as vault:
        hold = vault.erasure.holds.place(reason="court order", who="legal", now_ms=now_ms(), subjects=[NUMBER])
    kept, left = {"chain beta-2": {"on_hold": 2}}, ["chain beta-2: a dispute hold keeps 2 calls"]
    assert erase(one) == (1, {"intake": {"trunks": 1}} | kept, left)
    assert erase(one) == (1, kept, left)
    assert erase(one, "--dry-run") == (0, kept, left)
    with closing(Vault(chain.data / "vault", read_secret(chain.member_secret))) as vault:
        vault.erasure.holds.release(hold.number, who="legal", now_ms=now_ms())
    assert erase(one) == (0, {"chain beta-2": {"records": 1}}, [])


def test_person_is_erased_everywhere_and_nobody_else(tmp_path, monkeypatch):
    with TwoServices(tmp_path, monkeypatch) as two:
        one = two.alpha
        write_trunks(one.carrier, "beta", [Trunk("address", BETA)])
        write_trunks(one.carrier, "gamma", [Trunk("address", GAMMA)])
        record_calls(two, "closed")
        for each in two.both:
            each.command("close", tmp_path / f"{each.name}.closing", "--yes")
        two.found_chain("-2")
        record_calls(two, "open")
        send_calls(one, "waiting", GAMMA)
        send_calls(one, "held", UNKNOWN)
        until_equal(lambda: one.request("GET", "/v1/trunks")["held"], {"unassigned": 3, "waiting": {"gamma": 3}})
        one.send([{"to": NUMBER}, {"to": "+33199001234"}])
        with closing(DeadLetterQueue(Chain(one.carrier, "beta").spool)) as letters:
            letters.add(
                [dead_letter_event(b"0" + DIGITS[2:].encode(), stage="spool", reason="damaged", time_ms=1, kind=0)]
            )
        listed = run(ledgerctl.app, one, "dead", "list", "--json").stdout.splitlines()
        assert [json.loads(line)["place"] for line in listed] == ["chain beta", "intake", "intake"]
        token = re.search(r"lt_\S+", one.command("token", "new", "support", "--role", "private"))[0]
        until(lambda: one.request("GET", "/v1/chains", token=token))
        with pytest.raises(RefusedError, match="403"):
            one.request("POST", "/v1/erasure-requests", {"subject": NUMBER, "reason": "letter"}, token=token)
        with pytest.raises(RefusedError, match="must not contain the number"):
            one.request("POST", "/v1/erasure-requests", {"subject": NUMBER, "reason": "from 020 7946 0777"})

        expected = {
            "intake": {"held_calls": 2, "waiting_calls": 2, "dead_letters": 1, "trunks": 1},
            "chain beta": {"records": 2, "dead_letters": 1},
            "chain beta-2": {"records": 2},
        }
        assert erase(one, "--dry-run") == (0, expected, [])
        assert erase(one) == (0, expected, [])
        assert erase(one) == (1, {}, [])
        assert run(ledgerctl.app, one, "dead", "drop", "--all").stdout == "1 dropped\n"

        outcomes = until(one.outcomes, lambda found: "dead_letters" not in found)
        assert (outcomes["erased"], outcomes.get("remainder")) == ((4, 240), None)
        send_calls(one, "later", BETA)
        until(lambda: len(one.request("GET", f"/chains/{one.chain}/v1/records")["records"]) == 6)
        one.stop()
        check_unsearchable_chain_is_reported(one)
        check_hold_is_reported(one)

    readable = everything_readable(one.carrier)
    assert [text for text in (DIGITS, "02079460777", "7946-0777") if text.encode() in readable] == []
    for prefix in ("closed", "open", "later", "waiting", "held"):
        assert f"{prefix}-other".encode() in readable
        assert f"{prefix}-forwarded".encode() not in readable


# -- days that settlement has already summed and hashed ----------------------------------------------------------------

EARLIER, FIRST, LAST = (datetime.now(UTC).date() - timedelta(ago) for ago in (5, 4, 3))
PERIOD, OTHER = f"{FIRST}..{LAST}", "442079460100"
BY_ADDRESS = {"field": "address", "value": BETA}
NAMED_TRUNKS = [
    {"field": "channel", "value": f"PJSIP/{DIGITS}-*", "direction": "incoming"},
    {"field": "trunk", "value": f"pbx-{DIGITS}"},
]


def past_call(sender, day, seconds, called):
    return Call(f"call-{seconds}", sender, datetime.combine(day, time(12), UTC).timestamp(), seconds, called)


DISPUTED = past_call("alpha", FIRST, 100, DIGITS)
EXTENSION = past_call("alpha", FIRST, 11, f"{DIGITS}#1234")
TRANSIT = past_call("beta", LAST, 13, DIGITS)
FROM_TRUNK = past_call("beta", FIRST, 17, OTHER)
BILLED = [DISPUTED, EXTENSION, TRANSIT, FROM_TRUNK, past_call("alpha", LAST, 19, OTHER)]
"""The calls of the period. Each costs a cent per second."""


def gamma_deck(cents):
    return {"name": "rates.csv", "data": base64.b64encode(Agreement(None, "UTC", cents).deck.encode()).decode()}


def query(one, chain, text):
    until(lambda: one.request("GET", f"/chains/{chain}/v1/settlement/session"))
    return read_database(one, chain, text)


def read_database(one, chain, text):
    with open_database(one.carrier.chain(chain).settlement) as tables:
        return tables.fetch_rows(text)


def record_past_calls(two):
    """Before the period, alpha also has a transit call to an extension, and a call of unknown direction."""
    alpha, beta = two.both
    alpha.set_trunks([BY_ADDRESS, *NAMED_TRUNKS])
    beta.set_trunks([BY_ADDRESS])
    alpha.request("POST", "/v1/partners", {"partner": "gamma", "trunks": [GAMMA], "their_prices": gamma_deck(3)})
    two.agree(DECK, first_day=str(EARLIER))
    ours = {TRANSIT.call_id: {"dst_ip": GAMMA}, FROM_TRUNK.call_id: {"channel": f"PJSIP/{DIGITS}-0001"}}
    theirs = {DISPUTED.call_id: {"end_time": f"{DISPUTED.start_s + 2 + DISPUTED.seconds + 30:.3f}"}}
    for one, fields in ((alpha, ours), (beta, theirs)):
        one.send([one.cdr(each, BETA, **fields.get(each.call_id, {})) for each in BILLED])
    extension = alpha.cdr(past_call("beta", EARLIER, 23, OTHER), BETA, dst_ip=GAMMA, to="sip:4711@example.com")
    undirected = alpha.cdr(past_call("alpha", EARLIER, 29, OTHER), UNKNOWN, src_ip=UNKNOWN, trunk=f"pbx-{DIGITS}")
    alpha.send([extension, undirected])
    counts = "SELECT count(record_ours), count(record_theirs) FROM book.call"
    for one, chain, expected in ((alpha, "beta", (7, 5)), (beta, "alpha", (5, 7)), (alpha, "gamma-own", (2, 2))):
        until_equal(partial(query, one, chain, counts), [expected])


def read_day_trees(one, chain, days):
    return until(lambda: query(one, chain, "FROM book.day_tree ORDER BY day"), lambda rows: len(rows) == days)


def note_reused_days(monkeypatch):
    """Return a list that gets the days which statements take from their stored trees."""
    days, original = [], day_trees.make_statement

    def make_statement(*arguments, day_roots):
        days.extend(day_roots)
        return original(*arguments, day_roots=day_roots)

    monkeypatch.setattr(day_trees, "make_statement", make_statement)
    return days


def read_margin(alpha):
    query = f"first_day={EARLIER}&last_day={LAST}&customer=beta&supplier=gamma&by=customer"
    groups = alpha.request("GET", f"/v1/traffic?{query}")["groups"]
    return [tuple(group[name] for name in ("answered", "revenue", "cost", "calls_without_margin")) for group in groups]


def check_statement_with_beta(two):
    """Both carriers bill each call at its price, and an arbiter finds an erased call in the statement's total."""
    alpha, beta = two.both
    claim = {"partner": "beta", "period": PERIOD, "reason": "duration"}
    dispute = until(lambda: alpha.settlement("/disputes", claim))["id"]
    evidence, genesis = two.folder / "evidence.json", Chain(alpha.carrier, "beta").path / "genesis.json"
    evidence.write_text(json.dumps(until(lambda: alpha.settlement(f"/disputes/{dispute}/evidence"))))
    verdict = CliRunner().invoke(ledgerctl.app, ["arbiter", str(evidence), "--genesis", str(genesis)])
    assert "this amount is included in the total that alpha stated" in verdict.output, verdict.exception
    until(lambda: beta.settlement(f"/disputes/{dispute}", {"step": "accept", "amount": "0.30"}))
    for one in two.both:
        until(partial(one.review, PERIOD), lambda review: not review["obstacles"])
    assert two.settle(alpha, PERIOD) == sum(each.seconds * (1 if each.sender == "alpha" else -1) for each in BILLED)
    for one in two.both:
        rows = csv.DictReader(one.settlement(f"/statements/{one.partner}/{PERIOD}/calls").splitlines())
        cents = {int(row["seconds"]): 100 * Decimal(row["price"]) for row in rows if row["kind"] == "call"}
        assert cents == {each.seconds: each.seconds for each in BILLED}


def check_statement_for_gamma(alpha, file):
    path = "/chains/gamma-own/v1/settlement"
    until(lambda: alpha.request("POST", f"{path}/balances", {"partner": "gamma", "period": PERIOD, "step": "send"}))
    alpha.command("statement", "export", "gamma", PERIOD, file)
    assert CliRunner().invoke(verify.app, ["statement", str(file)]).exit_code == 0
    with ZipFile(file) as archive:
        rows = csv.DictReader(archive.read("calls.csv").decode().splitlines())
        assert [(row["seconds"], row["price"]) for row in rows if row["record"]] == [("13", "0.2600")]


def check_no_trace(one):
    """Search the files, the rows of the databases, and the one hash that can be tested without a key."""
    rows = []
    for chain in one.carrier.chains():
        for (table,) in read_database(
            one, chain.name, "SELECT table_name FROM duckdb_tables() WHERE database_name = 'book'"
        ):
            rows += read_database(one, chain.name, f"FROM book.{table}")
    readable = everything_readable(one.carrier) + repr(rows).encode()
    assert [text for text in (DIGITS, DIGITS[2:], DIGITS[:-3] + "'") if text.encode() in readable] == []
    assert b"call-19" in readable
    keys, dialled = set(read_database(one, "beta", "SELECT transit_key FROM book.call_row")), f"{DIGITS};ext=1234"
    for call in (DISPUTED, EXTENSION):
        guess = partial(transit_key_of, round(1000 * call.start_s), 1000 * call.seconds)
        found = [dialled[:end] for end in range(len(dialled) + 1) if (guess(crc32(dialled[:end].encode())),) in keys]
        assert found == [DIGITS[:-4]]


def test_erasure_leaves_no_trace_in_hashed_days_and_changes_no_amount(tmp_path, monkeypatch):
    monkeypatch.setattr("ledgerd.carrier.service.own_chain.PARAMETERS", replace(PARAMETERS, heartbeat_slots=20))
    monkeypatch.setattr("ledgerd.carrier.billing.statements.day_closing.INTERVAL_MS", 500)
    monkeypatch.setattr("ledgerd.carrier.billing.statements.day_closing.HASHED_CALLS_MIN", 0)
    with TwoServices(tmp_path, monkeypatch) as two:
        alpha = two.alpha
        record_past_calls(two)
        monkeypatch.setattr("ledgerd.carrier.billing.sums.call_sums.QUIET_MS", 0)
        trees = read_day_trees(alpha, "beta", 3)
        read_day_trees(two.beta, "alpha", 2)
        read_day_trees(alpha, "gamma-own", 2)
        until_equal(partial(read_margin, alpha), [(2, "0.13", "0.39", 1)])
        until(lambda: DIGITS in json.dumps(alpha.request("GET", "/v1/overview")))

        alpha.set_trunks([BY_ADDRESS])
        erased = {
            "intake": {"held_calls": 1, "trunks": 2},
            "chain beta": {"records": 4, "trunks": 2},
            "chain alpha-own": {"records": 1},
        }
        assert erase(alpha, "--dry-run") == erase(alpha) == (0, erased, [])
        assert DIGITS not in json.dumps(alpha.request("GET", "/v1/overview?previous=true"))
        assert erase(alpha) == (1, {}, [])
        # An extension counts as another person.
        alpha.command("erase", f"{NUMBER};ext=1234", "--reason", "second letter")
        assert read_day_trees(alpha, "beta", 3) == trees

        # A backdated rate has the erased call read again on one of its two chains.
        alpha.request("POST", "/v1/partners/gamma/rates", {"first_day": str(LAST), "their_prices": gamma_deck(2)})
        until_equal(partial(read_margin, alpha), [(2, "0.13", "0.26", 1)])
        reused = note_reused_days(monkeypatch)
        check_statement_with_beta(two)
        assert reused
        check_statement_for_gamma(alpha, tmp_path / "statement.zip")
        alpha.command("payments", "journal", f"{FIRST}..{LAST + timedelta(7)}", journal := tmp_path / "journal.csv")
        entries = csv.DictReader(journal.read_text().splitlines())
        assert {(row["partner"], row["recorded_by"]) for row in entries} == {("beta", "admin"), ("gamma", "admin")}
    check_no_trace(alpha)
