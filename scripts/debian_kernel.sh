#!/usr/bin/env bash
# Downloads Debian's cloud kernel and busybox, and builds a small Linux guest for a test:
#
#   scripts/debian_kernel.sh [DIR]
#
# Writes `vmlinuz` and `initrd` to DIR (default target/debian-kernel). The guest prints SMOKE-READY,
# and powers off when its power button is pressed. If it has a disk, it also fills that with zeros and
# prints SMOKE-WRITTEN with the result. With `serve=1` on its command line, it runs SSH and HTTP
# servers, echoes TCP port 7, and reports its memory on port 11. Installs nothing and needs no root.
# Without apt or network, it says so and succeeds.
set -euo pipefail
cd "$(dirname "$0")/.."
to=$(realpath -m "${1:-${CARGO_TARGET_DIR:-target}/debian-kernel}")
if [ "$to/initrd" -nt scripts/debian_kernel.sh ]; then
    exit 0
fi
rm -f "$to/initrd"
if ! command -v apt-get >/dev/null || ! command -v dpkg >/dev/null; then
    echo "debian_kernel: needs Debian's apt-get and dpkg: the test with a Linux guest will be skipped"
    exit 0
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
kernel=$(apt-cache depends linux-image-cloud-amd64 2>/dev/null | sed -n 's/.*Depends: \(linux-image-[0-9].*\)/\1/p' | head -n 1)
dropbear=(dropbear-bin libtomcrypt1 libtommath1)
options=(-qq -o Acquire::Retries=1 -o Acquire::http::Timeout=20)
if [ -z "$kernel" ] || ! apt-get "${options[@]}" download "$kernel" busybox-static "${dropbear[@]}" >/dev/null 2>&1; then
    echo "debian_kernel: ${kernel:-linux-image-cloud-amd64} cannot be downloaded (offline, or no package list?): the test with a Linux guest will be skipped"
    exit 0
fi
for package in ./*.deb; do
    dpkg -x "$package" root
done
busybox=$(find "$work/root" -path '*bin/busybox' -type f)
modules=$(echo root/lib/modules/*)

# Modules in loading order. The machine `microvm` needs virtio_mmio.
mkdir -p ramdisk/{bin,dev,proc,sys,modules}
order=(virtio_ring virtio virtio_mmio virtio_pci_{legacy,modern}_dev virtio_pci virtio_blk failover
    net_failover virtio_net virtio_balloon evdev button)
for module in "${order[@]}"; do
    find "$modules" -name "$module.ko*" -exec cp {} ramdisk/modules/ \;
done
cp "$busybox" ramdisk/bin/busybox
mkdir ramdisk/lib ramdisk/lib64
libraries=$work/root/usr/lib/x86_64-linux-gnu
cp root/usr/sbin/dropbear ramdisk/bin/
LD_LIBRARY_PATH=$libraries ldd ramdisk/bin/dropbear | awk '$2 == "=>" { print $3 }' | xargs cp -t ramdisk/lib
cp /lib64/ld-linux-x86-64.so.2 ramdisk/lib64/
LD_LIBRARY_PATH=$libraries root/usr/bin/dropbearkey -t ed25519 -f ramdisk/host_key >/dev/null 2>&1
cat >ramdisk/init <<INIT
#!/bin/busybox sh
/bin/busybox mount -t devtmpfs dev /dev
/bin/busybox mount -t proc proc /proc
/bin/busybox mount -t sysfs sys /sys
for module in ${order[*]}; do
    [ -e /modules/\$module.ko ] && /bin/busybox insmod /modules/\$module.ko
done
if [ -n "\$serve" ]; then
    /bin/busybox ifconfig eth0 10.0.2.15 netmask 255.255.255.0
    /bin/busybox httpd -h /
    /bin/busybox nc -ll -p 7 -e /bin/busybox cat &
    /bin/busybox nc -ll -p 11 -e /bin/busybox cat /proc/meminfo &
    /bin/dropbear -r /host_key
fi
# Opened before the guest reports that it is ready.
exec 3</dev/input/event0
echo "SMOKE-READY \$(/bin/busybox uname -r) \$(/bin/busybox cat /proc/sys/kernel/random/boot_id)"
# Begins after that report, because a full disk pauses the guest.
if [ -z "\$serve" ] && [ -b /dev/vda ]; then
    mib=\$((\$(/bin/busybox cat /sys/block/vda/size) / 2048))
    (/bin/busybox dd if=/dev/zero of=/dev/vda bs=1M count=\$mib conv=fsync; echo "SMOKE-WRITTEN \$?") &
fi
/bin/busybox dd of=/dev/null bs=24 count=1 <&3 2>/dev/null
echo SMOKE-POWERBUTTON
/bin/busybox poweroff -f
INIT
chmod +x ramdisk/init
(cd ramdisk && find . | "$busybox" cpio -o -H newc 2>/dev/null | gzip -1) >initrd
mkdir -p "$to"
cp root/boot/vmlinuz-* "$to/vmlinuz"
# Written last, because its existence means that everything is complete.
mv initrd "$to/initrd"
echo "debian_kernel: $kernel and busybox are in $to"
