"""Boot a VM with SELinux enforcing Debian's default policy.

Debian's policy and RHEL's both descend from the reference policy, but RHEL's own rules are not covered.
"""

from __future__ import annotations

from tests.vm.harness.bed import VmBed
from tests.vm.harness.image import debian_image
from tests.vm.harness.vm import Vm

#: The harness writes files without labels, so the first boot is permissive until this script has labeled them.
_ENFORCE = """\
restorecon -RF /etc/hosts /etc/hostname /etc/resolv.conf /etc/udev /etc/ssl/certs/ca-certificates.crt /var/lib/cloud
chcon -t bin_t /usr/bin/systemd-notify  # The policy confines this tool, which only the containerd stub uses.
setenforce 1 || exit
"""
_LABEL_IMAGE = """\
sed -i s/^SELINUX=.*/SELINUX=permissive/ /etc/selinux/config
setfiles -F -e /proc -e /dev -e /etc/hosts -e /etc/resolv.conf /etc/selinux/default/contexts/files/file_contexts /
"""


def create_selinux_vm(bed: VmBed, name: str, number: int) -> Vm:
    """Return a VM with SELinux that has not been booted yet."""
    image = debian_image(packages=("selinux-policy-default", "policycoreutils"), script=_LABEL_IMAGE)
    vm = bed.vm(name, number, image=image)
    vm.kernel_arguments = ("security=selinux",)
    return vm


def enforce_before(user_data: str) -> str:
    """Return a user data script that switches to enforcing before its first command."""
    first_line, rest = user_data.split("\n", 1)
    return f"{first_line}\n{_ENFORCE}{rest}"


def assert_enforcing(vm: Vm) -> None:
    """Check that SELinux is enforcing, and that systemd runs in its own domain, which requires a labeled image."""
    mode, context = vm.run("getenforce; cat /proc/1/attr/current").stdout.split()
    assert (mode, context.split(":")[2]) == ("Enforcing", "init_t")


def assert_bridge_module_is_loaded(vm: Vm) -> None:
    """Check that nodeup loaded br_netfilter, which the policy keeps systemd-modules-load from doing."""
    assert "br_netfilter" in vm.run("cat /etc/modules-load.d/99-kubernetes.conf").stdout.split()
    assert "br_netfilter" in vm.run("ls /sys/module").stdout.split()
