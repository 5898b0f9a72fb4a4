#!/bin/sh
# Makes sure that $VENV is a working virtual environment on a suitable Python.
#
# The Makefile runs this before each command. $PYTHON is the user's choice and $UV the path of uv;
# both may be empty. make installs the packages again if pyvenv.cfg is newer afterwards.

HOW_TO_GET="install one with your package manager or \`uv python install 3.14\`, or name it with PYTHON=/path/to/python"

fail() {
    echo "$1" >&2
    exit 1
}

# satisfies PYTHON CONDITION. Our dependencies have no wheels for PyPy or for free-threaded builds.
satisfies() {
    "$1" -c "import sys; sys.exit(not (
        sys.implementation.name == 'cpython' and 't' not in sys.abiflags and $2))" 2>/dev/null </dev/null
}
runs_agent() { satisfies "$1" "(3, 11) <= sys.version_info"; }
has_rocksdb() { satisfies "$1" "(3, 11) <= sys.version_info < (3, 15)"; }
# Debian has ensurepip in a package of its own.
can_install() { [ -n "$UV" ] || "$1" -c 'import ensurepip' 2>/dev/null </dev/null; }
# Prints the interpreter behind a name, a shim of pyenv or a virtual environment.
real_path() { "$1" -c 'import os, sys; print(os.path.realpath(sys._base_executable))'; }

candidates() (
    IFS=:
    for name in python3 'python3.[1-9][0-9]' python; do
        for folder in $PATH; do printf '%s\n' "$folder"/$name; done
    done
    printf '%s\n' "${PYENV_ROOT:-$HOME/.pyenv}"/versions/*/bin/python3
    printf '%s\n' "${UV_PYTHON_INSTALL_DIR:-${XDG_DATA_HOME:-$HOME/.local/share}/uv/python}"/*/bin/python3
)

# first CHECK [CHECK] prints the first Python that passes the checks, and fails if there is none.
first() {
    while IFS= read -r candidate; do
        [ -x "$candidate" ] && "$1" "$candidate" && "${2:-true}" "$candidate" &&
            real_path "$candidate" && return
    done <<END
$(candidates)
END
    return 1
}

is_suitable() {
    if [ -n "$PYTHON" ]; then
        [ "$(real_path "$own" 2>/dev/null)" = "$(real_path "$PYTHON")" ]
    else
        has_rocksdb "$own" || { runs_agent "$own" && ! first has_rocksdb can_install >/dev/null; }
    fi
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
    site=$("$own" -c 'import sysconfig; print(sysconfig.get_path("purelib"))')
    while read -r package; do
        [ -d "$site/$package" ] || return 1
    done <"$VENV/.packages"
}

create() {
    if [ -n "$PYTHON" ]; then
        chosen=$(real_path "$PYTHON")
    else
        chosen=$(first has_rocksdb can_install || first runs_agent can_install || first runs_agent) ||
            fail "Found no Python 3.11 to 3.14: $HOW_TO_GET"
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
[ -z "$PYTHON" ] || runs_agent "$PYTHON" ||
    fail "PYTHON=$PYTHON is not a standard build of Python 3.11 or newer: $HOW_TO_GET"

if [ -f "$VENV/pyvenv.cfg" ] && is_suitable && is_in_place && ensure_installer; then
    has_its_packages || touch "$VENV/pyvenv.cfg"
else
    create
fi
