"""Which keys may sign number certificates."""

from ledger.genesis import Role
from ledger.state_entries import KeyEntry, KeyStatus
from ledgerd.call_verification.service.certificate_keys import CertificateSigningKeys

OFFICE, CUSTOMER, OTHER = (bytes([number]) * 20 for number in (1, 2, 3))
KEYS = {
    key_id: KeyEntry(member_id, b"\2" + bytes(32), Role.SUBMIT, KeyStatus.ACTIVE)
    for key_id, member_id in ((OFFICE, "alfa"), (CUSTOMER, "alfa"), (OTHER, "bravo"))
}


def who_may(keys: CertificateSigningKeys) -> list[bytes]:
    return [key_id for key_id in (OFFICE, CUSTOMER, OTHER, bytes(20)) if keys.find(key_id) is not None]


def test_own_key_may_sign_certificates_only_if_listed() -> None:
    """Bravo is asked about its own."""
    keys = CertificateSigningKeys(lambda: "alfa", KEYS.get)
    assert who_may(keys) == [OTHER]
    keys.own = frozenset([OFFICE])
    assert who_may(keys) == [OFFICE, OTHER]
