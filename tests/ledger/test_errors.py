"""Every error class survives pickling, whatever its arguments, so that a worker process can return it."""

import importlib
import pickle
import re

import pytest

from ledger.errors import InputError, LedgerError
from ledger.texts import Setting, Text
from ledgerd.base.tables.time_columns import AmbiguousDateError
from tests.kits.project_files import ROOT


def subclasses_of(kind):
    return {kind, *(each for subclass in kind.__subclasses__() for each in subclasses_of(subclass))}


@pytest.mark.slow
def test_every_error_class_can_be_unpickled():
    for path in (
        path for package in ("ledger", "consensus", "p2p", "ledgerd") for path in (ROOT / package).rglob("*.py")
    ):
        if re.search(r"(?m)^class \w+\([\w, ]*(Error|Transaction|Block|Fault|Found|Problem)\b", path.read_text()):
            importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
    kinds = [kind for kind in subclasses_of(LedgerError) if not kind.__module__.startswith("tests")]
    assert len(kinds) > 50
    for kind in kinds:
        error = kind.__new__(kind)
        LedgerError.__init__(error, "invalid date", where=Setting("dates"), hint=Text("Use ", Setting("dates", "x")))
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), copy.args, vars(copy)) == (kind, error.args, vars(error))


def test_an_error_keeps_its_setting_and_its_own_attributes():
    error = AmbiguousDateError("rates.xlsx", "01/09/2026", {"day-first": [], "month-first": []})
    copy = pickle.loads(pickle.dumps(error))
    assert isinstance(copy, InputError)
    assert (str(copy), copy.hint_text, copy._days) == (str(error), error.hint_text, error._days)
