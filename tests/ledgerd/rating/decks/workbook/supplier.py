"""A supplier's tariff, its charges by plain arithmetic, and the layouts in which suppliers publish such tariffs."""

from dataclasses import dataclass
from decimal import ROUND_HALF_UP, Decimal
from math import ceil

from tests.ledgerd.rating.decks.workbook import kit

CODES = {
    "Germany": ("49",),
    "Germany Mobile": ("4915", "4917"),
    "Germany Special": ("49180",),
    "France": ("33",),
    "France Mobile": ("336", "337"),
    "France Mobile North": ("33607",),
    "Egypt": ("20",),
    "India": ("91",),
}
GROUPS = {"Zone 1": ("1", "44"), "Zone 2": ("1876", "234", "262"), "Zone 3": ("81", "86")}
INVALID = "Invalid CLI"
CALLERS = (kit.FRANCE, kit.REUNION, kit.UK, kit.USA, kit.JAMAICA, kit.NIGERIA, kit.JAPAN, kit.WITHHELD, kit.TOO_SHORT)
NUMBERS = [code.ljust(12, "2") for codes in CODES.values() for code in codes]
TITLE = [["Example Carrier Ltd"], ["Customer", "Alpha"], ["Currency", "EUR"], []]
DATE = "2026-01-15"


@dataclass
class Supplier:
    rates: dict
    increments: dict
    surcharges: dict
    """By destination and origin."""

    @classmethod
    def random(cls, random):
        def amount():
            return Decimal(random.randint(50, 3000)) / 10_000

        surcharged = [
            "Germany Mobile",
            *random.sample(["Germany", "France", "France Mobile", "France Mobile North"], 3),
        ]
        return cls(
            rates={name: amount() for name in CODES},
            increments={name: random.choice([(1, 1), (30, 6), (60, 60)]) for name in CODES},
            surcharges={
                (name, origin): amount()
                for name in surcharged
                for origin in (*GROUPS, INVALID)
                if origin != "Zone 3" or name == "Germany Mobile" or random.random() < 0.5
            },
        )

    def charge(self, call):
        """Return a call's charge in 10^-4 EUR."""
        name = longest_match(CODES, call.called)
        origin = INVALID if call.caller in {kit.WITHHELD, kit.TOO_SHORT} else longest_match(GROUPS, call.caller[1:])
        minimum, step = self.increments[name]
        billed = minimum + step * ceil(max(call.seconds - minimum, 0) / step)
        rate = self.rates[name] + self.surcharges.get((name, origin), 0)
        return int((rate * billed * 10_000 / 60).quantize(1, ROUND_HALF_UP))

    def billing(self, name):
        return "{}/{}".format(*self.increments[name])

    def general(self):
        rows = [
            [name, int(code), float(rate), DATE, self.billing(name)]
            for name, rate in self.rates.items()
            for code in CODES[name]
        ]
        return [*TITLE, ["Destination", "Dial Code", "Rate", "Effective Date", "Increment"], *rows]

    def by_origin(self):
        """Yield each destination and origin with the whole rate."""
        for (name, origin), surcharge in self.surcharges.items():
            yield name, origin, float(self.rates[name] + surcharge)


def longest_match(codes_by_name, number):
    matches = [(len(code), name) for name, codes in codes_by_name.items() for code in codes if number.startswith(code)]
    return max(matches)[1] if matches else None


def members():
    return [[group, int(code)] for group, codes in GROUPS.items() for code in codes]


def three_sheets(supplier):
    rows = [
        [name, int(code), origin, rate, DATE] for name, origin, rate in supplier.by_origin() for code in CODES[name]
    ]
    return {
        "Voice Rates": supplier.general(),
        "Origin Rates": [*TITLE, ["Destination", "Dial Code", "Origin", "Rate", "Effective Date"], *rows],
        "Origin Dialcodes": [*TITLE, ["Origin", "Dial Code"], *members()],
    }


def origin_first(supplier):
    rows = [[origin, name, ", ".join(CODES[name]), rate] for name, origin, rate in supplier.by_origin()]
    return {
        "Origins": [["Origin", "Origin Code"], *([group, ", ".join(codes)] for group, codes in GROUPS.items())],
        "NewPrice": [["Origin", "Destination", "Code", "Price (EUR)"], *rows],
        "PriceList": supplier.general(),
    }


def rows_with_mapping(supplier, heading="Origin"):
    prices = [*((name, "", float(rate)) for name, rate in supplier.rates.items()), *supplier.by_origin()]
    rows = [[name, ";".join(CODES[name]), origin, DATE, rate, supplier.billing(name)] for name, origin, rate in prices]
    return {
        "Rates": [*TITLE, ["Destination", "Dial Codes", heading, "Effective Date", "Rate", "Increment"], *rows],
        "Origin Mapping": [
            ["Origin Group", "Origin Name", "Dialed Digits"],
            *([group, f"Area {chr(65 + index)}", code] for index, (group, code) in enumerate(members())),
        ],
    }


def routing_column(supplier):
    return rows_with_mapping(supplier, "Routing")


def origin_sets(supplier):
    """The same name means other callers in each set."""
    groups = list(GROUPS)
    names = {"DE": dict(zip(groups, "ABC", strict=True)), "FR": dict(zip(groups, "CAB", strict=True))}
    rows = [
        [name, "", "", ";".join(CODES[name]), float(rate), supplier.billing(name)]
        for name, rate in supplier.rates.items()
    ]
    for name, origin, rate in supplier.by_origin():
        key = "DE" if name.startswith("Germany") else "FR"
        label = f"Band {names[key][origin]}" if origin in GROUPS else origin
        rows.append([name, key, label, ";".join(CODES[name]), rate, supplier.billing(name)])
    mapping = [[key, f"Band {names[key][group]}", code] for key in names for group, code in members()]
    return {
        "Pricing": [*TITLE, ["Destination", "Origin Set", "Origin", "Dial Codes", "Rate", "Increment"], *rows],
        "Origin": [["Origin Set", "Origin Name", "Dialed Digit"], *mapping],
    }


def side_by_side(supplier):
    prices, groups = [list(row) for row in supplier.by_origin()], members()
    rows = [[*price, "", "", *(groups[index] if index < len(groups) else ())] for index, price in enumerate(prices)]
    return {
        "RATES": supplier.general(),
        "SURCHARGED RATES": [*TITLE, ["Destination", "Origin", "New Rate", "", "", "Origin", "Origin Code"], *rows],
    }


def four_sheets(supplier):
    prices = [[name.upper(), float(rate), supplier.billing(name), DATE] for name, rate in supplier.rates.items()]
    rows = [
        [f"{name} from {origin}", name, origin, rate, DATE, supplier.billing(name)]
        for name, origin, rate in supplier.by_origin()
    ]
    header = ["Origin Based Destination", "Main Destination", "Origin Group", "Rate", "Effective Date", "Billing"]
    return {
        "Prices": [*TITLE, ["Destination", "Rate", "Billing", "Effective Date"], *prices],
        "Dialcodes": [
            *TITLE,
            ["Destination", "Dialcode"],
            *([name, ", ".join(codes)] for name, codes in CODES.items()),
        ],
        "Origin Based Billing Prices": [*TITLE, header, *rows],
        "Origin Based Billing Dialcodes": [
            *TITLE,
            ["Origin Group", "ANI Prefix", "Effective Date"],
            *([*row, DATE] for row in members()),
        ],
    }


def surcharge_sheet(supplier):
    rows = [[name, origin, float(amount)] for (name, origin), amount in supplier.surcharges.items()]
    merged = [[group if code == int(GROUPS[group][0]) else "", code] for group, code in members()]
    return {
        "A-Z": supplier.general(),
        "Surcharges": [["Destination", "A-Number Zone", "Surcharge per minute (EUR)"], *rows],
        "Zones": [["Zone", "Country Code"], *merged],
    }


def surcharge_matrix(supplier):
    origins = [*GROUPS, INVALID]
    rows = [
        [
            name,
            *(
                float(supplier.surcharges[name, origin]) if (name, origin) in supplier.surcharges else ""
                for origin in origins
            ),
        ]
        for name in dict.fromkeys(name for name, _ in supplier.surcharges)
    ]
    return {
        "A-Z": supplier.general(),
        "OBR": [["Destination", *(f"Surcharge {origin}" for origin in origins)], *rows],
        "OBR Groups": [["Group", "Prefix"], *members()],
    }


def column_for_each_origin(supplier):
    origins, rates = [*GROUPS, INVALID], {(name, origin): rate for name, origin, rate in supplier.by_origin()}
    rows = [
        [name, int(code), float(rate), *(rates.get((name, origin), "") for origin in origins), supplier.billing(name)]
        for name, rate in supplier.rates.items()
        for code in CODES[name]
    ]
    return {
        "Rates": [["Destination", "Code", "Rate (EUR)", *origins, "Increment"], *rows],
        "Origin zones": [["Origin", "Origin Code"], *members()],
    }


LAYOUTS = (
    three_sheets,
    origin_first,
    rows_with_mapping,
    routing_column,
    origin_sets,
    side_by_side,
    four_sheets,
    surcharge_sheet,
    surcharge_matrix,
    column_for_each_origin,
)
