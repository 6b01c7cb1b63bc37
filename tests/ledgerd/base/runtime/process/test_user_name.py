"""Commands work under a user ID that has no name."""

from pathlib import Path

import ledgerd
from ledgerd.base.runtime.process.user_name import user_name


def test_user_without_a_name_is_called_by_its_id(monkeypatch):
    for variable in ("LOGNAME", "USER", "LNAME", "USERNAME"):
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.setattr("os.getuid", lambda: 1_000_680_000)
    assert user_name() == "user 1000680000"


def test_no_other_module_asks_for_the_name():
    sources = Path(ledgerd.__file__).parent.rglob("*.py")
    assert [path.name for path in sources if b"getuser(" in path.read_bytes()] == ["user_name.py"]
