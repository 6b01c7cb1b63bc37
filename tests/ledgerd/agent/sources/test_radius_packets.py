"""The senders and packets of RADIUS accounting, without a socket."""

import json
from pathlib import Path

import pytest
from pyrad.packet import AcctPacket

from ledger.errors import ConfigError, EncodingError
from ledgerd.agent.sources.radius_packets import parse_request, read_clients, read_dictionary

NAMES = read_dictionary()


def packet(**attributes: object) -> AcctPacket:
    made = AcctPacket(secret=b"secret", dict=NAMES, id=7)
    for name, value in attributes.items():
        made.AddAttribute(name.replace("_", "-"), value)
    return made


def test_secret_comes_from_the_most_specific_matching_network(tmp_path: Path) -> None:
    file = tmp_path / "clients"
    file.write_text("# ours\n192.0.2.0/24\tone\n192.0.2.7   two words\n2001:db8::/32 three\n")
    clients = read_clients(file)
    hosts = ("192.0.2.8", "::ffff:192.0.2.7", "2001:db8::1%eth0", "198.51.100.1")
    assert [clients.secret_of(host) for host in hosts] == [b"one", b"two words", b"three", None]
    for text, error in {
        "192.0.2.7": "missing shared secret",
        "sbc x": "invalid address",
        "#": "no RADIUS clients",
        "::1 a\n::1 b": "duplicate address",
    }.items():
        file.write_text(text)
        with pytest.raises(ConfigError, match=error):
            read_clients(file)


def test_attributes_use_vendor_names_or_else_their_numbers() -> None:
    """Cisco repeats the name before the value; OpenSIPS' numbers are its own; the rest has numbers."""
    sent = packet(h323_setup_time="h323-setup-time=10:00", Cisco_AVPair="call-id=a=b", OpenSIPS_Sip_Method=8)
    sent[9148, 200] = [b"own"]
    sent[25] = [b"\xff"]
    sent[229] = [b"1798077883.076591"]
    document = json.loads(parse_request(sent.RequestPacket(), b"secret", NAMES, 17).document)
    assert document == {
        "h323-setup-time": "10:00",
        "call-id": "a=b",
        "Sip-Method": 8,
        "Attr-26.9148.200": "own",
        "Class": "0xff",
        "Sip-Call-Created": "1798077883.076591",
        "Timestamp": 17,
    }


def test_retransmission_is_recognised_whatever_its_delay() -> None:
    first, again, other = (
        parse_request(packet(Acct_Session_Id=name, Acct_Delay_Time=delay).RequestPacket(), b"secret", NAMES, 17 + delay)
        for name, delay in (("a", 0), ("a", 5), ("b", 0))
    )
    assert first.digest == again.digest != other.digest


def test_a_sender_without_the_secret_is_refused() -> None:
    plain = packet(Acct_Session_Id="a").RequestPacket()
    signed = packet(Acct_Session_Id="a")
    signed.add_message_authenticator()
    forged = AcctPacket(packet=signed.RequestPacket(), secret=b"secret", dict=NAMES)
    forged[80] = [bytes(16)]
    forged.message_authenticator = None
    for data, secret, reason in (
        (plain, b"other", "wrong shared secret"),
        (forged.RequestPacket(), b"secret", "wrong shared secret"),
        (plain[:-1], b"secret", "malformed request"),
        (b"", b"secret", "malformed request"),
    ):
        with pytest.raises(EncodingError, match=reason):
            parse_request(data, secret, NAMES, 17)
