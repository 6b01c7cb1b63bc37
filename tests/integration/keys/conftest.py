from tests.kits.passphrase_kit import phrases  # noqa: F401
from tests.kits.token_kit import token  # noqa: F401
