"""The lines by destination agree with a model and with each other, and a signed statement's PDF never changes."""

import io
import json
import random
import re
import time
from collections import Counter
from datetime import timedelta
from decimal import ROUND_HALF_UP, Decimal
from unittest.mock import patch

import pytest
from python_calamine import CalamineWorkbook

from ledgerd.carrier.billing.statements import closed_charges
from ledgerd.carrier.billing.statements.closed_charges import NOT_ITEMISED
from ledgerd.carrier.billing.sums.account_calls import iter_counted_calls
from ledgerd.carrier.billing.sums.billing_totals import round_by_destination
from tests.integration.carrier.billing.statements.kit import get
from tests.integration.carrier.billing.statements.test_one_figure import NEXT_DAY, Bookkeeper, media
from tests.integration.legs import kit
from tests.integration.legs.kit import DAY, MIDNIGHT_S, upload
from tests.integration.service.billing_model import Call
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import TwoServices, until
from tests.ledgerd.carrier.billing.statements.files.test_balance_pdf import text_of

ADDRESS, CENT = "192.0.2.1", Decimal("0.01")


class Traffic:
    """Random rates and calls. Each destination has three rates, and most prices have a fraction of a cent."""

    def __init__(self, seed, count, *, has_names=True):
        draw = random.Random(seed)
        prefixes = [f"44207{area}{block}" for area in range(8) for block in range(3)]
        self.names = {prefix: f"Area {prefix[5]}" if has_names else prefix[:6] for prefix in prefixes}
        # A second costs a whole number of 0.0001 EUR, so that no call is rounded.
        steps = draw.sample(range(1, 60), len(prefixes))
        self.rates = {prefix: Decimal("0.006") * step for prefix, step in zip(prefixes, steps, strict=True)}
        self.calls = [(draw.choice(prefixes), draw.randint(5, 300)) for _ in range(count)]
        self.has_names = has_names

    def deck(self, factor=1):
        rows = (
            f"{prefix},{self.names[prefix] * self.has_names},{rate * factor},1/1\n"
            for prefix, rate in self.rates.items()
        )
        return f"Prefix,Destination,Rate (EUR),Increment\n{''.join(rows)}"

    def check(self, pdf, calls):
        """Compare the rows of one carrier's calls with the model; return the amount of each destination."""
        counts, seconds, amounts = Counter(), Counter(), Counter()
        for prefix, duration in calls:
            counts[self.names[prefix], self.rates[prefix]] += 1
            seconds[self.names[prefix], self.rates[prefix]] += duration
        rows = re.findall(r"^(Area \d|\d{6}) (\d+) (\d+\.\d) (\d+\.\d\d) (0\.\d+) (\d+\.\d\d)$", pdf, re.MULTILINE)
        assert sorted((name, Decimal(rate)) for name, *_, rate, _ in rows) == sorted(counts)
        for name, count, minutes, billed, rate, amount in rows:
            key = name, Decimal(rate)
            exact_minutes = Decimal(seconds[key]) / 60
            assert (int(count), Decimal(minutes)) == (
                counts[key],
                exact_minutes.quantize(Decimal("0.1"), ROUND_HALF_UP),
            )
            assert Decimal(billed) == exact_minutes.quantize(CENT, ROUND_HALF_UP)
            assert abs(Decimal(amount) - exact_minutes * Decimal(rate)) < CENT
            amounts[name] += Decimal(amount)
        assert amounts.total() == self.total(calls)
        return dict(amounts)

    def total(self, calls):
        return sum(self.rates[prefix] * seconds / 60 for prefix, seconds in calls).quantize(CENT, ROUND_HALF_UP)


@pytest.mark.parametrize("places", [0, 2, 3])
def test_a_destination_has_the_same_amount_however_it_is_divided(places):
    draw, unit = random.Random(places), Decimal(1).scaleb(-places)
    for _ in range(200):
        parts = [(draw.choice("ABCDEF"), draw.choice([50, draw.randrange(30_000)])) for _ in range(draw.randint(1, 20))]
        total = (Decimal(sum(units for _, units in parts)) / 10_000).quantize(unit, ROUND_HALF_UP)
        exact, rounded = Counter(), Counter()
        for (name, units), amount in zip(parts, map(Decimal, round_by_destination(parts, str(total))), strict=True):
            assert abs(amount - Decimal(units) / 10_000) < unit
            exact[name] += units
            rounded[name] += amount
        assert rounded.total() == total
        assert list(map(Decimal, round_by_destination(list(exact.items()), str(total)))) == list(rounded.values())


def test_page_workbook_and_pdf_agree_line_by_line(tmp_path):
    by_partner = {"beta": Traffic(1, 90), "gamma": Traffic(2, 90, has_names=False)}
    with virtual_carrier(tmp_path, kind=Bookkeeper) as alpha:
        for number, (partner, traffic) in enumerate(by_partner.items()):
            terms, address = {"first_day": str(DAY), "cycle": "day"}, kit.ADDRESSES[partner]
            alpha.request(
                "POST", "/v1/partners", {"partner": partner, "prices": upload(traffic.deck()), "terms": terms}
            )
            trunk = {
                "partner": partner,
                "direction": "incoming",
                "address": [address],
                "number_format": "international",
            }
            alpha.request("PUT", f"/v1/declared-trunks/{partner}", trunk)
            calls = (
                kit.Call(serial, MIDNIGHT_S + 400 * serial, seconds, f"+{prefix}{serial:05}")
                for serial, (prefix, seconds) in enumerate(traffic.calls, 100 * number + 1)
            )
            alpha.post_cdrs(call.cdr() | {"src_ip": address, "dst_ip": ADDRESS} for call in calls)
        alpha.wait_until_idle()
        drafts = {partner: alpha.sheets(partner, DAY)["Statement"] for partner in by_partner}
        alpha.close(DAY)
        for partner, traffic in by_partner.items():
            amounts = traffic.check("\n".join(alpha.pdf(partner, DAY)), traffic.calls)
            page = alpha.request("GET", f"/chains/{partner}-own/v1/settlement?partner={partner}&period={DAY}")
            assert {line["destination"]: Decimal(line["ours"]["amount"]) for line in page["lines"]} == amounts
            for sheet in (drafts[partner], alpha.sheets(partner, DAY)["Statement"]):
                assert {row[2]: Decimal(str(row[7])) for row in sheet} == amounts


def test_quality_counts_the_calls_of_the_billing_day(tmp_path):
    """A day in Tokyo ends at 15:00 UTC."""
    hours = {-10: 1, -8: 2, -1: 10, 3: 4, 14: 5, 16: 20, 23: 7}
    calls = [
        kit.Call(serial, MIDNIGHT_S + 3_600 * hour, 60, f"+4420790001{serial:02}") for hour, serial in hours.items()
    ]
    with virtual_carrier(tmp_path, kind=Bookkeeper) as alpha:
        terms = {"first_day": str(DAY - timedelta(2)), "cycle": "day", "billing_timezone": "Asia/Tokyo"}
        alpha.request("POST", "/v1/partners", {"partner": "beta", "prices": kit.deck({"44": 6}), "terms": terms})
        trunk = {"partner": "beta", "direction": "incoming", "address": [kit.ADDRESSES["beta"]]}
        alpha.request("PUT", "/v1/declared-trunks/beta", trunk | {"number_format": "international"})
        alpha.post_cdrs(call.cdr() | media(call) | {"dst_ip": ADDRESS} for call in calls)
        alpha.wait_until_idle()
        for day, count, poor in ((DAY - timedelta(1), 1, 0), (DAY, 4, 1), (NEXT_DAY, 2, 1)):
            page = alpha.request("GET", f"/chains/beta-own/v1/settlement?partner=beta&period={day}")
            assert page["outcomes"] == {"matched": count}
            rows = [(row["calls"], row["poor"], [each["day"] for each in row["days"]]) for row in page["quality"]]
            assert rows
            assert rows == [(count, poor, [str(day)])] * len(rows)


def read_pdf(service, day, query=""):
    return get(service, f"/statements/{service.partner}/{day}/pdf{query}", chain_name=service.chain)


def read_sheets(service, day):
    file = get(service, f"/workbook?partner={service.partner}&period={day}", chain_name=service.chain)
    with CalamineWorkbook.from_filelike(io.BytesIO(file)) as book:
        return {
            name: book.get_sheet_by_name(name, load_merged_cells=False).to_python()[1:] for name in book.sheet_names
        }


def read_closed(service, day):
    """Return a closed period as the Calls page gets it."""
    query = f"?partner={service.partner}&period={day}&closed=true"
    page = json.loads(get(service, query, chain_name=service.chain))
    (closed,) = (each for each in page["closed"] if each["is_in_period"])
    return closed


def check_agreed_amounts(service, owed, destinations):
    """The workbook and the Calls page have the agreed amount, and the destinations of the PDF."""
    sheets, closed = read_sheets(service, DAY), read_closed(service, DAY)
    assert sheets["Amount to pay"][-1][7] == float(abs(owed))
    assert sheets["Balance"][-1][2:] == ["owed to you", float(owed), "", "", "statement agreed by both carriers"]
    assert {(row[1], row[2]): Decimal(str(row[7])) for row in sheets["Statement"]} == destinations
    assert [Decimal(each["owed_to_us"]) for each in closed["balances"]] == [owed]
    assert {(row["direction"], row["destination"]): Decimal(row["amount"]) for row in closed["lines"]} == destinations


def deliver(services, calls, sender, start_s):
    for service in services:
        cdrs = []
        for serial, (prefix, seconds) in enumerate(calls):
            call = Call(f"call-{start_s}-{serial}", sender, start_s + 400 * serial, seconds, f"{prefix}{serial:05}")
            cdrs.append(service.cdr(call, ADDRESS) | media(kit.Call(serial, 0, seconds, "")))
        service.send(cdrs)
    time.sleep(20)


def without_longest_call(*arguments):
    """Stand for a copy of the calls that does not explain the whole statement."""
    return (sorted(batch, key=lambda row: row[0].seconds)[:-1] for batch in iter_counted_calls(*arguments))


def check_unexplained_row(text, traffic, next_calls):
    """The longest call is not listed, and its amount has a row of its own."""
    missing = max(next_calls, key=lambda call: call[1])
    rows = re.findall(r"^(.*) (\d+\.\d\d)$", text.partition("Calls charged by Alpha SA")[2], re.MULTILINE)
    *amounts, total = (Decimal(amount) for _, amount in rows)
    assert sum(amounts) == total == traffic.total(next_calls * 2)
    assert rows[-2][0].startswith(f"{NOT_ITEMISED} 1 ")
    assert abs(amounts[-1] - traffic.total([missing] * 2)) <= CENT


def check_without_particulars(alpha, number, owed):
    """Earlier releases stored nothing with a signature."""
    for path in alpha.carrier.chain(alpha.chain).settlement.glob("particulars-*"):
        path.unlink()
    earlier = text_of(read_pdf(alpha, DAY))
    assert {f"Interconnect statement {number}", f"Total {owed}", f"{DAY} Balance {owed}"} <= set(earlier.splitlines())
    assert "Calls charged by" not in earlier
    sheets = read_sheets(alpha, DAY)
    assert sheets["Balance"][-1][3] == float(owed)
    assert {row[-1] for row in sheets["Statement"]} == {"current records, which may differ from the signed statement"}


def check_first_pdfs(pdfs, traffic, sold, bought, number):
    """Check both carriers' PDFs, and return the amounts that each has charged by destination."""
    owed = traffic.total(sold) - traffic.total(bought)
    for text in map(text_of, pdfs):
        head, by_alpha, by_beta = re.split("Calls charged by (?:Alpha SA|Beta Ltd)\n", text)
        amounts = traffic.check(by_alpha, sold), traffic.check(by_beta, bought)
        assert f"Approved the statement: Beta Ltd pays Alpha SA {owed} EUR" in head
        assert {f"Interconnect statement {number}", "IBAN FR11 Old Street", f"Total {owed}"} <= set(head.splitlines())
        assert f"Payment is due by {DAY + timedelta(30)}, with the reference {number}" in head
        assert re.search(r"over 51 calls, with 6 rated poor.* g CO2e for 51 calls", head, re.DOTALL)
        assert NOT_ITEMISED not in text
    assert f"{DAY} Balance {owed}" in text_of(pdfs[0])
    assert f"{DAY} Balance {-owed}" in text_of(pdfs[1])
    return amounts


@pytest.mark.usefixtures("virtual_machine")
def test_the_pdf_of_a_private_chain_is_complete_and_does_not_change(tmp_path):
    traffic = Traffic(3, 60)
    sold, bought, late, next_calls = traffic.calls[:40], traffic.calls[40:50], traffic.calls[50:55], traffic.calls[55:]
    with TwoServices(tmp_path, None) as two:
        alpha, beta = two.both
        for service in two.both:
            service.set_trunks([{"field": "address", "value": ADDRESS}])
            service.request("POST", "/v1/energy/country", {"country": "DE"})
            service.request("PUT", "/v1/contacts/alpha", {"postal_address": "Alpha SA\nIBAN FR11"})
            service.request("PUT", "/v1/contacts/beta", {"postal_address": "Beta Ltd\nOld Street"})
        two.agree(traffic.deck(), first_day=str(DAY), cycle="day")
        deliver(two.both, sold, "beta", MIDNIGHT_S + 60)
        deliver(two.both, bought, "alpha", MIDNIGHT_S + 40_000)
        # The carrier that charges has a second more, which is within the tolerance, and counts on both PDFs.
        (prefix, seconds), start_s = sold[0], MIDNIGHT_S + 60_000
        deliver([alpha], [(prefix, seconds + 1)], "beta", start_s)
        deliver([beta], [(prefix, seconds)], "beta", start_s)
        sold.append((prefix, seconds + 1))
        owed = traffic.total(sold) - traffic.total(bought)
        assert until(lambda: two.settle(beta, DAY)) == -100 * owed

        pdfs = [read_pdf(service, DAY) for service in two.both]
        number = f"{DAY:%Y%m%d}-{alpha.review(DAY)['digest'][:8]}"
        amounts = check_first_pdfs(pdfs, traffic, sold, bought, number)

        payment = {"partner": "beta", "period": str(DAY), "date": str(DAY), "reference": "Bank 1", "amount": "1"}
        until(lambda: alpha.request("POST", "/v1/payments", payment))
        fee = {"kind": "fee", "partner": "beta", "amount": "150", "reference": "Rental", "creditor": "us"}
        alpha.request("POST", "/v1/books/entries", fee | {"period": str(NEXT_DAY), "date": str(NEXT_DAY)})
        for service in two.both:
            service.request("PUT", "/v1/contacts/beta", {"postal_address": "Beta Ltd\nNew Street"})
        deliver(two.both, late, "beta", MIDNIGHT_S + 70_000)
        tasks = until(
            lambda: [task for task in alpha.request("GET", "/v1/money")["tasks"] if task["kind"] == "prepare"]
        )
        assert [task["total"]["direction"] for task in tasks] == ["receivable"]
        deliver(two.both, next_calls, "beta", MIDNIGHT_S + 90_000)
        two.agree(traffic.deck(factor=2), first_day=str(DAY), cycle="day")
        time.sleep(20)
        later_draft = text_of(read_pdf(alpha, third_day := NEXT_DAY + timedelta(1), "?in_order=true"))
        with patch.object(closed_charges, "iter_counted_calls", without_longest_call):
            second = Decimal(-until(lambda: two.settle(alpha, NEXT_DAY))) / 100
        assert [read_pdf(service, DAY) for service in two.both] == pdfs
        for service, sign, ways in ((alpha, 1, ("incoming", "outgoing")), (beta, -1, ("outgoing", "incoming"))):
            rows = {
                (way, name): amount for way, part in zip(ways, amounts, strict=True) for name, amount in part.items()
            }
            check_agreed_amounts(service, sign * owed, rows)
        adjustments = read_closed(alpha, DAY)["adjustments"]
        assert {each["billed_in"] for each in adjustments} == {str(NEXT_DAY)}
        assert sum(Decimal(each["owed_to_us"]) for each in adjustments) == second - traffic.total(next_calls * 2)

        doubled = 2 * (traffic.total(sold + late + next_calls) - traffic.total(bought))
        assert abs(owed + second - doubled) <= 4 * CENT
        text = text_of(read_pdf(alpha, NEXT_DAY))
        check_unexplained_row(text, traffic, next_calls)
        assert {
            "IBAN FR11 New Street",
            f"Total {second:.2f}",
            f"{NEXT_DAY} Balance brought forward {owed}",
            f"{DAY} Not on the previous statement: Payment received: Bank 1 -1.00",
            f"{NEXT_DAY} Fee to beta: Rental 150.00",
            f"{NEXT_DAY} Balance {owed + second - 1 + 150:.2f}",
        } <= set(text.splitlines())

        assert f"{third_day} Balance brought forward {owed + second - 1 + 150:.2f}" in later_draft

        check_without_particulars(alpha, number, owed)
