"""``ledgerctl`` in this process."""

import sys

import pytest

from ledgerd.cli import ledgerctl


class Run:
    """One command: its status and what it said."""

    def __init__(self, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, *arguments: object) -> None:
        monkeypatch.setattr(sys, "argv", ["ledgerctl", *map(str, arguments)])
        monkeypatch.setenv("COLUMNS", "200")
        try:
            ledgerctl.main()
            self.status: object = 0
        except SystemExit as end:
            self.status = end.code or 0
        self.out, self.err = capsys.readouterr()

    def facts(self) -> dict[str, str]:
        """Return a table of facts as it was printed."""
        return dict(line.split(maxsplit=1) for line in self.out.splitlines() if len(line.split(maxsplit=1)) == 2)  # type: ignore[misc]


@pytest.fixture
def ctl(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch):  # type: ignore[no-untyped-def]
    return lambda *arguments: Run(capsys, monkeypatch, *arguments)
