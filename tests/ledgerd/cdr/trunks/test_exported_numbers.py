"""An export has the calls of many trunks, each with its own number format."""

import json
from contextlib import closing

import pytest

from ledgerd.cdr.platforms.mapping.adapter import export_adapter
from ledgerd.cdr.trunks.call_numbers import NumberReader
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.declarations import TrunkDeclaration
from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.records.partners.partner_references import PartnerReferences, parse_partners

CALLS = {
    "british": ({"number_format": "national:GB"}, "02079460100", "+442079460100"),
    "american": ({"number_format": "national:US"}, "2125550123", "+12125550123"),
    "danish": ({"number_format": "international"}, "4532123456", "+4532123456"),
    "prefixed": ({"tech_prefix": "7702"}, "770233612345678", "+33612345678"),
    "undeclared": ({}, "030901820", "+4930901820"),
}


def test_trunks_format_and_prefix_override_the_files_country(tmp_path):
    path = tmp_path / "calls.csv"
    rows = (f"2026-11-20T10:00:00Z,{written},60,{name}\n" for name, (_, written, _) in CALLS.items())
    path.write_text("Start time,Called number,Duration (s),Ingress trunk\n" + "".join(rows))
    declared = {
        name: TrunkDeclaration(partner=name, direction="incoming", fields={"Ingress trunk": name}, **settings)
        for name, (settings, _, _) in CALLS.items()
    }
    references, numbers = PartnerReferences(parse_partners({}, declared), ()), {}
    with closing(ExportFile(path, Choices(country="49"))) as export:
        for row in export.rows("calls"):
            raw = bytes(row.document).decode()
            sides = CallSides("", raw, json.loads(raw)["as_read"]["called"])
            matched = references.match(sides)
            numbers[matched.at("incoming").rule.name] = NumberReader("").read_called(sides, matched)["incoming"].number
    assert numbers == {name: number for name, (_, _, number) in CALLS.items()}


def test_both_addresses_of_a_row_select_trunks(tmp_path):
    path = tmp_path / "calls.csv"
    sources = ["192.0.2.1", "", "unknown"]
    rows = (f"2026-11-20T10:00:0{n}Z,+33612345678,60,{source},192.0.2.2\n" for n, source in enumerate(sources))
    path.write_text("Start time,Called number,Duration (s),src_ip,dst_ip\n" + "".join(rows))
    declared = {
        name: TrunkDeclaration(partner=name, address=(f"192.0.2.{n}",)) for n, name in enumerate(("beta", "gamma"), 1)
    }
    references = PartnerReferences(parse_partners({}, declared), ())
    with closing(ExportFile(path, Choices())) as export:
        calls = [export_adapter().parse(b'["export@UTC",%s]' % bytes(row.document)) for row in export.rows("calls")]
    matches = [references.match(CallSides.of_call(call)) for call in calls]
    assert matches[0].at("incoming").rule.name == "beta"
    assert [each.at("outgoing").rule.name for each in matches] == ["gamma"] * 3


def numbers_by_trunk(tmp_path, written, choices, **trunk):
    """Return the subjects of an export's questions, and its numbers as a supplier's trunk reads them."""
    path = tmp_path / "calls.csv"
    rows = (f"2026-11-20T10:00:07Z,{number},60,beta\n" for number in written)
    path.write_text("Start time,Called number,Duration (s),Egress trunk\n" + "".join(rows))
    declared = {
        "beta": TrunkDeclaration(partner="beta", direction="outgoing", fields={"Egress trunk": "beta"}, **trunk)
    }
    references = PartnerReferences(parse_partners({}, declared), ())
    with closing(ExportFile(path, choices)) as export:
        subjects = [guess.subject for guess in export.guesses() if not guess.evidence]
        calls = [export_adapter().parse(b'["export@UTC",%s]' % bytes(row.document)) for row in export.rows("calls")]
    all_sides = map(CallSides.of_call, calls)
    return subjects, [NumberReader("").read_called(s, references.match(s))["outgoing"].number for s in all_sides]


@pytest.mark.parametrize("number_format", ["international", ""])
def test_mexican_mobile_numbers_keep_their_country_code(tmp_path, number_format):
    written = [f"521{area}{2345678 + 104729 * n}" for n, area in enumerate((552, 331, 818, 664, 222) * 4)]
    assert numbers_by_trunk(tmp_path, written, Choices(), number_format=number_format) == (
        [],
        [f"+{n}" for n in written],
    )


def test_prefix_that_may_be_a_country_code_is_a_question(tmp_path):
    written = [f"34{area}555{100 + n:04}" for n, area in enumerate((212, 312) * 5)]
    assert "tech prefix" in numbers_by_trunk(tmp_path, written, Choices(country="1"))[0]


@pytest.mark.parametrize("start", ["22507", "23777", "966131", "520455538"], ids=["CI", "CM", "SA", "MX"])
def test_country_code_of_a_former_number_is_not_silently_cut(tmp_path, start):
    written = [f"{start}{234567 + 10477 * n}"[: 15 if start.startswith("52") else 11] for n in range(12)]
    choices = Choices(country="44" if start in {"23777", "520455538"} else "1")
    assert "tech prefix" in numbers_by_trunk(tmp_path, written, choices)[0]


def test_guessed_prefix_does_not_override_a_declared_format(tmp_path):
    numbers = [f"{start}{100 + 7 * n}" for n, start in enumerate(["442079461", "33612345", "525551234"] * 4)]
    written, read = [f"77{number}" for number in numbers], [f"+{number}" for number in numbers]
    assert numbers_by_trunk(tmp_path, written, Choices()) == ([], read)
    assert numbers_by_trunk(tmp_path, written, Choices(), number_format="international") == ([], [""] * 12)
    assert numbers_by_trunk(tmp_path, written, Choices(strip_prefix=("77",)), number_format="international")[1] == read
    assert numbers_by_trunk(tmp_path, written, Choices(), number_format="international", tech_prefix="77")[1] == read
