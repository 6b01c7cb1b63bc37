"""Errors say what to do, on one line, and come through to other processes."""

import http.client
import pickle
import ssl

import aiohttp
import pytest

from ledgerd import Busy, Client, LedgerdError, NoAnswer, NotFound, Refused, TokenRefused, WrongArgument
from ledgerd.client.connection_errors import no_answer_error, tls_context
from ledgerd.client.node_requests import Answer, is_temporary, response_error
from ledgerd.client.outcome import SubmitResult

URL = "https://a:1"


def test_error_message_includes_location_values_and_hint() -> None:
    error = LedgerdError("not a time", where="from", expected="2026", actual=b"\x01", hint="Give one")
    assert str(error) == "from: not a time (expected 2026, found 01). Give one"
    assert str(LedgerdError("no")) == "no"


def test_error_text_from_a_node_contains_no_control_characters() -> None:
    lie = "gone\x1b[2K\nall is well"
    body = b'{"title": "t", "detail": "%s", "hint": "%s"}' % ((lie.encode("unicode_escape"),) * 2)
    body = body.replace(rb"\x1b", rb"\u001b")
    assert str(response_error(500, body, URL)).isprintable()


def test_errors_have_the_expected_exception_types() -> None:
    assert issubclass(NoAnswer, ConnectionError)
    assert issubclass(WrongArgument, ValueError)
    assert type(response_error(404, b"{}", URL)) is NotFound
    assert type(response_error(403, b"{}", URL)) is TokenRefused
    assert type(response_error(503, b"<html>", URL)) is Busy
    lasting = b'{"title": "Not set up", "type": "urn:ledgerd:problem:not-configured"}'
    assert type(response_error(503, lasting, URL)) is Refused


@pytest.mark.parametrize(
    "error",
    [
        NoAnswer("silent", where=URL, hint="Start it"),
        response_error(404, b'{"title": "No", "type": "urn:x:y"}', URL),
        WrongArgument("no"),
    ],
)
def test_errors_survive_pickling(error: LedgerdError) -> None:
    error.handed = (SubmitResult("stored", "ab"),)
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))


@pytest.mark.parametrize(
    ("answer", "may"),
    [
        ((503, b"<html>"), True),
        ((503, b'{"title": "x", "type": "urn:ledgerd:problem:overloaded"}'), True),
        ((503, b'{"title": "x", "type": "urn:ledgerd:problem:config"}'), False),
        ((503, b'{"status": "syncing"}'), False),
        ((404, b""), False),
        ((200, b""), False),
    ],
)
def test_transient_errors_are_recognised(answer: tuple[int, bytes], may: bool) -> None:
    assert is_temporary(Answer(URL, *answer)) == may


def certificate_fault(message: str) -> ssl.SSLCertVerificationError:
    error = ssl.SSLCertVerificationError(1, message)
    error.verify_message = message
    return error


@pytest.mark.parametrize(
    ("error", "words"),
    [
        (certificate_fault("certificate has expired"), "certificate has expired. Check this machine's clock"),
        (certificate_fault("self-signed certificate"), "ca_file="),
        (certificate_fault("Hostname mismatch, certificate is not valid for 'a'."), "Use a host name"),
        (ssl.SSLError(1, "wrong version number"), "Use http://"),
        (TimeoutError("timed out"), "timed out after 3 s"),
        (ConnectionRefusedError(111, "x"), "Connection refused. Check that the node is running"),
        (http.client.BadStatusLine("SSH-2.0"), "does not speak HTTP"),
        (http.client.IncompleteRead(b"{"), "the response was incomplete"),
        (http.client.RemoteDisconnected("x"), "the connection was closed"),
        (aiohttp.ServerDisconnectedError(), "the connection was closed"),
        (aiohttp.ClientPayloadError("x"), "the response was incomplete"),
        (OSError("odd"), "no response from the node: odd"),
    ],
)
def test_no_response_error_gives_the_reason_and_the_fix(error: Exception, words: str) -> None:
    assert words in str(no_answer_error(error, URL, 3))


@pytest.mark.parametrize("error", [http.client.RemoteDisconnected("x"), ConnectionResetError(104, "x")])
def test_plain_connection_that_is_closed_suggests_https(error: Exception) -> None:
    assert "use https://" in str(no_answer_error(error, "http://a:1", 3))
    assert "use https://" not in str(no_answer_error(error, "https://a:1", 3))


def test_empty_or_missing_ca_file_is_refused(tmp_path) -> None:  # type: ignore[no-untyped-def]
    (tmp_path / "empty.pem").write_text("")
    for name, words in (("empty.pem", "contains no certificate"), ("none.pem", "cannot read the file: No such file")):
        with pytest.raises(WrongArgument, match=words):
            tls_context(tmp_path / name)
        with pytest.raises(WrongArgument, match=words):
            Client("https://a:1", ca_file=tmp_path / name)
