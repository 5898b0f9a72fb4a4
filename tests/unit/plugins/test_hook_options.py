"""Each option of `@hookimpl` works as in pluggy, or is refused when the plugin is loaded."""

from collections.abc import Callable, Iterator
from contextlib import closing
from types import SimpleNamespace
from typing import Any

import pytest

from registry.hooks import DefinitionSource, hookimpl
from registry.plugins import Plugins

HOOK = "registry_definition_sources"


def source(suffix: str, **options: Any) -> Callable[[], Iterator[DefinitionSource]]:
    @hookimpl(**options)
    def sources() -> Iterator[DefinitionSource]:
        yield DefinitionSource(suffix=suffix, load=lambda path, text: {})

    return sources


def load(**functions: object) -> tuple[list[str], list[str]]:
    """Load a plugin with these functions. Returns its suffixes and its errors."""
    with closing(Plugins()) as plugins:
        plugins.add("mine", SimpleNamespace(**functions))
        suffixes = [each.suffix for each in plugins.definition_sources()]
        return suffixes, plugins.report()[0]["Errors"]


@pytest.mark.parametrize(
    ("option", "reason"),
    [
        ("wrapper", "cannot see the results of other plugins"),
        ("hookwrapper", "cannot see the results of other plugins"),
        ("tryfirst", "plugins.order"),
        ("trylast", "plugins.order"),
    ],
)
@pytest.mark.parametrize("hook", [HOOK, "registry_start"])
def test_an_option_that_involves_other_plugins_is_refused(
    hook: str, option: str, reason: str
) -> None:
    plain = source(".a", specname=HOOK, **{option: False})
    assert load(plain=plain) == ([".a"], [])
    suffixes, (error,) = load(plain=plain, **{hook: source(".b", **{option: True})})
    assert suffixes == []
    assert error.startswith(f"load: {hook}: remove {option}=True")
    assert reason in error


def test_an_optional_hook_may_be_unknown() -> None:
    known = source(".a", specname=HOOK, optionalhook=True)
    assert load(known=known, registry_later=source(".b", optionalhook=True)) == ([".a"], [])
    _, (error,) = load(known=known, registry_later=source(".b"))
    assert "there is no hook of this name" in error


def test_the_lists_of_several_functions_are_joined() -> None:
    suffixes, errors = load(a=source(".a", specname=HOOK), b=source(".b", specname=HOOK))
    assert (sorted(suffixes), errors) == ([".a", ".b"], [])


def test_specname_overrides_the_name_of_another_hook() -> None:
    assert load(registry_calls=source(".a", specname=HOOK)) == ([".a"], [])


@pytest.mark.parametrize("hook", ["registry_settings", "registry_start", "registry_stop"])
def test_a_hook_without_a_list_takes_one_function(hook: str) -> None:
    _, (error,) = load(a=source(".a", specname=hook), b=source(".b", specname=hook))
    assert error.startswith(f"load: {hook}: has 2 functions")
