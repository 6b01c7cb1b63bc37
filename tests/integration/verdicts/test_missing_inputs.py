"""No command says OK about an input that it has not seen: each input is removed, emptied and aged in turn.

The command must then fail, or its verdict must differ from that on the intact input by naming what it lacks or an
earlier time. The full tier tries everything, and the others a seeded sample.
"""

import random
import re
import time
from contextlib import closing, suppress
from fnmatch import fnmatch
from typing import NamedTuple

import pytest
import typer

from consensus.rows import read_final_point
from ledger.errors import LedgerError
from ledger.storage.leveldb import LevelStore
from ledgerd.cli.verify import verify
from tests.integration.verdicts.kit import ERASED, OWN, PERSON, age, list_mishaps, run, succeed, world

__all__ = ["world"]
pytestmark = pytest.mark.xdist_group("verdicts")
SAMPLE = 3
GENESIS = "files/genesis.json"
STORE = (f"{OWN}/data/db", f"{OWN}/data/segments", f"{OWN}/data/FORMAT", GENESIS)
VAULTS = ("alpha/agent/vault", "alpha/chains/*/data/vault")


class Check(NamedTuple):
    command: str
    inputs: tuple[str, ...]
    needs_service: bool = False


OPTIONAL = {
    "is rebuilt, or has nothing to keep": [
        *("*/LOCK *", "*/db/LOG *", "*/db/LOG.old *", "*data/records*", "*/scrub *", "*/last-run *", "*.pub *"),
        *("*/vault/length-*", "*/vault/index-*", "*/traffic-sums.duckdb*", "*/agent-copies*", "*/calls.duckdb.index *"),
        *(
            "*/settlement/letters*",
            "*/own-records/partner *",
            "*/agent-spool *",
            "*/calls-served *",
            "*/trunks.history *",
            "*/chains.list *",
        ),
        *("*/agent/cursor *", "*/agent/id *", "*/agent/watch*", "* alpha/books.head *", "*/agent/FORMAT remove"),
        # The node's CDR was posted directly, so its one segment is empty.
        *("*/data/spool/cursor *", "*/data/spool/id *", "*/data/spool/*1.seg remove"),
        "*/carrier.format remove",
        # A restore writes it, and an empty one counts as present.
        *("backup of a node node/node.has-data remove", "backup of a node node/node.has-data empty"),
    ],
    "catches up from the chain or the vault": ["*/calls.duckdb age", "*/beta/settlement age", "*/beta/agent age"],
    "need not exist, and nothing else records that it did": [
        *("*/govern.pem remove", "*/platform.token remove", "*/profiles*", "*/agent/dead*", "*/alpha-own/agent empty"),
        "*/data/spool/dead*",
    ],
    "may lack any call, since agents sign them too": ["backup of a node node/data/vault* age"],
    "is searched as it is, and no other copy is in use": ["erase */vault* age"],
    "is still a block that the chain must contain": ["chain of a file files/seen.json age"],
    "has no part in prices, statements or books": [
        "carrier alpha/chains/*/agent*",
        "carrier */chain.toml *",
        "carrier *.pem *",
    ],
    # The doctor judges the service once it runs. The checks of a backup, which it does not start, must notice these.
    "is rebuilt from the chain as the service starts": ["doctor */settlement/calls.duckdb *"],
    "has no calls here; the reconciliation reports those that a spool loses": ["doctor alpha/chains/*/agent *"],
    "is a valid file with the default settings": ["doctor */chain.toml empty"],
    "is behind like that of any stopped node, and the doctor already fails for the absent partner that has the rest": [
        *("doctor */beta/data/db age", "doctor */beta/data/db/*.log *")
    ],
}
"""By the reason why a verdict may stay as it is, patterns for "CHECK PATH MISHAP"."""
CHECKS = {
    "chain": Check(f"ledger-verify chain {OWN}/data --genesis {GENESIS}", STORE),
    "chain of a file": Check(
        f"ledger-verify chain files/chain.export --genesis {GENESIS} --since files/seen.json",
        ("files/chain.export", GENESIS, "files/seen.json"),
    ),
    "reference": Check(f"ledger-verify reference {OWN}/data --genesis {GENESIS}", STORE),
    "rule": Check(f"ledger-verify rule {OWN}/data has(mos) --max-share 2% --genesis {GENESIS}", STORE),
    "export": Check(
        f"ledger-verify export files/calls.parquet {OWN}/data --genesis {GENESIS}", ("files/calls.parquet", *STORE)
    ),
    "receipt": Check(f"ledger-verify receipt files/receipt.json --genesis {GENESIS}", ("files/receipt.json", GENESIS)),
    "report": Check(
        f"ledger-verify report files/report.json {OWN}/data --genesis {GENESIS}", ("files/report.json", *STORE)
    ),
    "archive": Check(
        f"ledger-verify archive files/blocks.archive --genesis {GENESIS}", ("files/blocks.archive", GENESIS)
    ),
    "note": Check(f"ledger-verify note files/checkpoint.note --genesis {GENESIS}", ("files/checkpoint.note", GENESIS)),
    "statement": Check(
        f"ledger-verify statement files/statement.zip --earlier files/first.zip --genesis {GENESIS}",
        ("files/*.zip", GENESIS),
    ),
    "consistency": Check(
        f"ledger-verify consistency URL --since files/seen.json --genesis {GENESIS} --home alpha --chain beta",
        ("files/seen.json", *STORE),
        needs_service=True,
    ),
    "compare": Check(
        f"ledger-verify compare URL VIEW --genesis {GENESIS} --home alpha --chain beta", STORE, needs_service=True
    ),
    "carrier": Check("ledger-verify carrier alpha", ("alpha/chains", "alpha/books.*", "alpha/agent/vault")),
    "carrier of a backup": Check("ledger-verify carrier files/backups/nightly.backup", ("files/backups",)),
    "carrier of an export": Check("ledger-verify carrier files/for-auditor", ("files/for-auditor",)),
    "audit-export": Check("ledgerctl audit-export new-export --home alpha", ("alpha/chains/*/data",)),
    "backup": Check("ledgerctl backup alpha files/backups/nightly.backup --force", ("alpha",)),
    "backup of a node": Check("ledgerctl backup node new.backup", ("node",)),
    "check of a snapshot": Check("ledgerctl backup --check alpha", ("alpha",)),
    "check of a backup": Check("ledgerctl backup --check files/backups/nightly.backup", ("files/backups",)),
    "erase": Check(f"ledgerctl erase {PERSON} --reason letter --home alpha", VAULTS),
    "vault verify": Check(
        f"ledgerctl vault verify --vault {OWN}/data/vault --member-secret {OWN}/secret --subject {ERASED} "
        "--backup files/backups",
        (f"{OWN}/data/vault", f"{OWN}/secret", "files/backups"),
    ),
    "comparison": Check(
        "ledgerctl compare --ours files/ours.csv --theirs files/theirs.csv --period 2026-12", ("files/*rs.csv",)
    ),
    "invoice": Check(
        "ledgerctl invoice --invoice files/invoice.csv --ours files/ours.csv --prices files/rates.csv --period 2026-12",
        ("files/invoice.csv", "files/ours.csv", "files/rates.csv"),
    ),
    "doctor": Check("ledgerctl doctor --quiet --home alpha", ("alpha/agent", "alpha/chains"), needs_service=True),
}


def verdict_of(world, check):
    """Run a check in the present generation; return the lines of its verdict, or None if it fails."""
    addresses = {"URL": world.url, "VIEW": world.url.replace("alpha-own", "gamma-own")}
    words = [addresses.get(word, word) for word in check.command.split()]
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(world.root)
        try:
            if check.needs_service:
                with suppress(LedgerError):
                    world.alpha.start()
                    time.sleep(15)
            outcome = run(*words)
        finally:
            world.alpha.stop()
    assert "internal error" not in outcome.err, outcome.err
    if words[1] == "doctor":
        # Its partner is off, so even the intact service fails.
        assert outcome.status == 1
        return sorted({re.sub(r"[\d,.]+ ?(ms|s|min)?", "", line) for line in outcome.out.splitlines()})
    if outcome.status:
        return None
    lines = outcome.out.splitlines()
    if words[1] in {"erase", "vault"}:
        return [line for line in lines if line.startswith(("ok", "?"))]
    if words[0] == "ledger-verify":
        return [line for line in lines if line.startswith("OK")]
    # Sizes and numbers of files differ with any change, but tell nobody what is missing.
    return [re.sub(r"\(.*?\), |[\d,.]+ (files|MB)", "", line) for line in lines[:2]]


def stores_in(home):
    """Return the final height of each chain, and which vaults and spools there are."""
    heights = {}
    for database in home.glob("**/data/db"):
        with closing(LevelStore(database.parent)) as store:
            heights[database.relative_to(home)] = read_final_point(store).height
    others = [*home.glob("**/vault/vault.sqlite"), *home.glob("**/agent/cursor")]
    return heights, {path.parent.relative_to(home) for path in others}


def check_restore(world, check, expected):
    _, _, source, file, *_ = check.command.split()
    succeed("ledgerctl", "restore", world.root / file, restored := world.root / "restored")
    heights, others = stores_in(restored)
    assert (heights.keys(), others) == (expected[source][0].keys(), expected[source][1])


@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("name", CHECKS)
def test_verdict_fails_or_names_an_input_that_is_missing_empty_or_old(world, name, request):
    check = CHECKS[name]
    world.put_back()
    expected = {source: stores_in(world.root / source) for source in ("alpha", "node")}
    world.put_back()
    intact = verdict_of(world, check)
    assert intact
    optional = [pattern for patterns in OPTIONAL.values() for pattern in patterns]
    mishaps = [
        (path, mishap)
        for path, mishap in list_mishaps(world, check.inputs)
        if not any(fnmatch(f"{name} {path} {mishap.__name__}", pattern) for pattern in optional)
    ]
    if request.config.getoption("tier") != "full":
        mishaps = random.Random(name).sample(mishaps, min(SAMPLE, len(mishaps)))
    unnoticed = []
    for path, mishap in mishaps:
        world.put_back()
        mishap(world.root / path, world.older / path)
        verdict = verdict_of(world, check)
        if verdict is not None and not is_named(verdict, intact, is_aged=mishap is age):
            unnoticed.append(f"{path} {mishap.__name__}")
        elif verdict is not None and name.startswith("backup") and "not checked" not in verdict[0]:
            check_restore(world, check, expected)
    assert unnoticed == [], "\n".join(unnoticed)


def is_named(verdict, intact, *, is_aged):
    """Return whether a verdict names more that was not checked than the intact one, or visibly covers less."""
    if is_aged:
        return verdict != intact
    limits, usual = (
        {part for line in lines for part in re.sub(r"^(OK|\S+:).*?(; not checked: |$)", "", line).split("; ")}
        for lines in (verdict, intact)
    )
    return bool(limits - usual)


def test_every_command_of_the_verifier_is_covered():
    covered = {check.command.split()[1] for check in CHECKS.values() if check.command.startswith("ledger-verify")}
    # It writes a page, and checks nothing.
    assert set(typer.main.get_command(verify.app).commands) - covered == {"statement-page"}
