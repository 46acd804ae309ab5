"""A fake CRI runtime on a Unix socket, which can simulate the kubelet restarting stopped containers."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path

import grpc
from google.protobuf.message import Message

from nodeup.cri.proto import runtime_pb2 as messages


@dataclass(slots=True)
class FakeRuntime:
    """A fake runtime that holds containers and pods by ID, and records the commands that it receives in `told`."""

    #: The creation time of the container that replaces a stopped one. None means that the kubelet does not restart it.
    restarts_at: datetime | None = None
    containers: dict[str, messages.Container] = field(default_factory=dict)
    told: list[str] = field(default_factory=list)
    pods: dict[str, messages.PodSandbox] = field(default_factory=dict)
    #: The error with which each of the next requests to start a sandbox fails.
    start_errors: list[str] = field(default_factory=list)
    #: The error with which each of the next requests to stop a container fails.
    stop_errors: list[str] = field(default_factory=list)
    #: The image, user name and password of each pull.
    pulls: list[tuple[str, str, str]] = field(default_factory=list)
    #: The error with which each of the next pulls fails.
    pull_errors: list[str] = field(default_factory=list)

    def add_pod(
        self, sandbox: str, *states: messages.ContainerState, source: str = "file", namespace: str = "kube-system"
    ) -> None:
        """Add a pod with this kubelet config source and one container in each of the given states."""
        labels = {"io.kubernetes.pod.name": f"{sandbox}-node", "io.kubernetes.pod.namespace": namespace}
        annotations = {"kubernetes.io/config.source": source}
        self.pods[sandbox] = messages.PodSandbox(
            id=sandbox, state=messages.SANDBOX_READY, labels=labels, annotations=annotations
        )
        for number, state in enumerate(states):
            name = f"{sandbox}-{number}"
            self.containers[name] = messages.Container(id=name, pod_sandbox_id=sandbox, state=state, labels=labels)

    def add(self, name: str, *, pod: str, container: str, began: datetime, namespace: str = "kube-system") -> None:
        """Add a running container."""
        labels = {"pod.name": pod, "container.name": container, "pod.namespace": namespace}
        self.containers[name] = messages.Container(
            id=name,
            state=messages.CONTAINER_RUNNING,
            created_at=int(began.timestamp()) * 10**9,
            labels={f"io.kubernetes.{key}": value for key, value in labels.items()},
        )

    def list(self, _request: messages.ListContainersRequest, _context: object) -> messages.ListContainersResponse:
        return messages.ListContainersResponse(containers=self.containers.values())

    def pull(self, request: messages.PullImageRequest, context: grpc.ServicerContext) -> messages.PullImageResponse:
        self.pulls.append((request.image.image, request.auth.username, request.auth.password))
        if self.pull_errors:
            context.abort(grpc.StatusCode.UNKNOWN, self.pull_errors.pop(0))
        return messages.PullImageResponse()

    def stop(
        self, request: messages.StopContainerRequest, context: grpc.ServicerContext
    ) -> messages.StopContainerResponse:
        if self.stop_errors:
            context.abort(grpc.StatusCode.UNKNOWN, self.stop_errors.pop(0))
        self.told.append(f"stop {request.container_id} within {request.timeout} s")
        old = self.containers[request.container_id]
        old.state = messages.CONTAINER_EXITED
        if self.restarts_at is not None:
            labels = {key.removeprefix("io.kubernetes."): value for key, value in old.labels.items()}
            self.add(
                f"{old.id}-again", pod=labels["pod.name"], container=labels["container.name"], began=self.restarts_at
            )
        return messages.StopContainerResponse()

    def remove(self, request: messages.RemoveContainerRequest, _context: object) -> messages.RemoveContainerResponse:
        self.told.append(f"remove {request.container_id}")
        self.containers.pop(request.container_id, None)
        return messages.RemoveContainerResponse()

    def list_pods(self, _request: messages.ListPodSandboxRequest, _context: object) -> messages.ListPodSandboxResponse:
        return messages.ListPodSandboxResponse(items=self.pods.values())

    def stop_pod(self, request: messages.StopPodSandboxRequest, _context: object) -> messages.StopPodSandboxResponse:
        self.told.append(f"stop pod {request.pod_sandbox_id}")
        return messages.StopPodSandboxResponse()

    def remove_pod(
        self, request: messages.RemovePodSandboxRequest, _context: object
    ) -> messages.RemovePodSandboxResponse:
        self.told.append(f"remove pod {request.pod_sandbox_id}")
        del self.pods[request.pod_sandbox_id]
        return messages.RemovePodSandboxResponse()

    def run_pod(
        self, request: messages.RunPodSandboxRequest, context: grpc.ServicerContext
    ) -> messages.RunPodSandboxResponse:
        name = request.config.metadata.name
        if name in self.pods:
            context.abort(grpc.StatusCode.UNKNOWN, f"failed to reserve sandbox name {name}")
        self.told.append(f"run pod in {request.config.linux.cgroup_parent}")
        pod = self.pods[name] = messages.PodSandbox(id=name, labels=request.config.labels)
        if self.start_errors:
            # containerd keeps a sandbox that it could not clean up.
            pod.state = messages.SANDBOX_NOTREADY
            context.abort(grpc.StatusCode.UNKNOWN, self.start_errors.pop(0))
        return messages.RunPodSandboxResponse(pod_sandbox_id=name)

    @contextmanager
    def serve(self, socket: Path) -> Iterator[None]:
        """Serve on a Unix socket until the block exits."""
        handlers = {
            "RunPodSandbox": _handler(self.run_pod, messages.RunPodSandboxRequest.FromString),
            "ListContainers": _handler(self.list, messages.ListContainersRequest.FromString),
            "StopContainer": _handler(self.stop, messages.StopContainerRequest.FromString),
            "RemoveContainer": _handler(self.remove, messages.RemoveContainerRequest.FromString),
            "ListPodSandbox": _handler(self.list_pods, messages.ListPodSandboxRequest.FromString),
            "StopPodSandbox": _handler(self.stop_pod, messages.StopPodSandboxRequest.FromString),
            "RemovePodSandbox": _handler(self.remove_pod, messages.RemovePodSandboxRequest.FromString),
        }
        images = {"PullImage": _handler(self.pull, messages.PullImageRequest.FromString)}
        with ThreadPoolExecutor(max_workers=2) as pool:
            server = grpc.server(pool)
            server.add_generic_rpc_handlers(
                (
                    grpc.method_handlers_generic_handler("runtime.v1.RuntimeService", handlers),
                    grpc.method_handlers_generic_handler("runtime.v1.ImageService", images),
                )
            )
            server.add_insecure_port(f"unix://{socket}")
            server.start()
            try:
                yield
            finally:
                server.stop(None).wait()


def _handler(
    answer: Callable[..., Message], parse: Callable[[bytes], Message]
) -> grpc.RpcMethodHandler[Message, Message]:
    return grpc.unary_unary_rpc_method_handler(
        answer, request_deserializer=parse, response_serializer=lambda message: message.SerializeToString()
    )
