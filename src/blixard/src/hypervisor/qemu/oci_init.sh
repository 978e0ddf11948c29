#!/bin/busybox sh
# The init of a VM with an OCI image. It mounts the root disk over the image's layers, and runs the
# entry point. The VM powers off if that succeeds, and resets if it fails.

own=/dev/.init
export PATH=$own/bin

fail() {
    echo "init: $*"
    sync
    reboot -f
}

# Prints the device of the disk with this serial number.
disk() {
    for block in /sys/block/vd*; do
        read -r serial <"$block/serial"
        [ "$serial" = "$1" ] && echo "/dev/${block##*/}" && return
    done
}

mount_root() {
    /bin/busybox mkdir -p /dev /proc /sys /etc /layers /disk /new
    /bin/busybox mount -t devtmpfs dev /dev
    /bin/busybox mount -t proc proc /proc
    /bin/busybox mkdir -p $own/bin
    /bin/busybox cp /bin/busybox /settings $own
    $own/busybox --install -s $own/bin
    sed "1s|/bin|$own|" /init >$own/init
    chmod +x $own/init
    mount -t sysfs sys /sys
    depmod
    modprobe -qa virtio_pci virtio_mmio virtio_blk virtio_net virtio_balloon evdev button \
        qemu_fw_cfg erofs overlay
    root=$(disk root)
    ln -s /proc/mounts /etc/mtab
    # Only a disk without a superblock is new. mke2fs writes the superblock last.
    head -c 2048 /dev/zero >/empty
    if head -c 2048 "$root" | cmp -s - /empty; then
        /sbin/mke2fs -qF -t ext4 -E nodiscard,assume_storage_prezeroed=1 "$root" ||
            fail "cannot format the root disk"
    fi
    mount -t ext4 "$root" /disk || fail "cannot mount the root disk"
    /sbin/resize2fs "$root" >/dev/null 2>&1 || echo "init: cannot grow the root disk"
    mount -t erofs -o ro "$(disk oci.layers)" /layers || fail "cannot mount the image"
    mkdir -p /disk/changes /disk/work
    mount -t overlay -o lowerdir=/layers,upperdir=/disk/changes,workdir=/disk/work root /new ||
        fail "cannot mount the root disk over the image"
    mkdir -p /new/dev /new/proc /new/sys /new/etc
    mount --move /sys /new/sys
    mount -t proc proc /new/proc
    mount --bind /dev /new/dev
    exec switch_root /new $own/init run
}

add_files() {
    mkdir -p /dev/pts /dev/shm
    mount -t devpts devpts /dev/pts
    mount -t tmpfs shm /dev/shm
    [ -e /tmp ] || mkdir -m 1777 /tmp
    ln -s /proc/self/fd /dev/fd
    ln -s fd/0 /dev/stdin
    ln -s fd/1 /dev/stdout
    ln -s fd/2 /dev/stderr
    chown "$uid" /dev/console
    secrets=/sys/firmware/qemu_fw_cfg/by_name/opt/io.systemd.credentials
    [ -d $secrets ] || return
    mkdir -p /run/secrets
    mount -t tmpfs -o "mode=500,uid=$uid" secrets /run/secrets || fail "cannot mount /run/secrets"
    for secret in "$secrets"/*; do
        cat "$secret/raw" >"/run/secrets/${secret##*/}"
    done
}

start_network() {
    echo "$name" >/proc/sys/kernel/hostname
    echo 0 >/proc/sys/net/ipv4/ip_unprivileged_port_start
    rm -f /etc/hostname /etc/hosts /etc/resolv.conf
    echo "$name" >/etc/hostname
    printf '127.0.0.1 localhost %s\n::1 localhost\n' "$name" >/etc/hosts
    ip link set lo up
    for card in /sys/class/net/eth*; do
        [ -e "$card" ] || continue
        ip link set "${card##*/}" up
        udhcpc -b -t 10 -T 1 -O mtu -i "${card##*/}" -s $own/init >/dev/null 2>&1
    done
}

# udhcpc passes the lease in variables. The DNS server of the last card counts: the private
# network's server also knows public names.
use_lease() {
    ip -4 address flush dev "$interface"
    ip address add "$ip/${mask:-24}" dev "$interface"
    [ -z "$mtu" ] || ip link set "$interface" mtu "$mtu"
    [ -z "$router" ] || ip route add default via "${router%% *}" dev "$interface"
    [ -z "$dns" ] || printf 'nameserver %s\n' $dns >/etc/resolv.conf
    [ -z "$domain" ] || echo "search $domain" >>/etc/resolv.conf
}

# Sets uid, gid and home from USER[:GROUP], where each is a name or a number.
find_user() {
    user=${user:-0}
    uid=${user%%:*} gid=0 home=/
    [ -f /etc/passwd ] && while IFS=: read -r login _ number group _ folder _; do
        case $uid in "$login" | "$number") uid=$number gid=$group home=$folder && break ;; esac
    done </etc/passwd
    case $user in *:*) gid=${user#*:} ;; esac
    [ -f /etc/group ] && while IFS=: read -r group _ number _; do
        [ "$gid" = "$group" ] && gid=$number
    done </etc/group
    case $uid$gid in *[!0-9]*) fail "the image has no user $user" ;; esac
}

# Passes the power button on to the entry point.
forward_stop() {
    for input in /sys/class/input/event*; do
        [ "$(cat "$input/device/name")" = "Power Button" ] || continue
        exec 3<"/dev/input/${input##*/}"
        (
            dd of=/dev/null bs=24 count=1 <&3 2>/dev/null || exit
            : >$own/stopping
            until [ -s $own/pid ]; do sleep 1; done
            kill -s "${signal#SIG}" "$(cat $own/pid)"
        ) &
        exec 3<&-
    done
}

exec_entry_point() {
    read -r pid _ </proc/self/stat
    echo "$pid" >$own/pid
    mkdir -p "$workdir" && cd "$workdir" || exit
    eval "set -- $arguments"
    # With a path, BusyBox does not run its own program of that name.
    program=$(PATH=$path $own/bin/which "$1") || { echo "init: $1 not found" && exit 127; }
    shift
    eval "set -- $variables $own/bin/nsenter -F -S $uid -G $gid -- \"\$program\" \"\$@\""
    exec env -i "PATH=$path" "HOME=$home" "HOSTNAME=$name" "$@"
}

run() {
    exec </dev/console >/dev/console 2>&1
    . $own/settings
    : "${path:=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin}"
    : "${signal:=TERM}" "${workdir:=/}"
    forward_stop
    find_user
    add_files
    start_network
    (exec_entry_point)
    status=$?
    kill -KILL -1
    [ $status = 0 ] || [ -e $own/stopping ] || fail "the entry point exited with status $status"
    sync
    poweroff -f
}

case $0:$1 in
/init:*) mount_root ;;
*:run) run ;;
*:bound) use_lease ;;
esac
