from tests.passphrase_kit import phrases  # noqa: F401
