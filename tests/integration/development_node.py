"""Runs ``ledgerd --dev`` for tests, as somebody does who tries the program."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.warm_start import start_program

from ledgerd.setup.free_ports import free_ports
from tests.kits.waiting import wait_until


@contextmanager
def development_node(folder: Path, *more: str, level: str = "info") -> Iterator[tuple[str, str, Path]]:
    """Run a node; yield its address, its token and its log. more: options."""
    api, listen = free_ports(2)
    log = folder / "node.log"
    options = ["--api", f"127.0.0.1:{api}", "--listen", f"127.0.0.1:{listen}", "--data", str(folder / "data")]
    with log.open("wb") as file:
        node = start_program(["ledgerd.cli.ledgerd", "--dev", *options, "--log-level", level, *more], file)
    try:
        wait_until("the node has printed its token", lambda: re.search(r"token (\S+)\n", log.read_text()))
        (token,) = re.findall(r"token (\S+)\n", log.read_text())
        yield f"http://127.0.0.1:{api}", token, log
    finally:
        node.terminate()
        node.wait(30)
