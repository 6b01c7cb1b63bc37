"""Copies of processes that are stopped under load, which are in the state of a snapshot of their volume."""

import os
import shutil
import signal
import threading
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace

from typer.testing import CliRunner

from ledgerd.cli.ledgerctl import app
from tests.kits.waiting import wait_until


def ctl(*words):
    result = CliRunner().invoke(app, list(map(str, words)))
    return SimpleNamespace(is_ok=result.exit_code == 0, output=f"{result.output}{result.exception or ''}")


def succeed(*words):
    result = ctl(*words)
    assert result.is_ok, result.output
    return result.output


def fingerprint(directory):
    """Return what any write to a directory would change."""
    return {
        path: (path.lstat().st_ctime_ns, path.is_file() and sha256(path.read_bytes()).digest())
        for path in (directory, *directory.rglob("*"))
    }


def copy_stopped(processes, volume, snapshot):
    def are_stopped():
        threads = [path for process in processes for path in Path(f"/proc/{process.pid}/task").iterdir()]
        return all((path / "stat").read_text().rpartition(") ")[2][0] == "T" for path in threads)

    try:
        for process in processes:
            os.kill(process.pid, signal.SIGSTOP)
        wait_until(lambda: "the processes have not stopped", are_stopped)
        shutil.copytree(volume, snapshot, symlinks=True, ignore=shutil.ignore_patterns("*.sock", "latest"))
    finally:
        for process in processes:
            os.kill(process.pid, signal.SIGCONT)
    return snapshot


@contextmanager
def under_load(post, batch=20):
    """Post batches of numbered calls until the block ends; yield how many were ``sent`` and ``acknowledged``."""
    load, is_done = SimpleNamespace(sent=0, acknowledged=0, error=None), threading.Event()

    def run():
        try:
            while not is_done.wait(0.1):
                load.sent += batch
                post(range(load.acknowledged, load.sent))
                load.acknowledged = load.sent
        except Exception as error:
            load.error = error

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield load
    finally:
        is_done.set()
        thread.join()
    assert load.error is None, load.error
