from tests.passphrase_kit import phrases  # noqa: F401
from tests.token_kit import token  # noqa: F401
