"""``./scripts/chaos``: its plan, and a short run of it."""

import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
sys.path.insert(0, str(ROOT / "scripts"))

from chaoslab.plan import AT_DISK, WAVE_S, Kind, waves  # noqa: E402
from chaoslab.run import Chaos, Options  # noqa: E402
from harness.local_processes import stop_all  # noqa: E402
from harness.stage import Screen  # noqa: E402


def test_the_same_seed_gives_the_same_faults() -> None:
    first, again, other = (list(waves(seed, 5_000, 5, per_wave=16, without=frozenset())) for seed in (7, 7, 8))
    assert first == again != other
    faults = [fault for wave in first for fault in wave]
    assert [fault.number for fault in faults] == list(range(1, 5_001))
    assert {fault.kind for fault in faults} == set(Kind)
    assert all(0 <= fault.at_s <= WAVE_S and not {*fault.nodes} & {*fault.others} for fault in faults)


def test_faults_that_need_root_are_skipped() -> None:
    faults = [fault for wave in waves(7, 500, 5, per_wave=16, without=AT_DISK) for fault in wave]
    assert {fault.kind for fault in faults} == set(Kind) - AT_DISK


def test_a_network_outlasts_a_wave_of_faults(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    options = Options(
        seed=3, faults=10, minutes=5, nodes=4, slot_ms=1_000, per_wave=10, every_s=0.3, audits=1, long_partitions=1
    )
    chaos = Chaos(options, tmp_path, Screen())
    try:
        chaos.run()
    finally:
        stop_all(chaos.nodes)
        chaos.links.close()
    said = capsys.readouterr().out
    assert said.count("with every acknowledged record exactly once") == 4
    assert "its 3 calls reached the chain" in said
    assert "ledger-verify, disk of alpha: OK" in said
