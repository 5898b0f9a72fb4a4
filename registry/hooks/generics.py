"""The type variables for the settings of a plugin, a check or a watch handler.

Type checkers see a default for each variable, and `TypeForm`, which is like `type` but also accepts
`int | str` and `Annotated`. Python 3.11 has neither at run time.
"""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from typing_extensions import TypeForm, TypeVar

    SettingsT = TypeVar("SettingsT", default=Any)
    SettingsT_co = TypeVar("SettingsT_co", covariant=True, default=Any)
else:
    from typing import TypeVar

    SettingsT = TypeVar("SettingsT")
    SettingsT_co = TypeVar("SettingsT_co", covariant=True)
    TypeForm = type

__all__ = ["SettingsT", "SettingsT_co", "TypeForm"]
