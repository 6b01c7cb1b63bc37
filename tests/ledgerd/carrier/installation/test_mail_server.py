"""Names and addresses stay text in the headers of a message."""

import email
import email.policy
from email.header import decode_header, make_header
from unittest.mock import Mock

import pytest

from ledgerd.carrier.installation.mail_server import Attachment, Letter, Mail, MailServer, MailSettings

ENCODED_BREAK = "=?utf-8?q?a=0D=0AX-Added=3A_yes?="
HEADERS = {"From", "To", "Cc", "Reply-To", "Subject", "Date", "Message-ID", "Auto-Submitted", "MIME-Version"}


@pytest.mark.parametrize(
    "name", [f"Alpha {ENCODED_BREAK}", f"Łódź {ENCODED_BREAK} " * 4, "A\r\nX-Added: yes", "Ab " * 60]
)
def test_no_text_adds_a_header(name):
    settings = MailSettings(host="mail.example", sender="a@alpha.example", recipients=["b@alpha.example"])
    connection, address = Mock(**{"sendmail.return_value": {}}), f"{ENCODED_BREAK}@beta.example"
    letter = Letter((address, "c@beta.example"), (address,), Attachment("a.pdf", b""))
    MailServer(Mock(), settings).send(connection, Mail("1", 0, name, "Text", letter), [address])
    message = email.message_from_bytes(connection.sendmail.call_args.args[2])
    assert set(message.keys()) == {*HEADERS, "Content-Type"}
    assert str(make_header(decode_header(message["Subject"]))).split() == name.split()
    assert message["To"].split() == [f"{address},", "c@beta.example"]
