"""The tree of exceptions."""

from registry import errors


def test_the_docstring_has_the_whole_tree():
    def tree(base, depth):
        for kind in vars(errors).values():
            if isinstance(kind, type) and kind.__bases__[0] is base:
                yield "  " * depth + kind.__name__
                yield from tree(kind, depth + 1)

    assert errors.__doc__.partition("statuses.\n\n")[2].splitlines() == list(tree(Exception, 2))
