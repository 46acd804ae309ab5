"""The awkward machines and specifications that are booted with both programs.

Every specification passes kops' validation (pkg/apis/kops/validation). The comments describe upstream's executor and
tasks (upup/pkg/fi/executor.go, upup/pkg/fi/nodeup). Two situations must not share a boot if the handling of one could
hide the other, so each way of making the kubelet wait for nodeup has a boot of its own.

Each row states upstream's outcome, and has evidence that the situation occurred: a command that must succeed with both
programs, or a line of upstream's log. Rows in which upstream starts no kubelet are booted only with upstream, to show
when that changes. Boot a new row with upstream first.
"""

from __future__ import annotations

from tests.machines.comparison.situation import Boot, Deb, Entry, Outcome, Situation
from tests.machines.harness.network import GATEWAY
from tests.machines.harness.worker_site import WEB_PORT

NODEUP = "kops-configuration.service"
WEB = f"http://{GATEWAY}:{WEB_PORT}"


def hook(name: str, command: str, *, unit: str = "", service: str = "Type=oneshot\nRemainAfterExit=yes") -> Entry:
    """Return a hook that runs a shell command. `unit` and `service` are lines for those sections."""
    manifest = f"[Unit]\n{unit}\n[Service]\n{service}\nExecStart=/bin/sh -c '{command}'\n"
    return {"name": f"{name}.service", "useRawManifest": True, "manifest": manifest}


def asset(path: str, content: str = "new", **fields: object) -> Entry:
    return {"name": path.rpartition("/")[2], "path": path, "content": content, **fields}


def mount(device: str, path: str, **fields: object) -> Entry:
    return {"device": f"/dev/{device}", "path": path, "filesystem": "ext4", **fields}


def add_drop_in(unit: str, text: str) -> str:
    """Return the commands that add a drop-in to a unit."""
    directory = f"/etc/systemd/system/{unit}.d"
    return f"mkdir -p {directory}; printf '{text}\n' > {directory}/image.conf; systemctl daemon-reload"


def installed(package: str) -> str:
    return f"dpkg-query -W -f '${{db:Status-Abbrev}}' {package} | grep -q ^ii"


def has_property(unit: str, setting: str) -> str:
    return f"systemctl show {unit} | grep -qxE '{setting}'"


def task_error(task: str, cause: str) -> str:
    return f'error running task "{task}".*{cause}'


# Stand-ins for an RPM distribution. Every package is installed, except the three that they name. As with dnf's default
# of strict=True, one unknown name fails the whole transaction.
RPM = """\
#!/bin/sh
for word; do case $word in
  -* | %*) continue ;;
  kernel-modules-extra* | epel-release | htop)
    [ -e "/var/local/$word" ] || { echo "package $word is not installed"; missing=1; continue; } ;;
  esac
  case "$*" in *VERSION*) echo "$word 1" ;; *) echo "$word" ;; esac
done
exit "${missing:-0}"
"""
DNF = """\
#!/bin/sh
for word; do case $word in
  kernel-modules-extra*) false ;;
  htop) [ -e /var/local/epel-release ] ;;
  esac || { echo "Error: Unable to find a match: $word" >&2; exit 1; }
done
for word; do case $word in epel-release | htop) touch "/var/local/$word" ;; esac; done
"""
ROCKY = {"/etc/os-release": 'ID=rocky\nVERSION_ID="10.0"\n', "/usr/bin/rpm": RPM, "/usr/bin/dnf": DNF}

# Upstream installs each package in its own transaction, and never checks a package again after one success.
PACKAGES = (
    Situation(
        name="two_packages_conflict",
        repository=(Deb(name="agent-old", control="Conflicts: agent-new"), Deb(name="agent-new")),
        packages=("agent-old", "agent-new"),
        check=f"{installed('agent-old')} || {installed('agent-new')}",
        upstream_logs='Installing package "agent-old"',
    ),
    Situation(
        name="package_name_is_a_pattern",
        repository=(Deb(name="tools-one"), Deb(name="tools-two")),
        packages=("tools-*",),
        check=f"{installed('tools-one')} && {installed('tools-two')}",
    ),
    Situation(name="package_name_asks_for_removal", packages=("less-",), check=f"! {installed('less')}"),
    Situation(
        name="package_that_upstream_does_not_install_is_unavailable",
        prepare="dpkg --purge nftables",
        settings={"KubeProxy.proxyMode": "nftables"},
        check=f"! {installed('nftables')}",
    ),
)

RPM_PACKAGES = (
    # Upstream only warns if it cannot install the modules for the running kernel.
    Situation(
        name="kernel_modules_left_the_repository",
        files=ROCKY,
        settings={"NTPUnmanaged": True},
        upstream_logs="error installing kernel-modules-extra",
    ),
    Situation(
        name="package_comes_from_the_repository_that_another_adds",
        files=ROCKY,
        settings={"NTPUnmanaged": True},
        packages=("htop", "epel-release"),
        check="rpm -q htop",
    ),
)

IMAGE = (
    # apt fails, but has installed the package, so upstream's second attempt has nothing to do.
    Situation(
        name="unrelated_package_is_half_configured",
        repository=(Deb(name="broken", postinst="exit 1"), Deb(name="wanted")),
        prepare="dpkg --install /var/local/repository/broken.deb || true",
        packages=("wanted",),
        check=installed("wanted"),
        upstream_logs=task_error("Package/wanted", "exit status 100"),
    ),
    # The second attempt accepts a half-configured package.
    Situation(
        name="postinst_always_fails",
        repository=(Deb(name="faulty", postinst="exit 1"),),
        packages=("faulty",),
        check="dpkg --status faulty | grep -q half-configured",
        upstream_logs=task_error("Package/faulty", "exit status 100"),
    ),
    Situation(
        name="third_party_repository_is_unreachable",
        repository=(Deb(name="other"),),
        files={"/etc/apt/sources.list.d/gone.list": f"deb http://{GATEWAY}:{WEB_PORT + 1}/ ./\n"},
        packages=("other",),
        check=installed("other"),
    ),
    # The command after a change of a file runs once, because the second attempt finds the file unchanged.
    Situation(
        name="kernel_rejects_sysctls",
        settings={"SysctlParameters": ["net.ipv4.tcp_tw_recycle=1", "net.ipv4.ip_default_ttl=999"]},
        check="grep -qx 1 /proc/sys/net/ipv4/ip_forward",
        upstream_logs="net.ipv4.ip_default_ttl.*Invalid argument",
    ),
    Situation(
        name="kernel_module_is_missing",
        settings={"Networking.kindnet": {}},
        upstream_logs="error loading nfnetlink_queue module",
    ),
    Situation(
        name="directories_that_upstream_does_not_write_are_read_only",
        prepare="for d in /etc/modules-load.d /etc/profile.d /usr/local/sbin; do mount --bind -o ro $d $d; done",
        check="! touch /etc/modules-load.d/probe",
    ),
)

FILES = (
    Situation(
        name="file_asset_replaces_a_dangling_symlink",
        prepare="ln -s /nowhere /etc/dangling",
        file_assets=(asset("/etc/dangling"),),
        check="test ! -L /etc/dangling && grep -qx new /etc/dangling",
    ),
    Situation(
        name="file_asset_is_below_a_symlink",
        prepare="mkdir /srv/real; ln -s /srv/real /srv/link",
        file_assets=(asset("/srv/link/file"),),
        check="test -L /srv/link && grep -qx new /srv/real/file",
    ),
    Situation(
        name="file_assets_name_one_file_in_several_ways",
        file_assets=(asset("/srv/twice/file"), asset("/srv/twice/file", "second"), asset("srv//twice/file")),
        check="grep -qx new /srv/twice/file",
    ),
    Situation(
        name="file_asset_has_the_mode_that_git_shows",
        file_assets=(asset("/srv/from-git", mode="100755"),),
        check="stat -c %a /srv/from-git | grep -qx 755",
    ),
    Situation(
        name="file_asset_has_the_path_of_a_file_that_only_we_write",
        file_assets=(asset("/etc/modules-load.d/99-kubernetes.conf", "overlay"),),
        check="grep -qx overlay /etc/modules-load.d/99-kubernetes.conf",
    ),
)

# Upstream queues each start and stop with --no-block, and never looks at the result.
FAILING_UNITS = (
    Situation(
        name="chrony_fails_to_start",
        # In a container, systemd would otherwise skip the unit.
        files={
            "/etc/systemd/system/chrony.service.d/image.conf": (
                "[Unit]\nConditionCapability=\n[Service]\nExecStartPre=/bin/false\n"
            )
        },
        check="journalctl -b -u chrony | grep -c 'Failed to start' | grep -qvx '[01]'",
    ),
    Situation(
        name="unit_that_only_we_install_fails_to_start",
        prepare=add_drop_in("protokube.service", "[Service]\nExecStartPre=/bin/false"),
        # If the kubelet connects to the API server through a local port, the port must be open.
        check="! grep -q 127.0.0.1:7445 /var/lib/kubelet/kubeconfig || ss -ltn | grep -q 127.0.0.1:7445",
    ),
    Situation(
        name="hook_fails_before_the_kubelet",
        hooks=(hook("fails", "exit 1", unit="Before=kubelet.service"),),
        check=has_property("fails", "ActiveState=failed"),
    ),
    Situation(
        name="hook_crashes_in_a_loop",
        hooks=(hook("crashes", "exit 1", service="Restart=always\nRestartSec=3"),),
        check=has_property("crashes", "NRestarts=[1-9][0-9]*"),
    ),
    Situation(
        name="two_hooks_have_one_name",
        hooks=(hook("twice", "touch /run/first"), hook("twice", "touch /run/second")),
        check="test -e /run/first && test ! -e /run/second",
    ),
    Situation(
        name="image_of_a_hook_cannot_be_pulled",
        # The stand-in for ctr always succeeds, so a drop-in makes the step with the pull fail.
        prepare=add_drop_in("pulls.service", "[Service]\nExecStartPre=/bin/false"),
        hooks=({"name": "pulls", "execContainer": {"image": f"{GATEWAY}:{WEB_PORT}/missing:1"}},),
        check=has_property("pulls", "ActiveState=failed"),
    ),
)

INTERFERING_UNITS = (
    Situation(
        name="firewall_setup_fails",
        prepare=add_drop_in("kubernetes-iptables-setup.service", "[Service]\nExecStartPre=/bin/false"),
        check=has_property("kubernetes-iptables-setup", "ActiveState=failed"),
    ),
    Situation(
        name="hook_restarts_the_services_as_soon_as_they_run",
        hooks=(
            hook(
                "restarts",
                "until systemctl -q is-active kubelet; do sleep 0.2; done; systemctl restart containerd kubelet",
            ),
        ),
        check="systemctl is-active restarts",
    ),
    Situation(
        name="hook_has_the_name_of_a_unit_that_only_we_install",
        # We skip the hook, with a warning.
        hooks=(hook("protokube", "true"),),
        upstream_logs='Restarting service "protokube.service"',
    ),
)

HANGING_UNITS = (
    Situation(
        name="hook_never_ends",
        hooks=(hook("endless", "sleep infinity"),),
        check=has_property("endless", "ActiveState=activating"),
    ),
    Situation(
        name="hook_never_ends_before_a_unit_of_kops",
        hooks=(hook("early", "sleep infinity", unit="Before=logrotate.timer kubernetes-iptables-setup.service"),),
        check=has_property("early", "ActiveState=activating"),
    ),
    Situation(
        name="hook_disables_a_unit_that_never_stops",
        files={
            "/lib/systemd/system/stubborn.service": (
                "[Service]\nExecStart=/bin/sleep infinity\nExecStop=/bin/sleep infinity\nTimeoutStopSec=infinity\n"
            )
        },
        prepare="systemctl start stubborn",
        hooks=({"name": "stubborn.service", "enabled": False},),
        check=has_property("stubborn", "ActiveState=deactivating"),
    ),
)

# systemd rejects these jobs. Upstream retries them, but no service depends on another service's task.
REJECTED_JOBS = (
    Situation(
        name="unit_of_kops_is_masked",
        prepare="systemctl mask --now logrotate.timer",
        upstream_logs=task_error("Service/logrotate.timer", "exit status"),
    ),
    Situation(
        name="hook_requires_a_missing_unit",
        hooks=(hook("needy", "true", unit="Requires=docker.service"),),
        upstream_logs=task_error("Service/needy.service", "exit status"),
    ),
    Situation(
        name="hook_has_no_command",
        hooks=({"name": "empty", "manifest": "Type=simple", "before": ["kubelet.service"]},),
        upstream_logs=task_error("Service/empty.service", "exit status"),
    ),
    Situation(
        name="hook_disables_a_missing_unit",
        hooks=({"name": "absent.service", "enabled": False},),
        upstream_logs=task_error("Service/absent.service", "exit status"),
    ),
    Situation(
        name="package_replaces_chrony",
        repository=(Deb(name="other-ntp", control="Conflicts: time-daemon\nProvides: time-daemon"),),
        packages=("other-ntp",),
        check=installed("other-ntp"),
        upstream_logs=task_error("Service/chrony", "exit status"),
    ),
)

# Upstream formats and mounts one entry at a time, before any task.
DISKS = (
    Situation(
        name="one_disk_at_two_paths",
        # Every NVMe disk has a serial number, but a loop device does not.
        files={
            "/usr/local/sbin/lsblk": (
                '#!/bin/sh\ncase "$*" in *SERIAL*/dev/vdb) echo vol0123 ;; *) exec /usr/bin/lsblk "$@" ;; esac\n'
            )
        },
        volume_mounts=(mount("vdb", "/data/images"), mount("vdb", "/data/scratch")),
        check="mountpoint /data/images && touch /data/images/shared && test -e /data/scratch/shared",
    ),
    Situation(
        name="two_disks_at_one_path",
        volume_mounts=(mount("vdc", "/stacked"), mount("vdd", "/stacked/")),
        check="test $(mountpoint -d /stacked) = $(mountpoint -x /dev/vdd)",
    ),
    Situation(
        name="mkfs_rejects_the_format_options",
        volume_mounts=(mount("vde", "/options", formatOptions=["--no-such-option"]),),
        check="mountpoint /options",
    ),
    Situation(
        name="mount_path_is_a_symlink",
        prepare="mkdir /mnt/target; ln -s /mnt/target /linked",
        volume_mounts=(mount("vdf", "/linked"),),
        check="mountpoint /mnt/target",
    ),
    Situation(
        name="image_has_already_mounted_the_disk",
        prepare="mkfs.ext4 -q /dev/vdh; mkdir /ephemeral; mount /dev/vdh /ephemeral; touch /ephemeral/kept",
        volume_mounts=(mount("vdh", "/scratch"),),
        check="test -e /scratch/kept",
    ),
    Situation(name="mount_path_is_relative", volume_mounts=(mount("vdg", "relative"),), check="mountpoint /relative"),
)

VOLUME_AT_OPT = Situation(
    name="volume_hides_the_agents", volume_mounts=(mount("vdb", "/opt"),), check="mountpoint /opt"
)

HOOK_AFTER_NODEUP = Situation(
    name="hook_is_ordered_between_nodeup_and_the_kubelet",
    hooks=(hook("adjust", "touch /run/adjusted", unit=f"After={NODEUP}\nBefore=kubelet.service"),),
    check="test -e /run/adjusted",
)
HOOK_AFTER_A_CHAIN = Situation(
    name="hook_is_ordered_after_nodeup_through_another",
    hooks=(
        hook("first", "true", unit=f"After={NODEUP}"),
        hook("second", "touch /run/second", unit="Wants=first.service\nAfter=first.service\nBefore=containerd.service"),
    ),
    check="test -e /run/second",
)
DROP_IN_AFTER_NODEUP = Situation(
    name="drop_in_orders_the_kubelet_after_nodeup",
    file_assets=(asset("/etc/systemd/system/kubelet.service.d/late.conf", f"[Unit]\nAfter={NODEUP}\n"),),
    check=has_property("kubelet", f"After=.*{NODEUP}.*"),
)
HOOK_POLLS_NODEUP = Situation(
    name="hook_polls_until_nodeup_has_ended",
    hooks=(
        hook(
            "polls",
            f"while systemctl is-active {NODEUP} | grep -q activating; do sleep 1; done",
            unit="Before=kubelet.service",
        ),
    ),
    check="systemctl is-active polls",
)

# Every service waits for every package and file. If a later upstream goes ahead, move the row to another boot.
BLOCKERS = (
    Situation(
        name="package_is_held",
        prepare="apt-mark hold iptables",
        upstream_logs=task_error("Package/iptables", 'unknown package state "hi"'),
    ),
    Situation(
        name="third_party_repository_has_no_index",
        repository=(Deb(name="wanted"),),
        files={"/etc/apt/sources.list.d/empty.list": f"deb {WEB}/empty stable main\n"},
        packages=("wanted",),
        upstream_logs=task_error("Package/wanted", "error fetching the list of available packages"),
    ),
    Situation(
        name="file_asset_has_the_path_of_a_directory",
        file_assets=(asset("/var/local"),),
        upstream_logs=task_error("File//var/local", "error renaming"),
    ),
)
# The kubelet waits for the image, and the image for containerd, so the other blockers would hide this one.
MISSING_IMAGE = Situation(
    name="image_cannot_be_loaded",
    settings={
        "images": {name: [{"sources": [f"{WEB}/kube-proxy.tar"], "hash": "0" * 64}] for name in ("amd64", "arm64")}
    },
    upstream_logs=task_error("SideloadImage/kube-proxy.tar", "404"),
)

BOOTS = (
    Boot(name="apt", upstream=Outcome.FINISHES, situations=(*PACKAGES, *FILES)),
    Boot(name="dnf", upstream=Outcome.FINISHES, situations=(*RPM_PACKAGES, *INTERFERING_UNITS)),
    Boot(name="damaged", upstream=Outcome.FINISHES, situations=(*IMAGE, *FAILING_UNITS)),
    Boot(name="hanging", upstream=Outcome.FINISHES, situations=HANGING_UNITS),
    Boot(name="rejected", upstream=Outcome.RETRIES, situations=REJECTED_JOBS),
    Boot(name="disks", upstream=Outcome.FINISHES, situations=(*DISKS, HOOK_AFTER_NODEUP), reboots=True),
    Boot(name="opt", upstream=Outcome.FINISHES, situations=(VOLUME_AT_OPT, DROP_IN_AFTER_NODEUP), reboots=True),
    Boot(name="chain", upstream=Outcome.FINISHES, situations=(HOOK_AFTER_A_CHAIN,)),
    Boot(name="polling", upstream=Outcome.FINISHES, situations=(HOOK_POLLS_NODEUP,)),
    Boot(name="blocked", upstream=Outcome.BLOCKED, situations=BLOCKERS),
    Boot(name="sideload", upstream=Outcome.BLOCKED, situations=(MISSING_IMAGE,)),
)
