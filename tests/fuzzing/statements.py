"""The verifier of statements, with a damaged archive and with damaged files in an intact one."""

import io
from functools import partial
from zipfile import ZipFile

from ledger.errors import LedgerError
from ledgerd.audit.statements.verify import ARCHIVE_ERRORS, verify_statement
from tests.fuzzing.target import Target
from tests.integration.carrier.billing.statements.forgeries import RELEASED, unzip, zipped


def check_archive(data: bytes) -> None:
    try:
        archive = ZipFile(io.BytesIO(data))
    except ARCHIVE_ERRORS:
        return
    facts = verify_statement(archive).facts
    assert (facts.statement, facts.calls) == (None, 2)


def read_member(name: str) -> list[bytes]:
    return [unzip(RELEASED.read_bytes())[name]]


def check_member(name: str, data: bytes) -> None:
    check_archive(zipped(unzip(RELEASED.read_bytes()) | {name: data}))


TARGETS = (
    Target("statement-archive", lambda: [RELEASED.read_bytes()], check_archive, (LedgerError,)),
    *(
        Target(f"statement-{name}", partial(read_member, file), partial(check_member, file), (LedgerError,))
        for name, file in (("calls", "calls.csv"), ("proof", "proof.jsonl"))
    ),
)
