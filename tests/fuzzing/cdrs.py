"""Fuzz targets for the documents of SIP platforms, phones and players, up to the built record."""

import hashlib
import io
import random
from collections.abc import Iterator
from functools import partial
from itertools import chain
from typing import Final

from pyrad.packet import AcctPacket

from ledger.errors import EncodingError
from ledgerd.agent.sources.kafka_messages import MessageReader
from ledgerd.agent.sources.radius_packets import parse_request, read_dictionary
from ledgerd.agent.sources.spooler import check_post_without_cdrs, validate_document
from ledgerd.call_verification.prefixes import parse_digits
from ledgerd.cdr.files.document_reader import gunzip_body, read_documents
from ledgerd.cdr.numbers import normalize_party
from ledgerd.cdr.platforms.base import Adapter
from ledgerd.cdr.platforms.hep_cdrs import make_hep
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.records.builder import CarrierProfile, build_record
from tests.fuzzing.target import Target
from tests.ledgerd.agent.sources.kit import FORMS, PLACE
from tests.ledgerd.cdr.captures.capture_kit import call_with_audio, capture_of, over_tcp, over_udp, write_capture
from tests.ledgerd.cdr.documents import split_documents
from tests.ledgerd.cdr.platforms.fuzzing import outcome
from tests.ledgerd.records.builder_kit import KEY, SALTS, energy_profile
from tests.ledgerd.records.validity_kit import CASES, KAMAILIO, bodies_of, holds

PROFILE: Final = CarrierProfile(KEY, energy=energy_profile(), region="GB")
PARTIES: Final = (
    b'"Anna" <sip:+442071838750@gw.test;user=phone>;tag=1',
    b"tel:+44-20-7183-8750;phone-context=+44",
    b"sip:02071838750@[2001:db8::7]:5060",
    b"urn:service:sos.fire",
    b"0044 (0)20 7183 8750",
)


def check_document(adapter: Adapter, data: bytes) -> None:
    """Read one document, and make a record of it that every node accepts."""
    source = adapter.parse(data)
    outcome(adapter, data)
    if isinstance(source, SourceCall):
        holds(build_record(source, PROFILE, SALTS))


def check_text(adapter: Adapter, data: bytes) -> None:
    """Find the documents in a post or a file of any form, and look at each."""
    is_any = False
    for piece in read_documents(adapter, io.BytesIO(gunzip_body(data)).read):
        is_any |= bool(piece.found or piece.left_out)
        for found in piece.found:
            validate_document(adapter, found)
    if not is_any:
        check_post_without_cdrs(data)


def check_message(data: bytes) -> None:
    """Read a message of a Kafka topic. What this program fails at it says in the reason."""
    for found in MessageReader(KAMAILIO).read(data, PLACE):
        assert found.fault is None or "internal error" not in found.fault.sentence()


def check_radius(data: bytes) -> None:
    """Read an accounting request that is signed rightly, whatever is in it."""
    header = data[:1] + b"\x01" + (min(len(data), 4096)).to_bytes(2, "big")
    attributes = data[20:4096]
    sign = hashlib.md5(header + bytes(16) + attributes + b"secret", usedforsecurity=False).digest()
    parse_request(header + sign + attributes, b"secret", read_dictionary(), 1)


def radius_request() -> bytes:
    """Return a request with attributes of each type."""
    request = AcctPacket(secret=b"secret", dict=read_dictionary(), id=1)
    request["Acct-Status-Type"], request["NAS-IP-Address"] = 2, "192.0.2.1"
    request["h323-setup-time"], request["Cisco-AVPair"] = "h323-setup-time=10:00", "call-id=a"
    return bytes(request.RequestPacket())


def check_party(data: bytes) -> None:
    """Read the number or URI of a caller."""
    text = data.decode("utf-8", "replace")
    for region in ("", "GB"):
        party = normalize_party(text, region)
        # A subscriber is forgotten by the number as the vault has it.
        assert not party.startswith(("+", "tel:")) or normalize_party(party, region) == party, (text, party)


def captures() -> list[bytes]:
    """Return short captures of a call: with audio, in fragments of IPv6, over TCP, and in tunnels."""
    sip, to_caller, to_callee = call_with_audio()
    return [
        capture_of(sip, to_caller[:8], to_callee[:8]),
        write_capture(over_udp(sip, is_v6=True, mtu=128), "cooked", is_pcapng=True),
        write_capture(over_tcp(sip, random.Random(1)), "erspan"),
        write_capture(over_udp(sip, mtu=128), "vxlan", is_pcapng=True),
    ]


def documents_of(adapter: Adapter) -> list[bytes]:
    """Return some documents of each fixture that an adapter reads."""
    return [document for body in texts_of(adapter) for document in split_documents(adapter, body)[0][:40]]


def texts_of(adapter: Adapter) -> list[bytes]:
    """Return what a platform posts."""
    return [body for name, other in CASES if other is adapter for body in bodies_of(name, adapter)]


def targets_of(adapter: Adapter, name: str) -> Iterator[Target]:
    """Yield an adapter's documents, and whole texts of them."""
    yield Target(f"cdr-{name}", partial(documents_of, adapter), partial(check_document, adapter), (EncodingError,))
    yield Target(f"text-{name}", partial(texts_of, adapter), partial(check_text, adapter), (EncodingError,))


ADAPTERS: Final = list({id(adapter): adapter for _, adapter in CASES}.values())
"""Those of all fixtures, each once: some platforms have several, with other columns."""
NAMES: Final = [
    f"{adapter.name}-{[one.name for one in ADAPTERS[:place]].count(adapter.name) + 1}"
    for place, adapter in enumerate(ADAPTERS)
]

TARGETS: Final = (
    *chain.from_iterable(map(targets_of, ADAPTERS, NAMES, strict=False)),
    Target("topic-message", lambda: [value for value, _ in FORMS.values() if value], check_message),
    Target("radius-request", lambda: [radius_request()], check_radius, (EncodingError,)),
    Target("capture", captures, partial(check_text, make_hep({})), (EncodingError,)),
    Target("party", lambda: list(PARTIES), check_party),
    Target(
        "number", lambda: list(PARTIES), lambda data: parse_digits(data.decode("utf-8", "replace")), (EncodingError,)
    ),
)
