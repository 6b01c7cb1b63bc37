"""Distributes tests among workers."""

from typing import TYPE_CHECKING

from xdist.scheduler import LoadGroupScheduling

from tests.plugins.tiers import PROCESS_TESTS

if TYPE_CHECKING:
    from xdist.workermanage import WorkerController

SHARE_NOTHING = "tests/simulation/"
"""Tests whose files take longest, and that prepare nothing for each other."""


class GroupsAndFiles(LoadGroupScheduling):
    """Gives a worker a whole ``xdist_group`` or a whole file: what the tests of a file share is made once.

    Tests of real nodes mostly wait. The last worker begins with the others, so that the processor is never idle.
    """

    def _split_scope(self, nodeid: str) -> str:
        """Return the name of what a test belongs to."""
        group: str = super()._split_scope(nodeid)
        return group if group != nodeid or nodeid.startswith(SHARE_NOTHING) else nodeid.partition("::")[0]

    def _assign_work_unit(self, node: WorkerController) -> None:
        """Assign the first group or file of the kind that this worker begins with, or else the first one."""
        computes = node is self.nodes[-1]
        found = (name for name in self.workqueue if _computes(name) == computes)
        self.workqueue.move_to_end(next(found, next(iter(self.workqueue))), last=False)
        super()._assign_work_unit(node)


def _computes(name: str) -> bool:
    """Tell whether a file has no tests of real nodes. Groups all have some."""
    return name.startswith("tests/") and not name.startswith(PROCESS_TESTS)
