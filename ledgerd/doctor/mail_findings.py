"""Examines a carrier's mail server and outbox, without sending a message.

Source: docs/operate/alarms.md, "Delivery".
"""

from collections.abc import Iterator

from ledger.errors import LedgerError
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.mail_outbox import read_outbox
from ledgerd.carrier.installation.mail_server import read_mail_server
from ledgerd.doctor.findings import DoctorFinding, bad, good


def examine_mail(carrier: Carrier, timeout_s: float) -> Iterator[DoctorFinding]:
    """Yield whether e-mail can be sent, if it is configured."""
    todo = "Check the server and [mail] in carrier.toml, then run ledgerctl mail test. Unsent messages are retried"
    problem = waiting = ""
    try:
        if (server := read_mail_server(carrier)) is None:
            return
        outbox = read_outbox(carrier.outbox)
        if outbox.waiting:
            problem = outbox.problem
            waiting = f"; {format_count(len(outbox.waiting), 'message')} waiting"
        with server.connect(timeout_s):
            pass
    except LedgerError as error:
        problem = error.sentence()
    if problem:
        yield bad("mail", "mail server", problem.rstrip(".") + waiting, todo)
    else:
        yield good("mail", "mail server", f"accepts connections{waiting}")
