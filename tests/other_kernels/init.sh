#!/bin/sh
# The first process in a guest of tools/other_kernel.sh. If a command fails, the kernel panics, and QEMU ends.
set -eu
[ $$ = 1 ] || exit 1 # it would overwrite the users of a real machine, and switch it off

export PATH=/usr/sbin:/usr/bin:/sbin:/bin PYTHONPATH=/checkout LANG=C.UTF-8 NO_COLOR=1 COLUMNS=160
export CI=true # a test that lacks something fails, and is not skipped
export PYTEST_DISABLE_PLUGIN_AUTOLOAD=1

# The packages were only unpacked, so nothing has made these.
mkdir -p /proc /sys /dev /run /tmp /var/lib
ln -s /run /var/run
echo root:x:0:0::/:/bin/sh >/etc/passwd
echo root:x:0: >/etc/group
echo 127.0.0.1 localhost >/etc/hosts

mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
echo guest >/proc/sys/kernel/hostname
ip link set lo up
modprobe ip_vs
uname -srvm

cd /checkout
# The mark `kernel` is unknown here, because its plugin would boot another guest.
if python3 -m pytest -v --tb=short -W error -W ignore::pytest.PytestUnknownMarkWarning @arguments; then
    echo "all tests passed"
fi
stty -echo # waits until the console has sent all output
echo o >/proc/sysrq-trigger
sleep 60
