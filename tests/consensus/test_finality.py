"""A certificate justifies its target, and makes its source final only if their heights are consecutive."""

from consensus.votes import BranchFinality, Link, makes_final
from tests.consensus.bench_kit import ZERO, point


def test_final_only_where_the_target_is_the_next_height() -> None:
    assert makes_final(Link(point(3), point(4)))
    assert not makes_final(Link(point(3), point(5)))


def test_certificates_advance_the_justified_and_final_checkpoints() -> None:
    begin = BranchFinality(ZERO, ZERO)
    skipped = begin.with_certificate_on(Link(ZERO, point(2)))
    assert skipped == BranchFinality(point(2), ZERO)
    assert skipped.with_certificate_on(Link(point(2), point(3))) == BranchFinality(point(3), point(2))


def test_a_link_that_skips_a_height_does_not_make_its_source_final() -> None:
    """A conflicting block at the skipped height may have been certified."""
    before = BranchFinality(point(3), point(2))
    assert before.with_certificate_on(Link(point(3), point(5))) == BranchFinality(point(5), point(2))
