"""Limits the environment variables that a release may set, because variables can run code.

A release may set only names that the sidecar's flags list, or names with a prefix that the flags
allow, such as `DB_`. There is no pattern for all names. Even with an allowed prefix, the dangerous
names in `_RUNS_CODE` must be listed in full.
"""

import os
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from registry.api_objects.variables import OfferedVariables
from registry.cli.appconfig.source import Unusable

_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]*")
_NAMESPACE: Final = re.compile(r"[A-Za-z][A-Za-z0-9_]*_")

#: Variables that can make loaders, shells, interpreters or common tools run code.
_RUNS_CODE: Final = re.compile(
    r"(LD|DYLD|GLIBC|GCONV|MALLOC|BASH|PROMPT|NODE|NPM|YARN|BUN|DENO|JAVA|JDK|JRE|JVM|PYTHON|PIP|UV"
    r"|PERL5?|RUBY|GEM|BUNDLE|PHP|LUA|ERL|DOTNET|CORECLR|COMPLUS|GIT|SSH|SSL|OPENSSL|XDG"
    r"|REGISTRY|CONSUL)_.*"
    r"|.*_(OPTS|OPTIONS|ARGS|PRELOAD|CLASSPATH|CA_BUNDLE|HOSTINGSTARTUPASSEMBLIES)"
    r"|(HTTPS?|FTP|ALL|NO)_PROXY",
    re.IGNORECASE,
)
_CREDENTIAL: Final = re.compile(
    r"(REGISTRY|CONSUL)_.*(TOKEN|AUTH|KEY|CLIENT_CERT|SECRET|PASSWORD|ENCRYPT|LOCAL_CONFIG).*"
)

#: Linux's size limit for one environment variable.
_VARIABLE_BYTES_MAX: Final = 128 * 1024


def namespace(text: str) -> str:
    """Validate and return a prefix of variable names, such as `APP_`. Raises `ValueError`."""
    if not _NAMESPACE.fullmatch(text):
        raise ValueError("expected a word and an underscore, such as APP_")
    if _RUNS_CODE.fullmatch(text):
        raise ValueError(f"variables that start with {text} can run code; name each with -env")
    return text


def patterns(text: str) -> list[str]:
    """Split and validate the value of -env, such as `PORT,DB_*`. Raises `ValueError`."""
    for each in text.split(","):
        if each.endswith("_*"):
            namespace(each[:-1])
        elif not _NAME.fullmatch(each):
            raise ValueError("expected a name or a pattern such as DB_*; for all, use -env-prefix")
    return text.split(",")


def without_credentials(environment: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in environment.items() if not _CREDENTIAL.fullmatch(name)}


class Choice(NamedTuple):
    """What `VariableRules` has decided about the variables of one configuration."""

    variables: dict[str, str]
    #: By the offered name: the name that the variable would have had, and why it is not set.
    left_out: dict[str, tuple[str, str]]
    #: The names and patterns of -env that no value fills.
    unfilled: list[str]


def _is_like(name: str, pattern: str) -> bool:
    return name.startswith(pattern[:-1]) if pattern.endswith("*") else name == pattern


@dataclass(frozen=True)
class VariableRules:
    """Decides which variables a release may set, and under which names.

    A name that matches `allowed` is kept. All other names get the `prefix`, if there is one. An
    `inherited` variable is replaced only if `allowed` has its full name.
    """

    allowed: Sequence[str]
    prefix: str
    inherited: Mapping[str, str]
    #: Whether the program means to take only a few values, so that the others are not `left_out`.
    takes_few: bool = False

    def choose(self, offered: OfferedVariables, delivered: Collection[str]) -> Choice:
        """Sort the offered variables. Raises `Unusable` if one that is allowed cannot be set.

        `delivered` are the variables whose values reach the program through a whole file.
        """
        chosen: dict[str, str] = {}
        skipped: dict[str, tuple[str, str]] = {}
        used = set(delivered)
        for given, offer in offered.items():
            name = given if self._matches(given) else self.prefix + given
            if self.takes_few and not self._is_asked_for(name):
                continue
            if reason := self._name_error(name):
                skipped[given] = name, reason
            elif offer is None:
                raise Unusable(f"two values map to the variable {name[:100]}; rename one")
            elif isinstance(offer, str):
                chosen[name] = offer
            elif offer.error:
                raise Unusable(offer.error)
            elif offer.value is not None:
                chosen[name] = offer.value
                used.update(offer.uses)
        _validate_values(chosen)
        left_out = {given: each for given, each in skipped.items() if given not in used}
        names = [*offered, *(self.prefix + each for each in offered)]
        unfilled = [each for each in self.allowed if not any(_is_like(it, each) for it in names)]
        return Choice(chosen, left_out, unfilled)

    def _matches(self, name: str) -> bool:
        return any(_is_like(name, each) for each in self.allowed)

    def _is_asked_for(self, name: str) -> bool:
        return bool(self.prefix) or self._matches(name)

    def _name_error(self, name: str) -> str | None:
        if not self._is_asked_for(name):
            return "not allowed by -env or -env-prefix"
        if not _NAME.fullmatch(name):
            return "no valid name"
        if name in self.allowed:
            return None
        if name in self.inherited:
            return "set by the host, so -env needs the full name"
        if _RUNS_CODE.fullmatch(name):
            return "may run code, so -env needs the full name"
        return None


def _validate_values(variables: Mapping[str, str]) -> None:
    """Raise `Unusable` for variables with which the OS would refuse to start the program.

    This is checked early, so that the running program is not stopped in vain.
    """
    total_bytes = 0
    for name, value in variables.items():
        size_bytes = len(f"{name}={value}".encode())
        if "\0" in value or size_bytes >= _VARIABLE_BYTES_MAX:
            raise Unusable(f"the variable {name[:100]} has a zero byte or is too long; use a file")
        total_bytes += size_bytes + 9  # plus 1 for the NUL terminator and 8 for the pointer
    if total_bytes > os.sysconf("SC_ARG_MAX") // 2:
        raise Unusable("the variables are too large for an environment; use a file")
