"""Commands do not import modules that they do not need, because that slows every start."""

import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
import atexit, sys
atexit.register(lambda: print(*sys.modules))
from ledgerd import commands
getattr(commands, sys.argv[0])()
"""
"""Runs a command; its last line names the modules that it has loaded."""
BY_NOBODY = {"duckdb", "dask", "fsspec", "xlsxwriter", "fpdf"}
"""Needed for tables, and for files of other programs."""
BY_NO_SERVICE = {"cryptography.x509", "ledgerd.setup.cluster", "ledgerd.setup.development", "ledgerd.node.simulator"}
"""Needed with TLS, and by development chains."""
SERVICES = {"aiohttp", "structlog", "rich", "pygments", "prometheus_client"}
"""structlog imports the next two."""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "loaded", "not_loaded"),
    [
        (
            "ledgerd --genesis missing",
            {"ledgerd.node.api.app", "ledgerd.agent.agent"},
            BY_NO_SERVICE,
        ),
        (
            "ledger_agent run",
            {"ledgerd.agent.agent"},
            BY_NO_SERVICE | {"consensus", "ledgerd.node.core.monitoring.node_status", "ledgerd.node.api"},
        ),
        (
            "ledger_settle run --submit-key missing --member-secret missing",
            {"ledgerd.carrier.service.settlement_service"},
            BY_NO_SERVICE | {"ledgerd.node.api"},
        ),
        (
            "ledgerctl tail --node missing",
            {"ledgerd.remote"},
            SERVICES | {"consensus", "ledgerd.cdr", "ledgerd.node.programs", "ledgerd.node.service"},
        ),
        (
            "ledger_verify chain missing",
            {"ledgerd.audit.chain.verify"},
            SERVICES | {"p2p", "ledgerd.cdr", "ledgerd.node.programs", "ledgerd.node.service"},
        ),
    ],
)
def test_each_program_imports_only_the_modules_it_needs(
    command: str, loaded: set[str], not_loaded: set[str], tmp_path: Path
) -> None:
    """Each of them fails for what is missing, after everything was imported."""
    code = f"import sys; sys.argv = {command.split()!r}\n{PROGRAM}"
    done = subprocess.run(
        [sys.executable, "-c", code],
        cwd=tmp_path,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode in {1, 2}, done.stderr
    found = {*done.stdout.splitlines()[-1].split()}
    assert loaded <= found, done.stderr
    assert found & (BY_NOBODY | not_loaded) == set()
