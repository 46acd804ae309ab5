"""A CRI client that lists and stops containers and static pods in kube-system, starts a test pod and pulls images.

The client does not retry. This module imports grpc, so import it only if there is a runtime to contact.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Self

# This must be set before grpc is imported. nodeup starts child processes, and grpc's fork handlers can crash them.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

import grpc

from agents.errors import SpecError, TransientError, none_on_error
from agents.secret import Secret
from agents.values.timestamps import parse_timestamp
from nodeup.cri.container import PodContainer, RunningContainer, StaticPod
from nodeup.cri.proto import runtime_pb2 as messages

_REQUEST_TIMEOUT = timedelta(seconds=20)
_LABEL_PREFIX = "io.kubernetes."


class ContainerRuntimeClient:
    """A client for the container runtime at a Unix socket."""

    def __init__(self, socket: str) -> None:
        self._socket = socket
        # By default, grpc sends the socket path as the authority, which Go gRPC servers reject.
        self._channel = grpc.insecure_channel(f"unix://{socket}", options=(("grpc.default_authority", "localhost"),))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._channel.close()

    def list_running_containers(self) -> tuple[RunningContainer, ...]:
        """Return the running containers in kube-system, or raise TransientError if the request fails."""
        response = self._call(
            "ListContainers", messages.ListContainersRequest(), messages.ListContainersResponse.FromString
        )
        return tuple(
            RunningContainer(
                id=item.id,
                pod=item.labels[f"{_LABEL_PREFIX}pod.name"],
                container=item.labels[f"{_LABEL_PREFIX}container.name"],
                began=datetime.fromtimestamp(item.created_at // 1000 / 1e6, UTC),
            )
            for item in response.containers
            if item.state == messages.CONTAINER_RUNNING
            and item.labels[f"{_LABEL_PREFIX}pod.namespace"] == "kube-system"
        )

    def stop_container(self, container: str, *, grace: timedelta) -> None:
        """Stop a container. It is killed if it has not exited after `grace`."""
        stop = messages.StopContainerRequest(container_id=container, timeout=int(grace.total_seconds()))
        self._call("StopContainer", stop, messages.StopContainerResponse.FromString, timeout=grace + _REQUEST_TIMEOUT)

    def stop_and_remove_container(self, container: str, *, grace: timedelta) -> None:
        """Stop a container and remove it.

        The container is removed because kubelet delays a restart with an increasing backoff if it finds an exited
        container.
        """
        self.stop_container(container, grace=grace)
        remove = messages.RemoveContainerRequest(container_id=container)
        self._call("RemoveContainer", remove, messages.RemoveContainerResponse.FromString)

    def list_static_pods(self) -> tuple[StaticPod, ...]:
        """Return the static pods in kube-system, or raise TransientError if the request fails."""
        pods = self._call(
            "ListPodSandbox", messages.ListPodSandboxRequest(), messages.ListPodSandboxResponse.FromString
        ).items
        containers = self._call(
            "ListContainers", messages.ListContainersRequest(), messages.ListContainersResponse.FromString
        ).containers
        states = Counter((item.pod_sandbox_id, item.state) for item in containers)
        return tuple(
            StaticPod(
                sandbox=item.id,
                name=item.labels[f"{_LABEL_PREFIX}pod.name"],
                running=states[item.id, messages.CONTAINER_RUNNING] + states[item.id, messages.CONTAINER_CREATED],
                ended=states[item.id, messages.CONTAINER_EXITED],
                uid=item.labels[f"{_LABEL_PREFIX}pod.uid"],
                seen=_parse_time(item.annotations["kubernetes.io/config.seen"]),
                containers=tuple(
                    PodContainer(
                        id=container.id,
                        name=container.labels[f"{_LABEL_PREFIX}container.name"],
                        is_running=container.state == messages.CONTAINER_RUNNING,
                        has_exited=container.state == messages.CONTAINER_EXITED,
                    )
                    for container in containers
                    if container.pod_sandbox_id == item.id
                ),
            )
            for item in pods
            if item.state == messages.SANDBOX_READY
            and item.labels[f"{_LABEL_PREFIX}pod.namespace"] == "kube-system"
            and item.annotations["kubernetes.io/config.source"] == "file"
        )

    def remove_pod(self, sandbox: str) -> None:
        """Stop a pod and remove it with its containers. kubelet recreates a static pod without any backoff."""
        stop = messages.StopPodSandboxRequest(pod_sandbox_id=sandbox)
        self._call("StopPodSandbox", stop, messages.StopPodSandboxResponse.FromString)
        remove = messages.RemovePodSandboxRequest(pod_sandbox_id=sandbox)
        self._call("RemovePodSandbox", remove, messages.RemovePodSandboxResponse.FromString)

    def list_sandboxes(self, uid: str) -> tuple[str, ...]:
        """Return the IDs of a pod's sandboxes, in any state."""
        response = self._call(
            "ListPodSandbox", messages.ListPodSandboxRequest(), messages.ListPodSandboxResponse.FromString
        )
        return tuple(item.id for item in response.items if item.labels[f"{_LABEL_PREFIX}pod.uid"] == uid)

    def read_cgroup_driver(self) -> str:
        """Return "systemd" or "cgroupfs". Raise TransientError if the runtime does not report its driver."""
        response = self._call(
            "RuntimeConfig", messages.RuntimeConfigRequest(), messages.RuntimeConfigResponse.FromString
        )
        return "systemd" if response.linux.cgroup_driver == messages.SYSTEMD else "cgroupfs"

    def start_pause_pod(self, name: str, *, cgroup_parent: str) -> None:
        """Start a sandbox on the host network, which runs the pause image with the default runtime handler.

        `name` is also the pod's namespace and UID. The caller must remove the pod, even if this method raises
        TransientError.
        """
        labels = {f"{_LABEL_PREFIX}pod.{key}": name for key in ("name", "namespace", "uid")}
        host_network = messages.NamespaceOption(network=messages.NODE)
        pod = messages.PodSandboxConfig(
            metadata=messages.PodSandboxMetadata(name=name, namespace=name, uid=name),
            labels=labels,
            linux=messages.LinuxPodSandboxConfig(
                cgroup_parent=cgroup_parent,
                security_context=messages.LinuxSandboxSecurityContext(namespace_options=host_network),
            ),
        )
        run = messages.RunPodSandboxRequest(config=pod)
        self._call("RunPodSandbox", run, messages.RunPodSandboxResponse.FromString)

    def pull_image(self, image: str, login: Secret | None, *, timeout: timedelta) -> None:
        """Pull an image. `login` is "username:password", or None to leave the credentials to the runtime."""
        pull = messages.PullImageRequest(image=messages.ImageSpec(image=image))
        if login is not None:
            pull.auth.username, _, pull.auth.password = login.reveal().decode(errors="replace").partition(":")
        self._call("PullImage", pull, messages.PullImageResponse.FromString, timeout=timeout, service="ImageService")

    def _call[Response](
        self,
        name: str,
        request: object,
        parse: Callable[[bytes], Response],
        *,
        timeout: timedelta = _REQUEST_TIMEOUT,
        service: str = "RuntimeService",
    ) -> Response:
        call = self._channel.unary_unary(
            f"/runtime.v1.{service}/{name}",
            request_serializer=lambda message: message.SerializeToString(),
            response_deserializer=parse,
        )
        try:
            response: Response = call(request, timeout=timeout.total_seconds())
        except grpc.RpcError as error:
            raise TransientError(
                f"request {name} to the container runtime at {self._socket} failed: {error.details()}"
            ) from error
        return response


def _parse_time(text: str) -> datetime | None:
    return none_on_error(SpecError, lambda: parse_timestamp(text, where="pod annotation"))
