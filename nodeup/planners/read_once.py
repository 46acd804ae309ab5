"""Find the files that control plane components read only at startup, so that a change requires a restart.

kubelet watches a static pod's manifest, but not the files that the manifest refers to. Files that are not listed here
are either reloaded by the components themselves, such as most trusted CAs, or handled by
`nodeup.certificates.consumers`.

Source: the options of the API server, the controller manager and the scheduler in Kubernetes 1.36.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress

from agents.errors import SpecError
from nodeup.paths import MANIFESTS
from nodeup.resources.container_restart import ReadOnceContainer
from nodeup.resources.content import LiteralContent
from nodeup.resources.file import File
from nodeup.resources.kinds import AnyResource
from nodeup.spec.section import Section

_READ_ONCE_FLAGS = frozenset(
    {
        "--admission-control-config-file", "--audit-policy-file", "--audit-webhook-config-file",
        "--authentication-token-webhook-config-file", "--authorization-webhook-config-file",
        "--encryption-provider-config", "--oidc-ca-file", "--service-account-key-file",
        "--service-account-signing-key-file", "--token-auth-file", "--root-ca-file",
        "--service-account-private-key-file", "--config", "--etcd-cafile",
    }
)  # fmt: skip
#: The components reload these files. But a file that is mounted on its own keeps its old content when it is replaced.
_RELOADED_FLAGS = frozenset({"--client-ca-file", "--requestheader-client-ca-file"})
#: The DaemonSets that read the CA of Cilium's etcd only once. Cilium reloads only its client certificate.
_CILIUM_READERS = tuple(
    ReadOnceContainer(pod=pod, container=container, files=(path,))
    for pod, container, path in (
        ("cilium", "cilium-agent", "/etc/kubernetes/pki/cilium/etcd-ca.crt"),
        ("cilium", "cilium-operator", "/etc/kubernetes/pki/cilium/etcd-ca.crt"),
        ("kops-controller", "kops-controller", "/etc/kubernetes/kops-controller/etcd-clients-ca-cilium.crt"),
    )
)


def find_planned_read_once_containers(plan: Collection[AnyResource]) -> tuple[ReadOnceContainer, ...]:
    """Return the containers in a plan's static pod manifests that read any of the plan's files only at startup."""
    files = {resource.path: resource.content for resource in plan if isinstance(resource, File)}
    manifests = [
        content.content
        for path, content in files.items()
        if path.startswith(f"{MANIFESTS}/") and isinstance(content, LiteralContent)
    ]
    return tuple(find_read_once_containers_in_manifests(manifests, files.keys()))


def find_read_once_containers_in_manifests(
    manifests: Iterable[bytes], files: Collection[str]
) -> Iterator[ReadOnceContainer]:
    """Yield the containers of Cilium and of these manifests that read any of `files` only at startup.

    Invalid manifests are skipped, because kubelet does not create pods from them.
    """
    yield from (reader for reader in _CILIUM_READERS if all(path in files for path in reader.files))
    for text in manifests:
        with suppress(SpecError):
            yield from _find_read_once_containers_in_pod(Section.parse(text, where="manifest"), files)


def _find_read_once_containers_in_pod(pod: Section, files: Collection[str]) -> Iterator[ReadOnceContainer]:
    mounts = {volume.section("hostPath").text("path") for volume in pod.section("spec").sections("volumes")}
    for container in pod.section("spec").sections("containers"):
        flags = [argument.partition("=") for argument in container.texts("args")]
        read_once = {
            path for flag, _, path in flags if flag in _READ_ONCE_FLAGS or (flag in _RELOADED_FLAGS and path in mounts)
        }
        if paths := sorted(path for path in read_once if path in files):
            port = next((value for flag, _, value in flags if flag == "--secure-port" and value.isdecimal()), "0")
            yield ReadOnceContainer(
                pod=pod.section("metadata").text("name"),
                container=container.text("name"),
                files=tuple(paths),
                api_port=int(port) if container.text("name") == "kube-apiserver" else 0,
            )
