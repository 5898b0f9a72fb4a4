#!/bin/bash
# Debian hosts with real systemd, journald, sshd and sudo, and without Python. `lab.py` calls this.
#
#   lab.sh possible               fails, with the reason, if this machine cannot run such hosts
#   lab.sh up NAME...             makes and boots hosts: 10.0.0.1, 10.0.0.2 and so on
#   lab.sh run NAME COMMAND...    runs a command as root on a host
#   lab.sh desk COMMAND...        runs a command on the operator's machine, 10.0.0.254, which has this
#                                 machine's files. ssh reaches root@NAME, and ops@NAME, who has sudo
#   lab.sh reboot NAME            returns when the host has booted again
#   lab.sh down                   ends all processes, and deletes the hosts' disks
#
# CACHE is a directory for the base system and the packages. It must not be on an overlay.
# LAB names one set of hosts. PACKAGES are Debian packages for the hosts that `up` makes.
#
# A host is a set of namespaces with an overlay as its disk. It has no way out of the lab's network.
# It shares this machine's kernel and clock, and guards the machine only against accidents.
set -u
export CACHE STATE=$CACHE/lab-$LAB
ID=hosts-$(cksum <<<"$STATE" | cut -d' ' -f1)
CGROUP=$(cat "$STATE/cgroup" 2>/dev/null)
# No process of a host may set the clock, or reach modules, devices, the kernel's log or its audit.
export DROP=--bounding-set=-sys_time,-wake_alarm,-sys_module,-sys_rawio,-mknod,-syslog,-audit_control,-audit_read,-mac_admin,-sys_tty_config
CLEAN=(env -i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LANG=C.UTF-8)

die() { echo "$*" >&2 && exit 1; }

# await SECONDS COMMAND...
await() {
    local end=$((SECONDS + $1))
    until "${@:2}"; do
        [ $SECONDS -lt $end ] || return 1
        sleep 0.2
    done
}

# Prints the pid of a host's systemd, or of the process that holds the desk's network.
pid_of() {
    local pid
    pid=$(cat "$STATE/$1.pid" 2>/dev/null) && grep -qs "/$ID/" "/proc/$pid/cgroup" && echo "$pid"
}

# Every process of the lab is in its cgroup, so that `down` finds it.
join_cgroup() {
    mkdir -p "$CGROUP/$1" && echo $BASHPID >"$CGROUP/$1/cgroup.procs" || die "cannot join $CGROUP"
}

### These run in namespaces of their own.

# Gives a root directory a /dev without this machine's devices, and read-only kernel settings.
mount_system() {
    local each
    mount -t proc proc "$1/proc"
    mount -t sysfs -o ro sysfs "$1/sys"
    for each in dev run; do mount -t tmpfs -o mode=755 tmpfs "$1/$each"; done
    for each in sys sysrq-trigger irq bus fs; do
        [ ! -e "$1/proc/$each" ] || mount -o bind,ro "$1/proc/$each" "$1/proc/$each"
    done
    cp -a /dev/{null,zero,full,random,urandom,tty} "$1/dev/"
    mkdir "$1"/dev/{pts,shm}
    ln -s pts/ptmx "$1/dev/ptmx"
    ln -s /proc/self/fd "$1/dev/fd"
    mount -t devpts -o newinstance,ptmxmode=666,mode=620,gid=5 devpts "$1/dev/pts"
}

# Installs DIRECTORY/debs on top of the base, into DIRECTORY/files. It starts no service.
install_debs() {
    cd "$1"
    mkdir files work root
    mount -t overlay overlay -o "lowerdir=$CACHE/base,upperdir=files,workdir=work" root
    mount_system root
    cp -r debs root/run/
    printf '#!/bin/sh\nexit 101\n' >root/usr/sbin/policy-rc.d
    chmod +x root/usr/sbin/policy-rc.d
    setpriv "$DROP" env -u TMPDIR LC_ALL=C DEBIAN_FRONTEND=noninteractive \
        chroot root sh -c 'apt-get install -y $(find /run/debs -name "*.deb")'
    rm root/usr/sbin/policy-rc.d
}

# boot NAME PID_OF_DESK becomes process 1 of a host.
boot() {
    local number pid desk=/proc/$2/ns/net
    read -r pid _ </proc/self/stat
    cd "$STATE/host-$1"
    number=$(<number)
    hostname "$1"
    nsenter --net="$desk" ip link del dev "to-$1" 2>/dev/null || true
    ip link add eth0 address "$(printf 02:00:00:00:00:%02x "$number")" \
        type veth peer name "to-$1" netns "$desk"
    nsenter --net="$desk" ip link set dev "to-$1" master br0 up
    ip link set lo up
    ip addr add "10.0.0.$number/24" dev eth0
    ip link set eth0 up
    ip route add default via 10.0.0.254

    mount -t overlay overlay -o "lowerdir=$(<lower),upperdir=disk,workdir=work" root
    mount_system root
    mount -t cgroup2 cgroup2 root/sys/fs/cgroup
    cp "$STATE/hosts" root/etc/hosts
    # The agent tells a reboot by this id. Its unit gets a fresh /proc, which would show this machine's.
    local id=/proc/sys/kernel/random/boot_id drop_ins=root/run/systemd/system/registry.service.d
    cat /proc/sys/kernel/random/uuid >root/dev/.boot_id
    mount -o bind,ro root/dev/.boot_id "root$id"
    mkdir -p $drop_ins
    printf '[Service]\nBindReadOnlyPaths=/dev/.boot_id:%s\n' $id >$drop_ins/boot-id.conf

    exec 3>"$STATE/host-$1.pid"
    cd root
    pivot_root . mnt
    hash -r
    cd /
    umount -l /mnt
    mount --make-rshared /
    echo "$pid" >&3
    exec setpriv "$DROP" env -i container=other /lib/systemd/systemd 3>&-
}

# The status 129 means that the host has asked for a reboot.
power_on() {
    while unshare -mnpuiCf --kill-child bash -ec 'boot "$@"' - "$@"; [ $? = 129 ]; do :; done
}

### These are made once, and kept in the cache.

# Runs in the base. It masks the units that would change this machine, or that need its devices.
adjust_base() {
    local unit
    useradd -m -s /bin/bash -G adm ops
    echo no-progress-meter >/home/ops/.curlrc
    echo "ops ALL=(ALL:ALL) NOPASSWD: ALL" >/etc/sudoers.d/ops
    chmod 440 /etc/sudoers.d/ops
    rm -rf /etc/ssh/ssh_host_* /var/lib/dbus/machine-id /var/lib/apt/lists/* /var/cache/apt/archives/*.deb
    : >/etc/resolv.conf
    sed -i /pam_loginuid/d /etc/pam.d/*
    printf '%s\n' "HostKey /etc/ssh/ssh_host_ed25519_key" \
        "AuthorizedKeysFile .ssh/authorized_keys /etc/ssh/desk.pub" >/etc/ssh/sshd_config.d/lab.conf
    for unit in systemd-{udevd,udev-trigger,binfmt,sysctl,modules-load,timesyncd,pstore,random-seed}.service \
        {binfmt-support,modprobe@,console-getty,getty@,getty-static,e2scrub_reap}.service \
        proc-sys-fs-binfmt_misc.{auto,}mount {dev-hugepages,sys-fs-fuse-connections}.mount \
        sys-kernel-{config,debug,tracing}.mount {fstrim,e2scrub_all,apt-daily,apt-daily-upgrade}.timer; do
        ln -sf /dev/null "/etc/systemd/system/$unit"
    done
}

make_base() {
    local suite mirror base=$CACHE/base
    [ -e "$base.done" ] && return
    rm -rf --one-file-system "$base"
    apt-get update -qq
    suite=$(. /etc/os-release && echo "$VERSION_CODENAME")
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' "Codename: $suite" | head -1)
    [ -n "$mirror" ] || { echo "apt has no Debian mirror" && return 1; }
    unshare -mpuif --kill-child --mount-proc debootstrap --variant=minbase \
        --include=systemd,systemd-sysv,dbus,openssh-server,sudo,iproute2,procps,netbase,curl,ca-certificates \
        "$suite" "$base" "$mirror" &&
        "${CLEAN[@]}" chroot "$base" bash -ec "$(declare -f adjust_base); adjust_base" &&
        touch "$base.done"
}

# This machine's apt fetches what the base lacks of PACKAGES. The layer goes into DIRECTORY/files.
make_layer() {
    [ -e "$1/done" ] && return
    rm -rf --one-file-system "$1"
    mkdir -p "$1/debs/partial"
    apt-get update -qq
    apt-get install -y -d --no-install-recommends -o "Dir::State::status=$CACHE/base/var/lib/dpkg/status" \
        -o "Dir::Cache=$1" -o Dir::Cache::archives=debs $PACKAGES &&
        unshare -mnpuif --kill-child bash -ec "$(declare -f mount_system install_debs)"'; install_debs "$1"' - "$1" &&
        rm -r "$1/debs" && touch "$1/done"
}

### The parts of `up`.

make_cgroup() {
    [ -d "$CGROUP" ] && return
    CGROUP=$(findmnt -nft cgroup2 -o TARGET)$(sed -n 's|/$||; s/^0:://p' /proc/self/cgroup)/$ID
    echo "$CGROUP" >"$STATE/cgroup"
}

start_desk() {
    pid_of desk >/dev/null && return
    ssh-keygen -q -t ed25519 -N '' -C desk -f "$STATE/key"
    printf '127.0.0.1 localhost\n::1 localhost\n10.0.0.254 desk\n' >"$STATE/hosts"
    printf 'IdentityFile %s\nUserKnownHostsFile %s\n' "$STATE/key" "$STATE/known_hosts" >"$STATE/ssh_config"
    (
        join_cgroup desk
        cd /
        setsid -f unshare -n sh -ec 'ip link set lo up
            ip link add br0 address 02:00:00:00:00:fe type bridge
            ip addr add 10.0.0.254/24 dev br0
            ip link set br0 up
            echo $$ >"$STATE/desk.pid"
            exec sleep infinity' </dev/null >"$STATE/desk.log" 2>&1
    )
    await 30 pid_of desk >/dev/null || die "no network: $(cat "$STATE/desk.log")"
}

# make_disk NAME LAYERS
make_disk() {
    local number host=$STATE/host-$1 etc=$STATE/host-$1/disk/etc
    [ -d "$host" ] && return
    number=$(grep -c '^10\.' "$STATE/hosts")
    mkdir -p "$host"/{disk/etc/ssh,work,root}
    echo "$number" >"$host/number"
    echo "$2" >"$host/lower"
    echo "10.0.0.$number $1" >>"$STATE/hosts"
    echo "$1" >"$etc/hostname"
    tr -d - </proc/sys/kernel/random/uuid >"$etc/machine-id"
    cp "$STATE/key.pub" "$etc/ssh/desk.pub"
    ssh-keygen -q -t ed25519 -N '' -C "$1" -f "$etc/ssh/ssh_host_ed25519_key"
    echo "$1,10.0.0.$number $(cat "$etc"/ssh/ssh_host_*.pub)" >>"$STATE/known_hosts"
}

start_host() (
    join_cgroup "host-$1"
    cd /
    export -f mount_system boot power_on
    setsid -f flock -o -w 10 "$STATE/host-$1" bash -c 'power_on "$@"' - "$1" "$(pid_of desk)" \
        </dev/null >"$STATE/host-$1.log" 2>&1
)

# has_booted NAME [FORMER_PID]
has_booted() {
    [ "$(pid_of "host-$1")" != "${2:-}" ] &&
        [[ $(run "$1" systemctl is-system-running 2>&1 </dev/null) =~ ^(running|degraded)$ ]]
}

has_ended() {
    find "$CGROUP" -name cgroup.procs -exec cat {} + | grep -vx 0 | xargs -r kill -KILL
    find "$CGROUP" -depth -type d -exec rmdir {} +
    [ ! -d "$CGROUP" ]
}

### The commands.

possible() {
    [ -e /etc/debian_version ] || die "this is no Debian"
    findmnt -nft cgroup2 -O rw >/dev/null || die "no cgroup2 is mounted for writing"
    mkdir -p -m 700 "$CACHE"
    unshare -mnpuiCf sh -ec 'cd "$(mktemp -d -p "$CACHE")"; trap "rm -rf $PWD" EXIT
        mkdir lower upper work root
        mount -t overlay overlay -o lowerdir=lower,upperdir=upper,workdir=work root; umount root'
}

up() {
    local name host layer layers=$CACHE/base log=$STATE/packages.log
    umask 022
    mkdir -p -m 700 "$CACHE" "$STATE"
    {
        flock 9
        make_base >"$log" 2>&1 || die "no base system: $(tail -5 "$log")"
        if [ -n "${PACKAGES:-}" ]; then
            layer=$CACHE/packages-$(printf '%s\n' $PACKAGES | sort -u | cksum | cut -d' ' -f1)
            layers=$layer/files:$layers
            make_layer "$layer" >"$log" 2>&1 || die "no packages: $(tail -5 "$log")"
        fi
    } 9>"$CACHE/lock"
    make_cgroup
    start_desk
    for name; do make_disk "$name" "$layers"; done
    for host in "$STATE"/host-*/; do
        host=$(basename "$host")
        pid_of "$host" >/dev/null && run "${host#host-}" tee /etc/hosts <"$STATE/hosts" >/dev/null
    done
    for name; do pid_of "host-$name" >/dev/null || start_host "$name"; done
    for name; do
        await 180 has_booted "$name" || die "$name did not boot: $(tail -5 "$STATE/host-$name.log")"
    done
}

run() (
    pid=$(pid_of "host-$1") || die "the host $1 is not up"
    join_cgroup "host-$1"
    exec nsenter -t "$pid" -m -n -p -u -i -C setpriv "$DROP" "${CLEAN[@]}" TERM=dumb "${@:2}"
)

desk() (
    pid=$(pid_of desk) || die "no host is up"
    join_cgroup desk
    unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
    exec nsenter -t "$pid" -n unshare -m sh -ec 'mount --bind "$STATE/hosts" /etc/hosts
        mount --bind "$STATE/ssh_config" /etc/ssh/ssh_config
        exec "$@"' - "$@"
)

reboot() {
    local pid
    pid=$(pid_of "host-$1") || die "the host $1 is not up"
    kill -s RTMIN+5 "$pid"
    await 180 has_booted "$1" "$pid" || die "$1 did not come back"
}

down() {
    [ ! -d "$CGROUP" ] || await 60 has_ended 2>/dev/null || die "processes remain in $CGROUP"
    rm -rf --one-file-system "$STATE"
}

"$@"
