"""A called number is read correctly, or is in doubt. The numbers are the numbering library's examples."""

import json
import random

import phonenumbers as library
import pytest

from ledgerd.cdr.numbers import normalize_party
from ledgerd.cdr.trunks.call_numbers import NumberReader
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.declarations import TrunkDeclaration
from ledgerd.cdr.trunks.detection import DialPlan, detect_plans
from ledgerd.records.partners.partner_references import PartnerReferences, parse_partners

CUSTOMER, SUPPLIER, FRENCH = "192.0.2.1", "192.0.2.2", "33612345678"
EXAMPLES = {
    library.format_number(number, library.PhoneNumberFormat.E164): number
    for region in sorted(library.SUPPORTED_REGIONS)
    for kind in (library.PhoneNumberType.FIXED_LINE, library.PhoneNumberType.MOBILE)
    if (number := library.example_number_for_type(region, kind))
}


def write(number, number_format):
    if number_format.startswith("national:"):
        text = library.format_out_of_country_calling_number(EXAMPLES[number], number_format[-2:])
        return "".join(filter(str.isdigit, text))
    return number_format.replace("international", "") + number[1:]


def reader_for(region, customer=None, supplier=None):
    """Return a function from a CDR's numbers to those at both sides. A side without settings is only assigned."""
    declared = {
        name: TrunkDeclaration(partner=name, address=[address], **settings)
        for name, address, settings in (("beta", CUSTOMER, customer), ("gamma", SUPPLIER, supplier))
        if settings is not None
    }
    assigned = {"beta": {"address": CUSTOMER}, "gamma": {"address": SUPPLIER}}
    references, reader = PartnerReferences(parse_partners(assigned, declared), ()), NumberReader(region)

    def read(to, sent="", caller="", **fields):
        sides = CallSides(CUSTOMER, json.dumps({"dst_ip": SUPPLIER, **fields}), f"sip:{to}@a", sent and f"sip:{sent}@b")
        return tuple(reader.read_called(sides, references.match(sides), caller).values())

    return read


@pytest.mark.parametrize("prefix", ["", "7702", "12#"])
@pytest.mark.parametrize("number_format", ["international", "00", "011", "national:DE", "national:US", "national:IT"])
def test_declared_format_reads_every_number(number_format, prefix):
    read = reader_for("DE", {"number_format": number_format, "tech_prefix": prefix})
    assert {number: read(prefix + write(number, number_format))[0].number for number in EXAMPLES} == {
        n: n for n in EXAMPLES
    }


@pytest.mark.slow
@pytest.mark.parametrize("region", ["DE", "GB", "US", "AT", "IT", "IN", ""])
@pytest.mark.parametrize("number_format", ["international", "00", "011", "national"])
def test_undeclared_format_is_never_misread_and_becomes_evident(region, number_format):
    number_format = f"national:{region or 'FR'}" if number_format == "national" else number_format
    for number in EXAMPLES:
        assert reader_for(region)(write(number, number_format))[0].number in {number, ""}
    read = reader_for(region)
    for _ in range(2):
        in_doubt = [number for number in EXAMPLES if read(write(number, number_format))[0].number != number]
    national = [
        number for number in EXAMPLES if write(number, number_format)[:2] not in {"00", "01"} or number[:3] == "+33"
    ]
    assert set(in_doubt) <= set(national if "national:" in number_format else ())


@pytest.mark.parametrize("national", ["national:GB", "national:US", "national:FR"])
@pytest.mark.parametrize("lead", ["", "00", "011", "9901", "990100"])
def test_foreign_national_number_is_never_misread_if_the_other_side_has_its_country(national, lead):
    for number in (number for number in EXAMPLES if not write(number, national).startswith(("00", "011"))):
        written = write(number, national).removeprefix("1"), lead + number[1:]
        for sides in (written, written[::-1]):
            assert {called.number for called in reader_for("DE")(*sides)} <= {number, ""}, sides


def test_standalone_agent_does_not_read_long_foreign_numbers_as_german():
    long = [number for number in EXAMPLES if len(number) > 11 and not number.startswith("+1")]
    assert [normalize_party(number[1:], "DE") for number in long] == long


def test_number_with_two_readings_is_in_doubt_until_the_other_side_shows_it():
    called, _ = reader_for("DE")("4532123456")
    assert (called.number, [each.number for each in called.readings]) == ("", ["+4532123456", "+494532123456"])
    assert reader_for("DE")("4532123456", "004532123456")[0].number == "+4532123456"
    assert reader_for("DE")("0612345678", caller="+33199001234")[0].is_in_doubt


@pytest.mark.parametrize("number", ["447700900051", "999123456789", "4412345678901"])
def test_unknown_number_keeps_its_prefix(number):
    assert reader_for("DE", {"number_format": "international"})(number)[0].number == f"+{number}"


@pytest.mark.parametrize(
    ("customer", "supplier", "to", "sent", "expected"),
    [
        ({"tech_prefix": "1234"}, {"tech_prefix": "9901"}, f"1234{FRENCH}", f"9901{FRENCH}", (FRENCH, FRENCH)),
        (None, None, f"1234{FRENCH}", f"9901{FRENCH}", (FRENCH, FRENCH)),
        (None, None, f"+{FRENCH}", f"+9901{FRENCH}", (FRENCH, FRENCH)),
        (None, None, f"1234{FRENCH}", "", ("", "")),
        ({"number_format": "international"}, None, f"7702{FRENCH}", f"+{FRENCH}", ("", FRENCH)),
        ({"number_format": "international"}, None, f"7702{FRENCH}", "", ("", "")),
        ({}, None, f"77%23{FRENCH}", f"+{FRENCH}", ("", FRENCH)),
        ({}, {}, "+442079460101", f"+{FRENCH}", (FRENCH, FRENCH)),
        ({}, None, f"+{FRENCH}", "desk", (FRENCH, FRENCH)),
        ({"tech_prefix": "9118", "number_format": "00"}, None, "911800681892364", "", ("681892364", "681892364")),
        ({"tech_prefix": "7702"}, None, "77021234567", "", ("77021234567", "77021234567")),
    ],
)
def test_tech_prefixes(customer, supplier, to, sent, expected):
    assert tuple(called.number[1:] for called in reader_for("GB", customer, supplier)(to, sent)) == expected


def test_each_side_has_its_own_number_if_the_cdr_has_both():
    sides = reader_for("GB")("+442079460999", f"+{FRENCH}", dialled="sip:+442079460101@a")
    assert [called.number for called in sides] == ["+442079460101", f"+{FRENCH}"]


def test_outgoing_prefix_is_found_in_any_field():
    _, sent = reader_for("GB", None, {"tech_prefix": "9901"})(f"00{FRENCH}", lastdata=f"PJSIP/9901{FRENCH}@gamma,60")
    assert (sent.dialled, sent.number) == (f"9901{FRENCH}", f"+{FRENCH}")


@pytest.mark.parametrize("seed", range(6))
def test_plans_that_share_an_address_are_detected(seed):
    draw = random.Random(seed)
    plans = {
        DialPlan(prefix, draw.choice(["international", "00", "011"]))
        for prefix in draw.sample(["", "7702", "9901", "55#", "123456"], 3)
    }
    numbers = [
        plan.tech_prefix + write(number, plan.number_format)
        for plan in sorted(plans)
        for number in draw.sample(list(EXAMPLES), 15)
    ]
    assert set(detect_plans(dict.fromkeys(numbers, ""), ["DE"])) == plans


INTERNATIONAL = {"number_format": "international"}


@pytest.mark.parametrize("number", ["+1 2125550123", "+1 9175550123", "+1 6502530000", "+34 612345678"])
def test_national_number_on_an_international_trunk_takes_its_country_from_the_other_side(number):
    code, national = number[1:].split()
    for to, sent in ((national, code + national), (code + national, national)):
        sides = reader_for("DE", INTERNATIONAL, INTERNATIONAL)(to, sent, dialled=to)
        assert [called.number for called in sides] == [f"+{code}{national}"] * 2


@pytest.mark.parametrize("region", ["GB", "US", "ES"])
@pytest.mark.parametrize("number", [FRENCH, "5521987654321", f"00{FRENCH}"])
def test_international_number_on_a_national_trunk_is_not_domestic(region, number):
    assert reader_for("DE", {"number_format": f"national:{region}"})(number)[0].number == f"+{number.lstrip('0')}"


def test_supplier_reads_an_unchanged_number_in_its_own_format():
    read = reader_for("DE", {"number_format": "national:DE"}, INTERNATIONAL)
    received, sent = read("4532123456", "4532123456", dialled="4532123456")
    assert (received.number, sent.number) == ("", "+4532123456")
    assert [each.number for each in received.readings] == ["+494532123456", "+4532123456"]
    assert [called.number for called in read("4532123456")] == ["+494532123456"] * 2


@pytest.mark.parametrize("supplier", [None, INTERNATIONAL])
@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (f"PJSIP/{FRENCH}@gamma,60,b(a^s^1)", FRENCH),
        (f"SIP/gamma/{FRENCH}", FRENCH),
        (f"PJSIP/gamma/sip:+{FRENCH}@192.0.2.2:5060", FRENCH),
        (f"PJSIP/12125550123@delta&PJSIP/{FRENCH}@gamma", FRENCH),
        (f"PJSIP/{FRENCH}", "442079460100"),
        ("PJSIP/201@gamma", "442079460100"),
    ],
)
def test_supplier_has_the_number_that_asterisk_dialled(supplier, arguments, expected):
    row = {"dst": "02079460100", "lastapp": "Dial", "lastdata": arguments, "dstchannel": "PJSIP/gamma-0000001a"}
    sides = reader_for("GB", None, supplier)(row["dst"], **row)
    assert [called.number for called in sides] == ["+442079460100", f"+{expected}"]


@pytest.mark.parametrize("seed", range(3))
def test_a_country_code_is_not_proposed_as_a_tech_prefix(seed):
    """The library lacks the ranges for fiction, which are valid German and Austrian numbers behind 44 and 3."""
    dice = random.Random(seed)
    unknown = [f"{start}{dice.randrange(1000):03}" for start in ("447700900", "33199001", "33639981") for _ in range(9)]
    valid = [number[1:] for number in dice.sample(sorted(EXAMPLES), 60)]
    plans = detect_plans(dict.fromkeys([*valid, *unknown], ""), ["DE", "AT"])
    assert list(plans) == [DialPlan("", "international")]
    # A real prefix beside them makes its numbers too long.
    prefixed = ["77021" + FRENCH[:-2] + f"{number:02}" for number in range(9)]
    assert DialPlan("77021", "international") in detect_plans(dict.fromkeys([*valid, *unknown, *prefixed], ""), ["DE"])
