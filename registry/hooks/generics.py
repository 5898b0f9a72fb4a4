"""`TypeForm`, which is like `type` but also accepts `int | str` and `Annotated` (PEP 747).

Only type checkers see it, since `typing` has it from Python 3.15 on.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from typing_extensions import TypeForm
else:
    TypeForm = type

__all__ = ["TypeForm"]
