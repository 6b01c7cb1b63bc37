"""Reads the descriptions of classes and their fields from docstrings, for the OpenAPI document."""

import ast
import inspect
import re
import sys
from annotationlib import Format, get_annotations
from functools import cache
from itertools import pairwise


def describe_class(kind: type) -> str:
    """Return the first paragraph of a class's docstring."""
    return _to_markdown(inspect.cleandoc(kind.__doc__ or "").partition("\n\n")[0])


def describe_fields(kind: type) -> dict[str, str]:
    """Return the description of each field that has one: its own docstring, or its entry under ``Attributes:``."""
    descriptions: dict[str, str] = {}
    for base in reversed(kind.__mro__):
        if get_annotations(base, format=Format.STRING):
            attributes = inspect.cleandoc(base.__doc__ or "").partition("\nAttributes:\n")[2]
            for names, text in re.findall(r"^    (\w[\w, ]*): (.*(?:\n {8}.*)*)", attributes, re.MULTILINE):
                descriptions |= dict.fromkeys(names.split(", "), text[0].upper() + text[1:])
            descriptions |= _field_docstrings(base.__module__).get(base.__name__, {})
    return {name: _to_markdown(text) for name, text in descriptions.items()}


@cache
def _field_docstrings(module_name: str) -> dict[str, dict[str, str]]:
    """Return the docstrings of fields by class. Python discards them, so they are read from the source."""
    try:
        module = ast.parse(inspect.getsource(sys.modules[module_name]))
    except OSError, TypeError:
        return {}  # Installed without source: the document is still valid.
    return {
        node.name: {
            ast.unparse(field.target): following.value.value
            for field, following in pairwise(node.body)
            if isinstance(field, ast.AnnAssign)
            and isinstance(following, ast.Expr)
            and isinstance(following.value, ast.Constant)
            and isinstance(following.value.value, str)
        }
        for node in module.body
        if isinstance(node, ast.ClassDef)
    }


def _to_markdown(text: str) -> str:
    return re.sub(r"\bNone\b", "null", " ".join(text.split()).replace("``", "`"))
