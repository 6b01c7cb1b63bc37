"""Forms of code that the linter accepts, but that are hard to read. See CONTRIBUTING.md, "Style"."""

import ast
import re

import pytest

from tests.kits.project_files import PACKAGES, ROOT, named

POSITIONAL_ARGUMENTS_MAX = 6
TAKE_ANY_NUMBER = {"zip", "map", "choices", "_get", "_post", "_labelled", "self._log", "DISPUTE_STATE", "ENVELOPE"}
"""These accept no keywords for their values."""
SHIFTS = (ast.LShift, ast.RShift)


def is_packed_assignment(node):
    """Return whether ``node`` has the form ``a, b = x, y``, and no value needs the old content of an earlier target."""
    if not isinstance(node, ast.Assign):
        return False
    targets = node.targets[0]
    if not (isinstance(targets, ast.Tuple) and isinstance(node.value, ast.Tuple)):
        return False
    if any(isinstance(part, ast.Starred) for part in (*targets.elts, *node.value.elts)):
        return False
    for index, target in enumerate(targets.elts):
        # Two keys of one container may be equal.
        changed = ast.unparse(target.value if isinstance(target, ast.Subscript) else target)
        read_later = {ast.unparse(part) for value in node.value.elts[index + 1 :] for part in ast.walk(value)}
        if changed in read_later:
            return False
    return True


def is_long_positional_call(node):
    if not isinstance(node, ast.Call):
        return False
    count = sum(not isinstance(argument, ast.Starred) for argument in node.args)
    return count > POSITIONAL_ARGUMENTS_MAX and ast.unparse(node.func) not in TAKE_ANY_NUMBER


def is_shift_without_brackets(node):
    """Return whether a shift meets another operator, other than a power, without brackets between them."""
    if not isinstance(node, ast.BinOp):
        return False
    # The tree has no brackets, but an expression's extent includes those of its operands.
    is_left_bare = (node.left.lineno, node.left.col_offset) == (node.lineno, node.col_offset)
    is_right_bare = (node.right.end_lineno, node.right.end_col_offset) == (node.end_lineno, node.end_col_offset)
    bare = [operand for operand, is_bare in ((node.left, is_left_bare), (node.right, is_right_bare)) if is_bare]
    inner = [operand.op for operand in bare if isinstance(operand, ast.BinOp) and not isinstance(operand.op, ast.Pow)]
    return any(isinstance(node.op, SHIFTS) or isinstance(operator, SHIFTS) for operator in inner)


CHECKS = {
    ast.Assign: (is_packed_assignment, "write one assignment to a line"),
    ast.Call: (is_long_positional_call, "pass the arguments by keyword"),
    ast.BinOp: (is_shift_without_brackets, "add brackets"),
}


def find_faults(source):
    """Return the line of each fault, and its remedy."""
    faults = []
    for node in ast.walk(ast.parse(source)):
        if type(node) in CHECKS:
            is_fault, remedy = CHECKS[type(node)]
            if is_fault(node):
                faults.append((node.lineno, remedy))
    return faults


@pytest.mark.parametrize(
    ("source", "is_accepted"),
    [
        ("a, b = 1, 2", False),
        ("self.a, (b, c) = x, f(y)", False),
        ("old, self.items = self.items, []", False),
        ("a, b = b, a", True),
        ("items[i], freed = freed, items.get(j)", True),
        ("a, b = f()", True),
        ("a, *b = 1, 2, 3", True),
        ("Match(1, 2, 3, 4, 5, 6, 7)", False),
        ("Match(1, 2, 3, 4, 5, 6, g=7)", True),
        ("zip(a, b, c, d, e, f, g)", True),
        ("a >> b - c", False),
        ("a >> b & 1", False),
        ("(a + b) * c << d", False),
        ("(a >> (b - c)) & 1", True),
        ("a + b * c", True),
    ],
)
def test_checks_tell_samples_apart(source, is_accepted):
    assert (find_faults(source) == []) == is_accepted


def test_audits_erasures_and_copies_take_no_unreadable_path_for_a_missing_one():
    """``Path.exists`` and its relatives hide every OSError, so these use those of ``durable_files``."""
    modules = [path for name in ("audit", "upkeep") for path in (ROOT / "ledgerd/carrier" / name).rglob("*.py")]
    assert modules
    assert [named(path) for path in modules if re.search(r"\.(exists|is_dir|is_file)\(\)", path.read_text())] == []


def test_product_has_no_packed_assignment_long_positional_call_or_bare_shift():
    modules = [path for package in PACKAGES for path in (ROOT / package).rglob("*.py")]
    assert modules
    faults = [f"{named(path)}:{line}: {remedy}" for path in modules for line, remedy in find_faults(path.read_text())]
    assert faults == []
