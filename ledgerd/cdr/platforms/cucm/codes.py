"""Translates CUCM's numbers for codecs, clearing causes and addresses.

Source: Cisco, Call Reporting and Billing Administration Guide for Cisco Unified Communications Manager, release 15,
"Codec Types", "Call Termination Cause Codes", "Convert Signed Decimal Value to IP Address".
"""

from collections.abc import Mapping
from ipaddress import IPv4Address
from typing import Final

ADDRESS_MIN: Final = -(2**31)
ADDRESS_MAX: Final = 2**32 - 1

CALL_SPLIT: Final = 393216
"""The cause on both sides of a call that a transfer or conference took over: nobody hung up."""

CODEC_NAMES: Final[Mapping[int, str]] = {
        number: name
        for name, numbers in {
            "PCMA": (2, 3), "PCMU": (4, 5), "G722": (6, 7, 8), "G723": (9,), "G728": (10,), "G729": (11, 15),
            "G729A": (12, 16), "GSM": (18, 80), "GSM-HR": (19,), "GSM-EFR": (20,), "L16": (25,), "G7221": (40, 41),
            "mpeg4-generic": (42,), "MP4A-LATM": range(43, 50), "G726-32": (82,), "G726-24": (83,), "G726-16": (84,),
            "iLBC": (86,), "iSAC": (89,), "opus": (90,), "T.38": (107,),
        }.items()
        for number in numbers
    }  # fmt: skip
"""RTP encoding name by payload capability; G.729 Annex B is silence suppression, the codec is the same."""

_SIP_BY_FIRST_OCTET: Final = {
    **{octet: 399 + octet for octet in range(1, 0x40)},
    **{code - 416: code for code in (*range(480, 489), 491, 493, 500, *range(502, 506))},
    0x5A: 513,
    0xA1: 600,
    0xA2: 603,
    0xA3: 604,
    0xA4: 606,
    0xA7: 503,
}
"""The SIP response for each first octet of a cause that represents one."""


def q850_of_clearing_cause(value: int) -> int:
    """Return the Q.850 cause of a clearing cause; 0 for Cisco's own causes.

    In a cause that represents a SIP response, the highest byte is the response and the lowest is the Q.850 cause:
    0x46000011, 486 Busy Here, is 17, user busy.
    """
    is_sip = value >= 2**24 and not value & 0x00FFFF80
    return value if value <= 127 else value & 0x7F if is_sip else 0


def sip_of_clearing_cause(value: int) -> int:
    """Return the SIP response of a clearing cause, 0 if it has none."""
    return 0 if value < 2**24 or value & 0x00FFFF00 else _SIP_BY_FIRST_OCTET.get(value >> 24, 0)


def decode_ipv4(number: int) -> str:
    """Return the IPv4 address in a CUCM number, which is signed and has the bytes in reverse order; empty for 0.

    number: ADDRESS_MIN to ADDRESS_MAX.
    """
    return str(IPv4Address((number % 2**32).to_bytes(4, "little"))) if number else ""
