"""Books that release 1.9 stored export the same journal, and that release refuses them once they are upgraded."""

import subprocess
from datetime import date
from decimal import Decimal

import pytest
from harness.earlier_releases import python_of

from ledgerd.carrier.billing.books.double_entry import list_postings, render_hledger
from ledgerd.carrier.installation.directory import Carrier, CarrierSettings
from ledgerd.carrier.upgrades.steps import convert_directory
from tests.integration.carrier.upgrades.from_1_9.test_reread_exports import release  # noqa: F401 - a fixture
from tests.ledgerd.carrier.billing.books.test_invoice_offsets import SupplierBooks

STORE = """
import datetime, pathlib, sys
sys.path[:0] = [".", "scripts"]
from ledgerd.carrier.billing.books.double_entry import list_postings, render_hledger
from ledgerd.carrier.installation.directory_format import FORMAT_VERSION, write_format
from tests.ledgerd.carrier.billing.books.test_invoice_offsets import SupplierBooks

books = SupplierBooks(home := pathlib.Path(sys.argv[1]))
books.set_term("beta", 14)
books.close_month("2027-01", 1000)
books.add("invoice", "1040", "2027-01", reference="G-1")
books.close_month("2027-02", 500, [("2027-01", 30)])
books.owed()
write_format(home, FORMAT_VERSION)
sys.stdout.buffer.write(render_hledger(list_postings(books.read(), datetime.date.min, datetime.date.max)))
"""
OPEN = """
import pathlib, sys
from ledgerd.carrier.installation.directory_format import read_format
read_format(pathlib.Path(sys.argv[1]))
"""


@pytest.mark.timeout(600)
def test_only_later_statements_use_the_account_of_accruals(release, tmp_path):  # noqa: F811
    def run_in_release(program):
        command = [python_of(release), "-c", program, tmp_path]
        return subprocess.run(command, cwd=release, capture_output=True, check=False, timeout=120)

    stored = run_in_release(STORE)
    assert b"-accrual)" in stored.stdout, stored.stderr
    convert_directory(Carrier(tmp_path, CarrierSettings(name="alpha")))
    assert b"a later release has converted this directory" in run_in_release(OPEN).stderr

    books = SupplierBooks(tmp_path)
    # The service offers the books all closed periods again at each start.
    books.close_month("2027-02", 500, [("2027-01", 30)])
    earlier = list_postings(books.read(), date.min, date.max)
    assert render_hledger(earlier) == stored.stdout

    books.close_month("2027-03", 200, [("2027-01", 25)])
    assert books.owed() == 1755
    postings = list_postings(books.read(), date.min, date.max)
    assert set(earlier) <= set(postings)
    accrued = [(each.date.month, each.debit - each.credit) for each in postings if "accrued" in each.account]
    assert sorted(accrued) == [(1, Decimal(-25)), (1, Decimal(10)), (3, Decimal(-10)), (3, Decimal(25))]
