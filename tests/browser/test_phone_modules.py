"""Modules of the page Phone that work without a node: JsSIP as it is bundled, numbers as people type them."""

import re
from contextlib import suppress

import phonenumbers
from playwright.async_api import Page

from tests.browser.kit import BROWSER, ROOT, serve_modules

pytestmark = BROWSER
EXPLORER = ROOT / "ledgerd" / "explorer"


async def test_bundled_jssip_loads_and_has_the_pinned_version_and_licences(page: Page) -> None:
    """It is the version that the script names, with the licence of each module that it contains."""
    await serve_modules(page)
    script = """async () => {
        const { default: JsSIP } = await import("/vendor/jssip.js");
        const socket = new JsSIP.WebSocketInterface("ws://localhost:1");
        new JsSIP.UA({ sockets: [socket], uri: "sip:+442071838750@alpha.example", password: "secret" });
        return JsSIP.version;
    }"""
    version = await page.evaluate(script)
    pinned = re.search(r'^modules="(.*)"$', (ROOT / "scripts" / "bundle-jssip").read_text(), re.MULTILINE)
    assert pinned is not None
    assert f"jssip@{version}" in pinned[1].split()
    head = re.sub(r"(?m)^(?!//).*", "", (EXPLORER / "vendor/jssip.js").read_text())
    assert re.findall(r"// -- (\S+)", head) == pinned[1].split()
    licences = " ".join(head.replace("//", "").split())
    assert licences.count("notice shall be included in all copies or substantial portions") == len(pinned[1].split())


NUMBERS = [
    ("+44 (0)20 7946 0000", "442071838750", "442079460000"),
    ("0044 20 7946 0000", "442071838750", "442079460000"),
    ("(020) 7946-0000", "442071838750", "442079460000"),
    ("(0)20 7946 0000", "442071838750", "442079460000"),
    ("tel:+44-20-7946-0000", "442071838750", "442079460000"),
    ("\u202a+44\u00a020\u20117946\u20110000\u202c", "442071838750", "442079460000"),
    ("(212) 555-0123", "14165550199", "12125550123"),
    ("011 44 20 7946 0000", "14165550199", "442079460000"),
    ("0011 44 20 7946 0000", "61291234567", "442079460000"),
    ("0011 44 20 7946 0000", "442071838750", "with its country code"),
    ("010 1 212 555 0123", "81312345678", "12125550123"),
    ("001 44 20 7946 0000", "85221234567", "with its country code"),  # Hong Kong dials 001 to call abroad
    ("06 1234 5678", "390612345678", "with its country code"),  # Italy keeps the 0 after its code
    ("612 34 56 78", "34612345679", "with its country code"),  # +61 is Australia
    ("7946 0000", "442071838750", "with its country code"),
    ("999", "442071838750", "Emergency numbers"),
    ("020 7946 0000 ext. 12", "442071838750", "any extension after"),
    ("+44 20 7946 0000 0000 0000", "442071838750", "with its country code"),
    ("", "442071838750", "Enter a number"),
]
READ = """async (typed) => {
    const { readNumber } = await import("/phone/dialled_number.js");
    return typed.map(([text, own]) => {
        try {
            return readNumber(text, own);
        } catch (error) {
            return error.message;
        }
    });
}"""


async def test_typed_phone_numbers_are_normalised_or_rejected(page: Page) -> None:
    await serve_modules(page)
    found = await page.evaluate(READ, NUMBERS)
    assert [text for text, (_, _, expected) in zip(found, NUMBERS, strict=True) if expected not in text] == []


async def test_international_prefixes_are_parsed_as_libphonenumber_does(page: Page) -> None:
    """Many countries dial a telephone company's digits after 00: these are no country code."""
    await serve_modules(page)
    typed, expected = [], []
    for region in sorted(phonenumbers.SUPPORTED_REGIONS):
        own = phonenumbers.country_code_for_region(region)
        for begin in ("00", "001", "002", "005", "008", "009", "0014", "0015"):
            with suppress(phonenumbers.NumberParseException):
                number = phonenumbers.parse(f"{begin}442079460000", region)
                typed.append([f"{begin} 44 20 7946 0000", f"{own}2345678"])
                expected.append(phonenumbers.format_number(number, phonenumbers.PhoneNumberFormat.E164)[1:])
    found = await page.evaluate(READ, typed)
    read = [(one, right, *who) for one, right, who in zip(found, expected, typed, strict=True) if one.isdigit()]
    assert [one for one in read if one[0] != one[1]] == []
    assert len(read) > 100


async def test_national_numbers_are_parsed_as_libphonenumber_does(page: Page) -> None:
    """A 0 in front is left out where libphonenumber does so, too. Elsewhere the user has to write the country code."""
    await serve_modules(page)
    typed, expected = [], []
    for region in sorted(phonenumbers.SUPPORTED_REGIONS):
        number = phonenumbers.example_number_for_type(region, phonenumbers.PhoneNumberType.MOBILE)
        if number is None or number.country_code == 1:
            continue
        digits = phonenumbers.format_number(number, phonenumbers.PhoneNumberFormat.E164)[1:]
        national = phonenumbers.format_number(number, phonenumbers.PhoneNumberFormat.NATIONAL)
        typed.append([national, digits])
        expected.append(digits)
    found = await page.evaluate(READ, typed)
    read = [pair for pair in zip(found, expected, strict=True) if pair[0].isdigit()]
    assert [pair for pair in read if pair[0] != pair[1]] == []
    assert len(read) > 80
