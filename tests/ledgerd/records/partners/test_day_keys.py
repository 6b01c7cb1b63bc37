from ledger.partner_references import ReferenceSecret
from ledgerd.records.partners.day_keys import key_of_day


def test_kept_keys_equal_those_derived_day_by_day():
    link, days = ReferenceSecret("beta", 1, 100, None, bytes(range(32))), [470, *range(99, 135)]
    assert [key_of_day(link, day) for day in days] == [link.key_of(day) for day in days]
