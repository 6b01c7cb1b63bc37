"""Keeps the temporary files of some tests on a disk, while ./scripts/test keeps the others in memory."""

import tempfile
from collections.abc import Generator
from pathlib import Path

import pytest

ON_DISK = (
    # A disk's file system gives a new file the inode of a deleted one, which must not hide that it was replaced.
    "tests/integration/agent/test_agent_files.py",
    "tests/integration/carrier/test_",
    "tests/integration/carrier/upgrades/adoption/",
    "tests/integration/service/test_whole_way_mishaps.py",
    "tests/integration/carrier/upkeep/standby/",
    "tests/ledgerd/agent/dead_letters/",
    "tests/ledgerd/agent/sources/",
    "tests/ledgerd/call_verification/service/",
    "tests/ledgerd/carrier/installation/",
    "tests/ledgerd/carrier/mediation/trunks/test_",
    "tests/ledgerd/file_checks/exports/test_watched_exports.py",
    "tests/ledgerd/base/runtime/",
    "tests/ledgerd/carrier/upkeep/standby/",
    # It takes time to sync, so random kills also hit a process in the middle of a commit.
    "tests/integration/agent/test_agent.py",
    "tests/integration/cluster/test_cluster.py::test_fifty_kills",
    "tests/ledger/storage/",
    "tests/ledgerd/agent/spool/",
    "tests/ledgerd/records/vault/test_vault.py",
    # Only writes to a disk are counted in /proc.
    "tests/integration/project/test_scripts_run.py::test_a_benchmark_runs[carrier]",
)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--disk", help="a directory for the temporary files of the tests that need a disk's file system")


def _disk_of(item: pytest.Item) -> str | None:
    return item.config.getoption("disk") if item.nodeid.startswith(ON_DISK) else None


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Properties create a temporary directory for each example."""
    with pytest.MonkeyPatch.context() as patch:
        if disk := _disk_of(item):
            patch.setattr(tempfile, "tempdir", disk)
        return (yield)


@pytest.fixture
def tmp_path(tmp_path: Path, request: pytest.FixtureRequest) -> Path:
    if (disk := _disk_of(request.node)) is None:
        return tmp_path
    path = Path(disk, tmp_path.parent.name, tmp_path.name).resolve()
    path.mkdir(mode=0o700, parents=True)
    return path
