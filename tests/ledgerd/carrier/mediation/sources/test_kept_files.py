"""The file of an import is unreadable without the vault, and a damaged one is refused."""

import pytest

from ledger.errors import StoreDamaged
from ledgerd.carrier.mediation.sources.kept_files import delete_kept_files, kept_directory, read_kept, write_kept
from tests.ledgerd.carrier.mediation.router.sources_kit import Carrier

pytestmark = pytest.mark.usefixtures("fixed_date")
PARTS = [b"+442079460001,60\n", b"+442079460002,90\n"]


async def test_a_kept_file_is_encrypted_and_checked(tmp_path):
    async with Carrier(tmp_path) as alpha:
        vault, path = alpha.router.vault, kept_directory(alpha.router.directory) / "import"
        write_kept(path, vault, PARTS)
        assert list(read_kept(path, vault)) == PARTS
        stored = path.read_bytes()
        assert b"4420794600" not in stored
        path.write_bytes(stored[:-1])
        with pytest.raises(StoreDamaged):
            list(read_kept(path, vault))
        delete_kept_files(alpha.router.directory)
        assert not path.exists()
