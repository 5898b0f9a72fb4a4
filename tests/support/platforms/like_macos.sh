#!/usr/bin/env bash
# Runs Python on Linux without what macOS is known to lack. Needs root, or user namespaces.
#
#     bash tests/support/platforms/like_macos.sh -m pytest tests/unit/programs
#
# It is an imitation: the kernel, the file system and programs such as sed stay those of Linux.
# All changes are in namespaces that end with the command.
set -euo pipefail
python=${PYTHON:-.venv/bin/python}

if [ "${1:-}" != --inside ]; then
    # As long as a Mac's $TMPDIR, which leaves little room for the path of a unix socket.
    scratch=$(mktemp -d /tmp/like-macos-with-a-long-temporary-folder-XXXXXXXXXXXXX)
    trap 'rm -rf --one-file-system "$scratch"' EXIT
    namespaces=(--mount --net)
    [ "$(id -u)" = 0 ] || namespaces+=(--map-root-user)
    unshare "${namespaces[@]}" bash "$0" --inside "$scratch" "$@"
    exit
fi
scratch=$2
shift 2

# append_to MODULE adds the standard input to the module's source.
append_to() {
    local source
    source=$("$python" -c "import $1; print($1.__file__)")
    cat "$source" - >"$scratch/$1.py"
    mount --bind "$scratch/$1.py" "$source"
    mount -t tmpfs none "$(dirname "$source")/__pycache__"
}

# Only 127.0.0.1 on loopback, and a private address like that of a home network.
ip link set lo up
ip route del local 127.0.0.0/8 dev lo table local
ip link add en0 up type veth peer name router
ip link set router up
ip address add 192.168.1.2/24 dev en0

# psutil and /dev/fd work on a Mac, so they get a hidden /proc. There is no /dev/full.
mkdir "$scratch"/{proc,dev,dev/pts,dev/shm,T}
mount --rbind /proc "$scratch/proc"
append_to psutil <<<"PROCFS_PATH = '$scratch/proc'"
for device in null zero random urandom tty; do
    touch "$scratch/dev/$device"
    mount --bind "/dev/$device" "$scratch/dev/$device"
done
mount -t devpts -o ptmxmode=666 none "$scratch/dev/pts"
ln -s pts/ptmx "$scratch/proc/self/fd" "$scratch/dev"
ln -s fd/0 "$scratch/dev/stdin"
ln -s fd/1 "$scratch/dev/stdout"
ln -s fd/2 "$scratch/dev/stderr"

# Python would derive this name from sys.platform, which changes below.
_PYTHON_SYSCONFIGDATA_NAME=$("$python" -c 'import sysconfig; print(sysconfig._get_sysconfigdata_name())')
export _PYTHON_SYSCONFIGDATA_NAME

# Each Python imports `encodings`, even with -I -S. Our code compares sys.platform with "linux",
# for example before it calls prctl. Libraries use `startswith`, and so keep working.
append_to encodings <<'END'
import posix

sys.platform = "linux-like-macos"
for name in "fdatasync memfd_create pidfd_open pipe2 posix_fadvise posix_fallocate sched_getaffinity".split():
    vars(posix).pop(name, None)
END

# Without /proc, the dynamic linker cannot find the folder of the program.
LD_ORIGIN_PATH=$(dirname "$(realpath "$python")")
export LD_ORIGIN_PATH TMPDIR=$scratch/T
mount --rbind "$scratch/dev" /dev
mount -t tmpfs -o ro none /proc
ulimit -Sn 256
exec "$python" "$@"
