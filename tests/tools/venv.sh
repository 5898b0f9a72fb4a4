#!/bin/sh
# Makes sure that $VENV is a working virtual environment on Python $PYTHON_VERSION.
#
# The Makefile runs this before each command. $PYTHON is the user's choice and $UV the path of uv;
# both may be empty. make installs the packages again if pyvenv.cfg is newer afterwards.

HOW_TO_GET="install Python ${PYTHON_VERSION:?} or uv, or name the Python with PYTHON=/path/to/python"

fail() {
    echo "$1" >&2
    exit 1
}

# Our dependencies have no wheels for PyPy or for free-threaded builds.
is_right() {
    "$1" -c "import sys; sys.exit(not (sys.implementation.name == 'cpython' and 't' not in sys.abiflags
        and '%d.%d' % sys.version_info[:2] == '$PYTHON_VERSION'))" 2>/dev/null </dev/null
}
# Debian has ensurepip in a package of its own.
can_install() { [ -n "$UV" ] || "$1" -c 'import ensurepip' 2>/dev/null </dev/null; }
# Prints the interpreter behind a name, a shim of pyenv or a virtual environment.
real_path() { "$1" -c 'import os, sys; print(os.path.realpath(sys._base_executable))'; }

from_path() {
    for name in "python$PYTHON_VERSION" python3; do
        is_right "$name" && can_install "$name" && real_path "$name" && return
    done
    return 1
}

# uv also finds the Pythons that it has installed earlier. Without uv, any Python's pip fetches it.
from_uv() {
    uv=${UV:-build/uv/bin/uv}
    command -v "$uv" >/dev/null || python3 -m pip install --quiet --upgrade --target build/uv uv ||
        { python3 -m venv --clear build/uv && build/uv/bin/pip install --quiet uv; } >&2 || return
    "$uv" python find --system "$PYTHON_VERSION" && return
    "$uv" python install --no-bin "$PYTHON_VERSION" >&2 && "$uv" python find --system "$PYTHON_VERSION"
} 2>/dev/null </dev/null

is_suitable() {
    is_right "$own" && { [ -z "$PYTHON" ] || [ "$(real_path "$own")" = "$(real_path "$PYTHON")" ]; }
}

# An environment holds absolute paths, so it breaks when the clone is moved or copied.
is_in_place() (
    [ -f "$VENV/bin/activate" ] && . "$VENV/bin/activate" && [ "$VIRTUAL_ENV/bin" -ef "$VENV/bin" ]
)

# uv makes environments without pip, and an upgrade of the system's Python hides all packages.
ensure_installer() {
    [ -n "$UV" ] || "$own" -c 'import pip' 2>/dev/null || "$own" -m ensurepip >/dev/null 2>&1
}

# make lists the packages in this file after each installation. `uv sync` may remove or replace some.
has_its_packages() {
    [ -f "$VENV/.packages" ] || return 0
    while read -r package; do
        [ -d "$VENV/lib/python$PYTHON_VERSION/site-packages/$package" ] || return 1
    done <"$VENV/.packages"
}

create() {
    if [ -n "$PYTHON" ]; then
        chosen=$(real_path "$PYTHON")
    else
        chosen=$(from_path || from_uv) && is_right "$chosen" ||
            fail "Found no Python $PYTHON_VERSION, and could not download it: $HOW_TO_GET"
    fi
    can_install "$chosen" ||
        fail "$chosen has no ensurepip: install uv, or run \`sudo apt install ${chosen##*/}-venv\`"
    if [ -f "$VENV/pyvenv.cfg" ]; then
        # An exported VENV may name the environment of another project.
        [ "$VENV" = .venv ] || [ -f "$VENV/.run" ] ||
            fail "VENV=$VENV has another Python or no longer works: remove it, or use VENV=.venv"
        echo "Replacing $VENV, which has another Python or no longer works."
        set -- --clear
    fi
    echo "Creating $VENV with $("$chosen" --version) ($chosen)."
    "$chosen" -m venv "$@" ${UV:+--without-pip} "$VENV"
}

own=${VENV:?}/bin/python
[ -z "$PYTHON" ] || is_right "$PYTHON" ||
    fail "PYTHON=$PYTHON is not a standard build of Python $PYTHON_VERSION: $HOW_TO_GET"

if [ -f "$VENV/pyvenv.cfg" ] && is_suitable && is_in_place && ensure_installer; then
    has_its_packages || touch "$VENV/pyvenv.cfg"
else
    create
fi
