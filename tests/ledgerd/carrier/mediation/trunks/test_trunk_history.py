"""A trunk that comes back stops closings, unless a command has brought it back."""

from ledgerd.backup.books_gap import read_books_gap
from ledgerd.carrier.installation.directory import Carrier, CarrierSettings
from ledgerd.carrier.mediation.trunks.trunks_file import check_for_older_trunks, write_trunks
from ledgerd.cdr.trunks.assigned import Trunk

TRUNK = [Trunk("address", "192.0.2.1")]


def test_only_an_older_copy_is_reported_even_if_it_was_edited(tmp_path):
    carrier = Carrier(tmp_path, CarrierSettings(name="alpha"))
    write_trunks(carrier, "beta", TRUNK)
    older = carrier.trunks.read_text()
    for former, new in (("beta", "gamma"), ("gamma", "beta"), ("beta", "gamma")):
        write_trunks(carrier, former, [])
        write_trunks(carrier, new, TRUNK)
    edit = '\n[partners.delta]\naddress = "192.0.2.9"\n'
    carrier.trunks.write_text(carrier.trunks.read_text() + edit)
    check_for_older_trunks(carrier)
    assert read_books_gap(tmp_path) is None

    carrier.trunks.write_text(older + edit)
    check_for_older_trunks(carrier)
    assert read_books_gap(tmp_path).is_of_trunks
    assert "192.0.2" not in (tmp_path / "trunks.history").read_text()
