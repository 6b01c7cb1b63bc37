"""The service anchors its books, rates and batches as docs/spec/carrier-checkpoints.md says."""

import json
import shutil
import sqlite3
from contextlib import closing
from hashlib import sha256

import pytest
from typer.testing import CliRunner

from ledger.codec import decode
from ledger.state_entries import AnchorEntry
from ledgerd.carrier.service import own_chain
from ledgerd.cli import ledgerctl
from tests.integration.legs.kit import DAY, Carrier, amounts_of, make_calls
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError

CALLS = make_calls(6)


class Anchored(Carrier):
    def checkpoint(self):
        encoded = self.request("GET", "/chains/alpha-own/v1/state?key=anchor/alpha")["value_encoded"]
        return encoded and decode(bytes.fromhex(encoded), AnchorEntry).latest

    def tasks(self):
        return [task["kind"] for task in self.request("GET", "/v1/chains")["tasks"]]

    def lines(self):
        return self.carrier.books.read_bytes().splitlines()

    def write_books(self, bodies):
        line_hash, text = b"", b""
        for body in bodies:
            line_hash = sha256(line_hash + body).hexdigest().encode()
            text += line_hash + b" " + body + b"\n"
        self.carrier.books.write_bytes(text)
        self.carrier.books.with_suffix(".head").write_bytes(line_hash)

    def enter_fee(self, amount):
        self.command("books", "fee", "beta", amount, "--issued-by", "us", "--reference", f"Fee of {amount}")

    def has_anchored_books(self):
        books, lines = self.checkpoint().books, self.lines()
        return (books.last, books.digest.hex().encode()) == (len(lines), lines[-1][:64])

    def has_anchored_batches(self):
        """Restart, because a running service locks its vault."""
        batches = self.checkpoint().batches
        self.stop()
        with closing(sqlite3.connect(self.carrier.spool / "vault/vault.sqlite")) as db:
            rows = db.execute("SELECT * FROM manifest WHERE number >= ? ORDER BY number", [batches.first]).fetchall()
        parts = (b"".join(each.to_bytes(8) for each in (number, at, len(body))) + body for number, at, body in rows)
        self.restart()
        return sha256(b"".join(parts)).digest() == batches.digest


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Anchored) as carrier:
        carrier.add_partners()
        yield carrier


def test_changes_are_anchored_within_a_minute_and_an_idle_carrier_writes_nothing(alpha):
    alpha.advance(20)
    assert alpha.has_anchored_books()
    for calls in (CALLS[:3], CALLS[3:]):
        before = alpha.checkpoint()
        alpha.post_cdrs(call.cdr() for call in calls)
        alpha.advance(60)
        assert alpha.checkpoint().batches.first == before.batches.last + 1
    assert alpha.close_day() == amounts_of(CALLS)
    alpha.advance(10)
    assert alpha.has_anchored_books()
    assert alpha.has_anchored_batches()
    # The start books the closed periods.
    alpha.advance(45)
    last = alpha.checkpoint()
    alpha.advance(90)
    assert (alpha.checkpoint(), alpha.tasks()) == (last, [])


def test_a_lost_router_vault_restarts_the_batches(alpha):
    alpha.deliver(CALLS[:3], "live")
    alpha.advance(40)
    alpha.stop()
    shutil.rmtree(alpha.carrier.spool / "vault")
    alpha.restart()
    alpha.deliver(CALLS[3:], "live")
    alpha.advance(40)
    assert (alpha.checkpoint().batches.restarts, alpha.has_anchored_batches()) == (1, True)


def test_changed_books_are_never_anchored(alpha):
    alpha.deliver(CALLS, "live")
    alpha.enter_fee("20")
    alpha.advance(10)
    honest, anchored = [line[65:] for line in alpha.lines()], alpha.checkpoint().books
    *earlier, fee = honest
    cheaper = fee.replace(b"Fee of 20", b"Fee of 2")

    def without_seal(body):
        return json.dumps([{k: v for k, v in entry.items() if k != "seal"} for entry in json.loads(body)]).encode()

    for forged in (
        [*earlier, cheaper],
        [*honest, cheaper],
        [*honest, without_seal(cheaper)],
        list(map(without_seal, [*earlier, cheaper])),
    ):
        alpha.write_books(forged)
        alpha.advance(12)
        assert (alpha.checkpoint().books, alpha.tasks()) == (anchored, ["books"])
        with pytest.raises(RefusedError, match="changed outside ledgerd"):
            alpha.close_day("beta")
    alpha.stop()
    alpha.write_books([*earlier, cheaper])
    assert "changed outside ledgerd" in " ".join(alpha.run("doctor", "--quiet").split())
    alpha.write_books(honest)
    alpha.restart()
    alpha.advance(12)
    assert (alpha.close_day(), alpha.tasks()) == (amounts_of(CALLS), [])


def test_books_that_lost_their_end_wait_for_a_confirmation(alpha):
    alpha.deliver(CALLS, "live")
    alpha.enter_fee("20")
    alpha.advance(10)
    anchored = alpha.checkpoint().books
    alpha.stop()
    alpha.write_books([line[65:] for line in alpha.lines()[:-1]])
    alpha.restart()
    alpha.advance(12)
    assert (alpha.checkpoint().books, alpha.tasks()) == (anchored, ["restore"])
    (alpha.carrier.path / "books.gap").unlink()
    with pytest.raises(RefusedError, match="the books"):
        alpha.close_day("beta")
    alpha.enter_fee("20")
    alpha.advance(12)
    alpha.command("books", "confirm", "--yes")
    alpha.advance(10)
    assert (alpha.has_anchored_books(), alpha.checkpoint().books.restarts, alpha.tasks()) == (True, 1, [])
    words, env = ["statement", "send", "gamma", str(DAY)], {"LEDGERD_HOME": str(alpha.carrier.path)}
    output = CliRunner().invoke(ledgerctl.app, words, env=env).output
    assert f"{amounts_of(CALLS)['gamma']:.2f} EUR" in output


def test_an_earlier_chain_closes_periods_until_one_command_anchors_it(tmp_path, monkeypatch):
    monkeypatch.setattr(own_chain, "ANCHORS_SINCE", 3)
    with virtual_carrier(tmp_path, kind=Anchored) as alpha:
        key = alpha.carrier.govern_key.rename(tmp_path / "offline.pem")
        alpha.add_partners()
        alpha.deliver(CALLS, "live")
        assert (alpha.close_day(), alpha.checkpoint(), alpha.tasks()) == (amounts_of(CALLS), None, ["anchor"])
        for options in ["--governance-key", key], ["--governance-key", key], []:
            assert "anchored on alpha-own (checkpoint 1)" in alpha.run("books", "anchor", *options)
        assert (alpha.has_anchored_books(), alpha.tasks()) == (True, [])
        assert (alpha.checkpoint().batches.first, alpha.has_anchored_batches()) == (1, True)
