"""Without a named directory, a backup has or names every directory that is in use on a machine."""

from itertools import combinations

import pytest

from ledger.errors import ConfigError
from ledgerd.backup import default_directories
from ledgerd.backup.default_directories import find_default_directories
from ledgerd.setup import carrier_location

SERVICE = "var/lib/ledgerd-serve"
USES = {
    "own carrier": "root/.ledgerd/carrier.toml",
    "service": f"{SERVICE}/carrier.toml",
    "standby": f"{SERVICE}/primary.json",
    "new node": "etc/ledgerd/node.pem",
    "node": "var/lib/ledgerd/FORMAT",
    "agent": "var/lib/ledger-agent/FORMAT",
}
MACHINES = [uses for count in (1, 2, 3) for uses in combinations(USES, count)]


@pytest.fixture
def machine(tmp_path, monkeypatch):
    """Return a function that gives a machine with the package its uses, and returns their directories."""
    for name in ("_PACKAGED_CONFIGURATIONS", "_PACKAGED_DATA"):
        moved = [tmp_path / path.relative_to("/") for path in getattr(default_directories, name)]
        monkeypatch.setattr(default_directories, name, moved)
    for module in (default_directories, carrier_location):
        monkeypatch.setattr(module, "PACKAGED_HOME", tmp_path / SERVICE)
    monkeypatch.setattr(carrier_location, "PACKAGED_NODE_DATA", tmp_path / "var/lib/ledgerd")
    monkeypatch.setenv("HOME", str(tmp_path / "root"))
    monkeypatch.delenv("LEDGERD_HOME")

    def use(*uses):
        files = [tmp_path / USES[name] for name in uses]
        for path in (tmp_path / "etc/ledgerd/node.toml", tmp_path / "var/lib/ledgerd/lost+found", *files):
            path.parent.mkdir(parents=True, exist_ok=True)
            path.touch()
        return [path.parent for path in files]

    return use


def test_every_directory_in_use_is_included_or_named(machine, tmp_path):
    for uses in MACHINES:
        in_use = machine(*uses)
        found = find_default_directories(None)
        assert set(in_use) <= {*found.included, *found.left_out}, uses
        assert not found.left_out or found.included == [tmp_path / "root/.ledgerd"], uses
        for name in uses:
            (tmp_path / USES[name]).unlink()


@pytest.mark.parametrize("use", ["service", "standby"])
def test_unused_directories_of_the_package_do_not_obstruct_a_restore(machine, use):
    service = machine(use)
    assert find_default_directories(None) == (service, ())


def test_a_named_directory_is_taken_alone_and_never_replaced(machine, tmp_path):
    own, *_ = machine("own carrier", "service", "node")
    assert find_default_directories(own) == ([own], [])
    with pytest.raises(ConfigError, match="no installation was found"):
        find_default_directories(tmp_path / "mistyped")


@pytest.mark.parametrize(
    ("uses", "home", "asks_node"),
    [
        (["service"], SERVICE, False),
        (["service", "node"], SERVICE, True),
        (["service", "own carrier"], "root/.ledgerd", False),
    ],
)
def test_other_commands_fall_back_only_if_they_would_find_nothing(machine, tmp_path, uses, home, asks_node):
    machine(*uses)
    assert (carrier_location.home_path(), carrier_location.yields_to_node()) == (tmp_path / home, asks_node)
    assert carrier_location.new_home_path() == tmp_path / "root/.ledgerd"
