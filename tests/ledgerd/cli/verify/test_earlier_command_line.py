"""``ledger-verify TARGET`` without a subcommand, the form of earlier releases, does the same."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.ledgerd.audit.conftest import data_dir, genesis, original
from tests.ledgerd.cli.verify.test_verify import Run, export, genesis_file, receipt, run

__all__ = ["data_dir", "export", "genesis", "genesis_file", "original", "receipt", "run"]


@pytest.mark.parametrize(
    ("released", "today"),
    [
        ("DATA --genesis GENESIS", "chain DATA --genesis GENESIS"),
        ("--genesis GENESIS EXPORT", "chain EXPORT --genesis GENESIS"),
        ("EXPORT --since RECEIPT", "chain EXPORT --since RECEIPT"),
        ("RECEIPT --genesis GENESIS", "receipt RECEIPT --genesis GENESIS"),
        ("EXPORT --reference --archive old", "reference EXPORT --archive old"),
        ("RECEIPT --genesis GENESIS --reference", "reference RECEIPT --genesis GENESIS"),
        ("http://127.0.0.1:1 --full --since 1:00", "chain http://127.0.0.1:1 --since 1:00"),
        (
            "http://127.0.0.1:1 --since 1:00 --genesis GENESIS",
            "consistency http://127.0.0.1:1 --since 1:00 --genesis GENESIS",
        ),
        ("--compare http://127.0.0.1:1 http://127.0.0.1:2", "compare http://127.0.0.1:1 http://127.0.0.1:2"),
        ("EXPORT --version", "--version"),
        ("EXPORT --help", "--help"),
    ],
)
def test_earlier_command_line_behaves_like_its_subcommand(
    released: str, today: str, run: Run, data_dir: Path, export: Path, receipt: Path, genesis_file: Path
) -> None:
    places = {"DATA": data_dir, "EXPORT": export, "RECEIPT": receipt, "GENESIS": genesis_file}
    done = [run(*(places.get(word, word) for word in line.split())) for line in (released, today)]
    assert done[0] == done[1]


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("EXPORT EXPORT", "only one target is allowed"),
        ("EXPORT --compare", "nothing to compare"),
        ("EXPORT --key x", "--key: this option has no effect: the target is a chain, not a signed note"),
        (
            "EXPORT --reference --resume state",
            "--resume: this option has no effect: the reference implementation cannot resume an audit",
        ),
        ("EXPORT --reference --since 1:00", "does not support checkpoints"),
        ("EXPORT --reference --save-checkpoint far.json", "does not support checkpoints"),
        ("RECEIPT --since 1:00", "--since: this option has no effect: the target is a receipt, not a chain"),
        (
            "RECEIPT --save-checkpoint far",
            "--save-checkpoint: this option has no effect: the target is a receipt, not a chain",
        ),
        (
            "http://a http://b --compare --since 1:00",
            "--since: this option has no effect: --compare always starts from genesis",
        ),
        ("http://127.0.0.1:1 --since 1:00 --resume state", "--resume: this option has no effect: only proofs"),
    ],
)
def test_incompatible_options_are_refused(line: str, said: str, run: Run, export: Path, receipt: Path) -> None:
    status, _, err = run(*({"EXPORT": export, "RECEIPT": receipt}.get(word, word) for word in line.split()))
    assert (status, said in " ".join(err.split())) == (2, True)


def test_a_file_may_have_the_name_of_a_subcommand(run: Run, export: Path, receipt: Path, genesis_file: Path) -> None:
    """Earlier releases documented ``ledger-verify note --genesis genesis.json``."""
    shutil.copy(export, "note")
    shutil.copy(receipt, "receipt")
    assert run("note", "--genesis", genesis_file) == run("chain", "note", "--genesis", genesis_file)
    assert run("receipt", "--genesis", genesis_file) == run("receipt", "receipt", "--genesis", genesis_file)
    assert run("receipt", "--genesis", genesis_file)[0] == 0
