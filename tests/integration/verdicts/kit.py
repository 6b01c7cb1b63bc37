"""Two generations of everything that a verdict is given about, and the ways in which an input can be lacking.

A generation has the carrier ``alpha``, with an account of its own and a private chain, the standalone node ``node``,
and in ``files`` what the commands have written about them.
"""

import asyncio
import gc
import io
import shutil
import sys
import time
from contextlib import closing, redirect_stderr, redirect_stdout
from datetime import UTC, datetime, timedelta
from typing import NamedTuple
from unittest.mock import patch

import pytest

from ledger.genesis import chain_id_of, genesis_from_json
from ledger.storage.leveldb import LevelStore
from ledgerd.audit.chain.export import export_chain
from ledgerd.audit.transparency_log.chain_notes import make_note
from ledgerd.audit.transparency_log.signed_notes import LogKey
from ledgerd.cli import ledgerctl
from ledgerd.cli.verify import verify
from ledgerd.cli.verify.auditor_files import read_checkpoint
from ledgerd.node.programs.ledgerd import running_node
from ledgerd.remote import Client
from ledgerd.setup.config.options import load_config
from tests.integration.legs.kit import upload
from tests.integration.service.billing_model import Call
from tests.integration.service.whole_way_kit import TwoServices, until
from tests.ledgerd.audit.archive.archive_kit import archive_of
from tests.virtual.machine import virtual_machine

OWN = "alpha/chains/alpha-own"
PERSON = "+442079460007"
"""Is called in each generation, on both chains."""
ERASED = "+442079460008"
"""Is erased between the two generations."""
ADDRESSES = {"beta": "192.0.2.1", "gamma": "192.0.2.2"}
DECK = "prefix,destination,rate,currency\n44,United Kingdom,0.06,EUR\n"
PROGRAMS = {"ledgerctl": ledgerctl.main, "ledger-verify": verify.main}


class Outcome(NamedTuple):
    status: int
    out: str
    err: str


def run(program, *words):
    """Run a program as a shell does, but in this process."""
    out, err = io.StringIO(), io.StringIO()
    status = 0
    with patch.object(sys, "argv", [program, *map(str, words)]), redirect_stdout(out), redirect_stderr(err):
        try:
            PROGRAMS[program]()
        except SystemExit as end:
            status = int(end.code or 0)
        finally:
            gc.enable()
    return Outcome(status, out.getvalue(), err.getvalue())


def succeed(program, *words):
    outcome = run(program, *words)
    assert outcome.status == 0, outcome
    return outcome.out


class World:
    """``root`` has the present generation, and ``intact`` and ``older`` have copies of both."""

    def __init__(self, folder):
        self.root, self.intact, self.older = folder / "root", folder / "intact", folder / "older"
        self.files = self.root / "files"
        self.files.mkdir(parents=True)
        self.today = datetime.fromtimestamp(time.time(), UTC).date()
        self._serial = 0
        self._two = TwoServices(self.root, None)
        self.alpha = self._two.alpha
        self.url = self.alpha.carrier.own_chain.api_url
        self._found_node()
        with self._two:
            self._add_partners()
            self._work(self.today - timedelta(4))
        self._write_files()
        shutil.copytree(self.root, self.older)
        time.sleep(10)
        with self._two:
            self._work(self.today - timedelta(3))
            self.alpha.command("erase", ERASED, "--reason", "letter")
            time.sleep(70)
        self._write_files()
        shutil.copytree(self.root, self.intact)

    def put_back(self):
        shutil.rmtree(self.root)
        shutil.copytree(self.intact, self.root)

    def _add_partners(self):
        first_day = str(self.today - timedelta(6))
        for one in self._two.both:
            one.set_trunks([{"field": "address", "value": ADDRESSES["beta"]}])
        self._two.agree(DECK, first_day=first_day)
        (self.files / "rates.csv").write_text(DECK)
        partner = {"partner": "gamma", "trunks": [ADDRESSES["gamma"]], "prices": upload(DECK)}
        self.alpha.request("POST", "/v1/partners", partner | {"terms": {"first_day": first_day}})

    def _work(self, day):
        """Record calls on both chains, close their day with gamma, and save what only a running service gives."""
        alpha = self.alpha
        start_s = datetime(day.year, day.month, day.day, 9, tzinfo=UTC).timestamp()
        for partner, address in ADDRESSES.items():
            calls = [
                Call(f"{partner}-{day}-{n}", partner, start_s + 600 * n, 60 + n, number[1:])
                for n, number in enumerate((PERSON, ERASED, "+442079460009"))
            ]
            for one in self._two.both if partner == "beta" else [alpha]:
                one.send([one.cdr(call, address) for call in calls])
            time.sleep(20)
        time.sleep(70)
        body = {"partner": "gamma", "period": str(day), "step": "send"}
        until(lambda: alpha.request("POST", "/chains/gamma-own/v1/settlement/balances", body))
        time.sleep(70)
        (self.files / "statement.zip").unlink(missing_ok=True)
        until(lambda: alpha.command("statement", "export", "gamma", day, self.files / "statement.zip"))
        if not (self.files / "first.zip").exists():
            shutil.copy(self.files / "statement.zip", self.files / "first.zip")
        alpha.command("export", self.files / "calls.parquet", "--force", "--chain", "alpha-own")
        reports = self.root.parent / f"reports-{day}"
        alpha.command("report", f"{self.today:%Y-%m}", "--out", reports, "--chain", "alpha-own")
        shutil.copy(next(reports.glob("*.json")), self.files / "report.json")
        client = Client(self.url, alpha.carrier.read_admin_token())
        record = client.get("/v1/records")["records"][0]
        receipt = client.get_bytes(f"/v1/records/{record['tx_id']}/{record['index']}/receipt")
        (self.files / "receipt.json").write_bytes(receipt)

    def _found_node(self):
        (home := self.root / "node").mkdir()
        for words in (["node.pem"], ["submit.pem"], ["govern.pem"], ["--secret", "secret"]):
            succeed("ledgerctl", "keygen", *words[:-1], home / words[-1])
        member = f"solo:1:{home}/node.pub:{home}/submit.pub:{home}/govern.pub"
        succeed("ledgerctl", "genesis", "new", "--name", "trial", "--member", member, "--out", home / "genesis.json")
        created = succeed("ledgerctl", "token", "new", "proxy", "--role", "cdr", "--file", home / "tokens.json")
        self._token = next(word for word in created.split() if word.startswith("lt_"))
        files = {"genesis": "genesis.json", "data": "data", "key": "node.pem", "submit_key": "submit.pem"}
        files |= {"member_secret": "secret", "tokens": "tokens.json"}
        lines = [f'{option} = "{home / name}"' for option, name in files.items()]
        (home / "node.toml").write_text("\n".join([*lines, 'api = "127.0.0.1:0"', 'listen = "127.0.0.1:0"']))

    async def _run_node(self):
        self._serial += 1
        call = Call(f"node-{self._serial}", "alpha", time.time() - 100, 60, PERSON[1:])
        async with running_node(load_config({}, {}, self.root / "node/node.toml")) as running:
            running.node.start()
            client = Client(f"http://{running.api}", self._token)
            cdr = self.alpha.cdr(call, ADDRESSES["beta"])
            await asyncio.to_thread(client.submit, [cdr], path="/v1/ingest/kamailio")
            await asyncio.sleep(10)

    def _write_files(self):
        asyncio.run(self._run_node())
        files, chain = self.files, self.root / OWN
        shutil.copy(chain / "genesis.json", files)
        genesis = genesis_from_json((files / "genesis.json").read_bytes())
        # Opening the store itself would move its log into a table.
        with closing(LevelStore(shutil.copytree(chain / "data", self.root / "copy"))) as store:
            (files / "chain.export").write_bytes(b"".join(export_chain(store, genesis)))
            (files / "blocks.archive").write_bytes(archive_of(store, genesis, self._serial - 1))
        shutil.rmtree(self.root / "copy")
        shutil.rmtree(files / "for-auditor", ignore_errors=True)
        succeed("ledgerctl", "audit-export", files / "for-auditor", "--home", self.root / "alpha")
        (files / "backups").mkdir(exist_ok=True)
        succeed("ledgerctl", "backup", self.root / "alpha", files / "backups/nightly.backup", "--force")
        options = "--chain-id", chain_id_of(genesis).hex(), "--save-checkpoint", (seen := files / "seen.json")
        succeed("ledger-verify", "chain", files / "chain.export", *options)
        (files / "checkpoint.note").write_bytes(make_note(read_checkpoint(seen).final, LogKey.generate()).to_bytes())
        rows = [f"2026-12-0{n}T10:00:00Z,+33199001234,+4420794600{n:02},{60 * n}\n" for n in range(1, 3 + self._serial)]
        for name in ("ours.csv", "theirs.csv"):
            (files / name).write_text("start,caller,called,duration_seconds\n" + "".join(rows))
        minutes = sum(range(1, 3 + self._serial))
        (files / "invoice.csv").write_text(
            f"destination,minutes,amount\nUnited Kingdom,{minutes},{0.06 * minutes:.2f}\n"
        )


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    with virtual_machine():
        yield World(tmp_path_factory.mktemp("verdicts"))


def remove(path, _older):
    shutil.rmtree(path) if path.is_dir() else path.unlink()


def empty(path, _older):
    if path.is_dir():
        shutil.rmtree(path)
        path.mkdir()
    else:
        path.write_bytes(b"")


def age(path, older):
    remove(path, older)
    (shutil.copytree if older.is_dir() else shutil.copy2)(older, path)


def contents_of(path):
    files = sorted(path.rglob("*")) if path.is_dir() else [path]
    return [(file.relative_to(path), file.read_bytes()) for file in files if file.is_file()]


def list_mishaps(world, patterns):
    """Return each input that matches a pattern, and all in it, with each way in which it can change."""
    tops = [path for pattern in patterns for path in world.intact.glob(pattern)]
    assert len(tops) >= len(patterns)
    mishaps = []
    for path in sorted({inner for top in tops for inner in (top, *top.rglob("*"))}):
        name = path.relative_to(world.intact)
        contents, older = contents_of(path), world.older / name
        mishaps += [(name, remove)] * bool(contents)
        mishaps += [(name, empty)] * any(data for _, data in contents)
        mishaps += [(name, age)] * (older.exists() and contents_of(older) != contents)
    return mishaps
