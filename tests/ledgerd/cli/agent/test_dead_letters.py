"""``ledgerctl dead``: what a person mended goes back to the agent, whatever platform it is of."""

from pathlib import Path

import pytest
from typer.testing import CliRunner

from ledger.errors import ConfigError, EncodingError
from ledgerd.agent.dead_letters.queue import DeadLetterQueue, dead_letter_event
from ledgerd.agent.spool.spool import Spool
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cli.ledgerctl import app

FIXTURES = Path(__file__).parents[3] / "ledgerd/fixtures"
CUSTOM_ROW = (FIXTURES / "asterisk/cdr_custom.csv").read_bytes().splitlines()[0]


def retried(directory: Path, kind: DocumentKind, mended: bytes) -> list[bytes]:
    """Return what an agent would send again after a person mended a letter of ``kind``."""
    Spool(directory / "spool").close()
    letters = DeadLetterQueue(directory / "spool")
    bad = dead_letter_event(b"bad", kind=kind, stage="intake", reason="because", time_ms=1)
    letters.add([bad])
    file = directory / "mended"
    file.write_bytes(mended + b"\n")
    done = CliRunner().invoke(
        app, ["dead", "retry", bad.id, "--spool", str(directory / "spool"), "--record", str(file)]
    )
    if done.exception is not None:
        raise done.exception
    letters.refresh()
    return [retry.document for retry in letters.retries()]


@pytest.mark.parametrize(
    ("kind", "mended"),
    [
        (DocumentKind.MAPPED, b'["our-pbx",{"Line":"7"}]'),
        (DocumentKind.ASTERISK_CSV, CUSTOM_ROW),
        (DocumentKind.ASTERISK_CSV, CUSTOM_ROW.replace(b'"', b'"J\xfcrgen ', 1)),
    ],
)
def test_repaired_record_is_accepted_with_the_agents_configuration(
    tmp_path: Path, kind: DocumentKind, mended: bytes
) -> None:
    """Rows of mappings and of columns of one's own were refused here, and one that is no UTF-8 ended in a traceback."""
    assert retried(tmp_path, kind, mended) == [mended]


@pytest.mark.parametrize(
    ("kind", "mended"),
    [(DocumentKind.MAPPED, b'{"Line":"7"}'), (DocumentKind.ASTERISK_CSV, b'"a'), (DocumentKind.KAMAILIO, b"{}")],
)
def test_unreadable_input_is_refused_at_once(tmp_path: Path, kind: DocumentKind, mended: bytes) -> None:
    with pytest.raises(EncodingError):
        retried(tmp_path, kind, mended)
    assert DeadLetterQueue(tmp_path / "spool").retries() == []


def test_a_possible_duplicate_is_not_dropped_whole(tmp_path: Path) -> None:
    Spool(tmp_path).close()
    letters, reasons = DeadLetterQueue(tmp_path), ["unreadable", "possible duplicate of a call that was recorded with"]
    letters.add(
        [dead_letter_event(each.encode(), kind=1, stage="building", reason=each, time_ms=1) for each in reasons]
    )
    error = CliRunner().invoke(app, ["dead", "drop", "--all", "--spool", str(tmp_path)]).exception
    letters.refresh()
    assert isinstance(error, ConfigError)
    assert ("Select Discard" in error.sentence(), len(letters)) == (True, 2)
