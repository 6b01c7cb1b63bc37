"""Of a table and its copy, the one with more changes replaces the other."""

import shutil
from contextlib import closing, contextmanager

from ledgerd.carrier.mediation.duplicates.delivered_calls import DeliveredCalls, WithdrawnSide
from ledgerd.carrier.mediation.router.recovery.table_copies import TableCopies
from ledgerd.records.vault.vault import Vault

BETA, GAMMA = WithdrawnSide(1, 60, "beta"), WithdrawnSide(1, 60, "gamma")


@contextmanager
def opened(folder):
    with closing(Vault(folder / "vault", bytes(32))) as vault:
        delivered = DeliveredCalls(vault)
        copies = TableCopies(vault, folder / "copies")
        yield delivered
        copies.save()


def test_an_older_vault_gets_later_rows_and_loses_deleted_ones(tmp_path):
    with opened(tmp_path) as delivered:
        delivered.withdraw([BETA])
    shutil.copytree(tmp_path / "vault", tmp_path / "older")
    with opened(tmp_path) as delivered:
        delivered.restore([BETA])
        delivered.withdraw([GAMMA])
    shutil.rmtree(tmp_path / "vault")
    (tmp_path / "older").rename(tmp_path / "vault")
    with opened(tmp_path) as delivered:
        assert delivered.withdrawn_from(1, 60) == {"gamma"}


def test_an_older_or_damaged_copy_is_written_again(tmp_path):
    copy = tmp_path / "copies" / "withdrawn_side"
    with opened(tmp_path) as delivered:
        delivered.withdraw([BETA])
    older = copy.read_bytes()
    with opened(tmp_path) as delivered:
        delivered.withdraw([GAMMA])
    for contents in (older, older[:-1]):
        copy.write_bytes(contents)
        for _ in ("the vault repairs the copy", "the copy repairs the vault"):
            with opened(tmp_path) as delivered:
                assert delivered.withdrawn_from(1, 60) == {"beta", "gamma"}
            shutil.rmtree(tmp_path / "vault")
        with opened(tmp_path):
            pass
