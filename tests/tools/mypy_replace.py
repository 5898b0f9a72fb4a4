"""A plugin for mypy: it checks the fields and values that `msgspec.structs.replace` is given.

The function is declared with `**changes: Any`, so a renamed field would fail only at run time.
mypy treats a struct as a dataclass, so its check of `dataclasses.replace` fits.
"""

from collections.abc import Callable

from mypy.plugin import FunctionSigContext, Plugin
from mypy.plugins.dataclasses import replace_function_sig_callback
from mypy.types import FunctionLike


class ReplacePlugin(Plugin):
    def get_function_signature_hook(
        self, fullname: str
    ) -> Callable[[FunctionSigContext], FunctionLike] | None:
        return replace_function_sig_callback if fullname == "msgspec.structs.replace" else None


def plugin(version: str) -> type[Plugin]:
    return ReplacePlugin
