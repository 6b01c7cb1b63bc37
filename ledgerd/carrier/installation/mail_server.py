"""The carrier's SMTP server: its settings, and blocking connections to it.

Source: docs/operate/alarms.md, "Set up e-mail".
"""

import base64
import re
import smtplib
import ssl
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from datetime import UTC, datetime
from email.header import Header
from email.message import EmailMessage
from email.policy import SMTP
from email.utils import format_datetime
from typing import Annotated, Final, Literal, NamedTuple

import msgspec

from ledger.errors import ConfigError, config_errors
from ledgerd.base.runtime.keyfile import read_small_file
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.client.tls import make_tls_context
from ledgerd.setup.config.option_values import convert_table

TIMEOUT_S: Final = 30.0
CONFIRMATION_TIMEOUT_S: Final = 600.0
"""The server already has a message while it delays its reply, so a retry would be a copy. See RFC 5321, 4.5.3.2.6."""
DEFAULT_PORTS: Final = {"starttls": 587, "tls": 465, "none": 25}
_AUTHENTICATED: Final = 235
_CHALLENGE: Final = 334
_PERMANENT: Final = 500
MAIL_ADDRESS: Final = re.compile(r"[\w.!#$%&'*+/=?^`{|}~-]+@[\w-]+(\.[\w-]+)*", re.ASCII)
_HOST: Final = re.compile(r"[\w-]{1,63}(\.[\w-]{1,63})*\.?|[0-9a-fA-F]*:[0-9a-fA-F]*:[0-9a-fA-F:.]*", re.ASCII)


class MailSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The table ``[mail]`` of ``carrier.toml``."""

    host: str
    port: Annotated[int, msgspec.Meta(ge=1, le=65_535)] | None = None
    security: Literal["starttls", "tls", "none"] | None = None
    """None: ``tls`` on port 465, and otherwise ``starttls``."""
    ca_file: str = ""
    username: str = ""
    password_file: str = ""
    sender: str
    recipients: Annotated[list[str], msgspec.Meta(min_length=1)]


class Attachment(msgspec.Struct, frozen=True):
    """A PDF file."""

    name: str
    data: bytes


class Letter(msgspec.Struct, frozen=True):
    """What a message to a partner has besides its text."""

    to: tuple[str, ...]
    own_addresses: tuple[str, ...]
    """They get a copy, and the replies."""
    attachment: Attachment


class Mail(msgspec.Struct, frozen=True, omit_defaults=True):
    """A plain-text message."""

    id: str
    """Unique; a repeated delivery has the same Message-ID."""
    time_ms: int
    subject: str
    body: str
    letter: Letter | None = None
    """None for a notification."""


class Refusal(NamedTuple):
    """Why a message was not delivered."""

    text: str
    is_permanent: bool


class PermanentMailError(ConfigError):
    """The server has refused the connection, the sign-in or the sender with a 5xx reply, so a retry will not help."""


class MailServer:
    """Connects to the configured server. The password and the CA are read for each connection."""

    def __init__(self, carrier: Carrier, settings: MailSettings) -> None:
        self.settings = settings
        self._carrier = carrier
        self._security = settings.security or ("tls" if settings.port == DEFAULT_PORTS["tls"] else "starttls")
        self._port = settings.port or DEFAULT_PORTS[self._security]
        self.address = f"{settings.host}:{self._port}"

    @contextmanager
    def connect(self, timeout_s: float = TIMEOUT_S) -> Iterator[smtplib.SMTP]:
        """Yield an authenticated connection. Raises ConfigError, also if the connection fails later."""
        settings = self.settings
        password = self._read_password()
        tls = self._make_tls_context()
        try:
            if self._security == "tls":
                connection: smtplib.SMTP = smtplib.SMTP_SSL(settings.host, self._port, timeout=timeout_s, context=tls)
            else:
                connection = smtplib.SMTP(settings.host, self._port, timeout=timeout_s)
            with closing(connection):
                if self._security == "starttls":
                    connection.starttls(context=tls)
                connection.ehlo_or_helo_if_needed()
                if settings.username:
                    _log_in(connection, settings.username, password)
                yield connection
                with suppress(OSError):
                    connection.quit()
        except OSError as error:
            refusal = refusal_of(error)
            raise (PermanentMailError if refusal.is_permanent else ConfigError)(
                refusal.text, where=self.address
            ) from None

    def recipients_of(self, mail: Mail) -> list[str]:
        """Return everyone who is to get a message."""
        letter = mail.letter
        return list(dict.fromkeys([*letter.to, *letter.own_addresses] if letter else self.settings.recipients))

    def send(self, connection: smtplib.SMTP, mail: Mail, recipients: Sequence[str]) -> dict[str, Refusal]:
        """Send a message; return the reason for each recipient that was refused. Raises OSError."""
        message = EmailMessage(SMTP.clone(cte_type="7bit", refold_source="none"))
        letter = mail.letter
        # These are set raw, because the library would decode an encoded word in them, even to a line break.
        message.set_raw("From", self.settings.sender)
        message.set_raw("To", ",\n ".join(letter.to if letter else self.settings.recipients))
        subject = mail.subject if letter else f"[ledgerd {self._carrier.name}] {mail.subject}"
        charset = "us-ascii" if subject.isascii() and subject.isprintable() and "=?" not in subject else "utf-8"
        message.set_raw("Subject", Header(" ".join(subject.split()), charset, header_name="Subject").encode())
        message["Date"] = format_datetime(datetime.fromtimestamp(mail.time_ms // 1000, UTC))
        message["Message-ID"] = f"<{mail.id}.{mail.time_ms:x}@{self.settings.sender.rpartition('@')[2]}>"
        message["Auto-Submitted"] = "auto-generated"
        message.set_content(mail.body)
        if letter is not None:
            for name in ("Cc", "Reply-To") if letter.own_addresses else ():
                message.set_raw(name, ",\n ".join(letter.own_addresses))
            message.add_attachment(letter.attachment.data, "application", "pdf", filename=letter.attachment.name)
        try:
            with _awaiting_confirmation(connection):
                refused = connection.sendmail(self.settings.sender, list(recipients), message.as_bytes())
        except smtplib.SMTPRecipientsRefused as error:
            # Nothing was sent, even if the server accepted some recipients before it closed the connection.
            refused = dict.fromkeys(recipients, next(iter(error.recipients.values()))) | error.recipients
        return {
            address: Refusal(f"the server refused {address}: {_reply_text(code, reply)}", code >= _PERMANENT)
            for address, (code, reply) in refused.items()
        }

    def _make_tls_context(self) -> ssl.SSLContext:
        file = self._carrier.path / self.settings.ca_file if self.settings.ca_file else None
        with config_errors("cannot read the mail server's CA", str(file)):
            return make_tls_context(file)

    def _read_password(self) -> str:
        if not self.settings.password_file:
            return ""
        file = self._carrier.path / self.settings.password_file
        lines = read_small_file(file, "mail password").decode("utf-8-sig", "replace").splitlines()
        if len(lines) != 1 or not lines[0]:
            raise ConfigError("invalid mail password", where=str(file), expected="a single line")
        return lines[0]


def read_mail_server(carrier: Carrier) -> MailServer | None:
    """Return the server in ``carrier.toml``, if there is one. Raises ConfigError."""
    if not carrier.settings.mail:
        return None
    where = f"{carrier.settings_file}: mail"
    settings = convert_table(carrier.settings.mail, MailSettings, where=where)
    if not _HOST.fullmatch(settings.host):
        raise ConfigError("invalid host", where=f"{where}.host", expected="e.g. smtp.example.net", actual=settings.host)
    for name, address in (("sender", settings.sender), *(("recipients", each) for each in settings.recipients)):
        if not MAIL_ADDRESS.fullmatch(address):
            expected = "e.g. billing@example.net"
            raise ConfigError("invalid e-mail address", where=f"{where}.{name}", expected=expected, actual=address)
    if bool(settings.username) != bool(settings.password_file):
        raise ConfigError("username and password_file must be set together", where=where)
    if settings.username and settings.security == "none":
        raise ConfigError("a password requires TLS", where=f"{where}.security", expected="starttls or tls")
    return MailServer(carrier, settings)


@contextmanager
def _awaiting_confirmation(connection: smtplib.SMTP) -> Iterator[None]:
    if connection.sock is not None:
        connection.sock.settimeout(CONFIRMATION_TIMEOUT_S)
    try:
        yield
    finally:
        if connection.sock is not None:
            connection.sock.settimeout(connection.timeout)


def _log_in(connection: smtplib.SMTP, username: str, password: str) -> None:
    if (username + password).isascii():
        connection.login(username, password)
        return
    # smtplib encodes only ASCII; RFC 4616 specifies UTF-8.
    has_plain = "PLAIN" in connection.esmtp_features.get("auth", "").upper().split()
    first, *further = (
        base64.b64encode(text.encode()).decode()
        for text in ([f"\0{username}\0{password}"] if has_plain else [username, password])
    )
    code, reply = connection.docmd("AUTH PLAIN" if has_plain else "AUTH LOGIN", first)
    if further and code == _CHALLENGE:
        code, reply = connection.docmd(*further)
    if code != _AUTHENTICATED:
        raise smtplib.SMTPAuthenticationError(code, reply)


def _reply_text(code: int, reply: bytes | str) -> str:
    text = reply.decode("ascii", "replace") if isinstance(reply, bytes) else reply
    return f"{code} {''.join(filter(str.isprintable, ' '.join(text.split())))}"


def refusal_of(error: OSError) -> Refusal:
    """Describe a failure, with the server's own reply if there is one."""
    is_permanent = isinstance(error, smtplib.SMTPResponseException) and error.smtp_code >= _PERMANENT
    return Refusal(_describe_failure(error), is_permanent)


def _describe_failure(error: OSError) -> str:
    match error:
        case ssl.SSLCertVerificationError():
            return f"the mail server's certificate is not trusted: {error.verify_message}"
        case smtplib.SMTPAuthenticationError():
            return f"the mail server refused the sign-in: {_reply_text(error.smtp_code, error.smtp_error)}"
        case smtplib.SMTPResponseException():
            return f"the mail server responded with {_reply_text(error.smtp_code, error.smtp_error)}"
    return f"the connection to the mail server failed: {str(error.strerror or error).rstrip('.')}"
