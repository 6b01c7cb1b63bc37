"""The notices with a member's pair key and periods."""

import pytest

from ledger.crypto import PrivateKey
from ledgerd.pairs.notices import SLOTS, Slot, make_notices, read_notice, read_periods
from ledgerd.records.vault.pair_settings import Period
from p2p.limits import NOTICE_BYTES_MAX

PUBLIC_KEY = PrivateKey.from_seed(b"pair").public_key


def slot(number):
    return Slot(bytes([number]) * 32, [Period(1_000 * each, 1_000 * each + 1) for each in range(1, number + 2)])


@pytest.mark.parametrize("count", [1, SLOTS, SLOTS + 1])
def test_each_partner_reads_only_its_own_latest_periods(count):
    slots = list(map(slot, range(count)))
    notices = list(map(read_notice, make_notices(PUBLIC_KEY, slots)))
    for key, periods in slots:
        assert [period for notice in notices for period in read_periods(notice, key)] == periods[-3:]
    assert [read_periods(notice, b"x" * 32) for notice in notices] == [[]] * len(notices)


def test_size_of_a_notice_does_not_show_the_number_of_partners():
    sizes = {len(raw) for count in (1, 5, 30) for raw in make_notices(PUBLIC_KEY, list(map(slot, range(count))))}
    assert len(sizes) == 1
    assert sizes.pop() <= NOTICE_BYTES_MAX


@pytest.mark.parametrize(
    "raw", [b"", b"here", b"\xc1", make_notices(bytes(33), [])[0], make_notices(PUBLIC_KEY, [])[0][:-1]]
)
def test_other_notices_are_ignored(raw):
    assert read_notice(raw) is None
