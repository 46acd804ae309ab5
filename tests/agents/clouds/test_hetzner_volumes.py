"""Tests specific to Hetzner Cloud: one action at a time, unnamed members, and a token from the environment."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta

import pytest

from agents.clouds.select import create_volumes_client
from agents.clouds.volume import AttachmentState, CloudVolume, VolumeListing
from agents.errors import AccessError, TransientError
from tests.fakes.hetzner_cloud import HetznerProject, hetzner_project

TIMEOUT = timedelta(minutes=2)
LOCATION, OTHER_LOCATION = HetznerProject.zones


@pytest.fixture
def project() -> Iterator[HetznerProject]:
    with hetzner_project() as made:
        yield made


def find_volumes(project: HetznerProject, server: str, **variables: str) -> VolumeListing:
    return create_volumes_client("hetzner", project.environment(server) | variables).find(
        project.query(), timeout=TIMEOUT
    )


def attach(project: HetznerProject, server: str, volume: str) -> None:
    create_volumes_client("hetzner", project.environment(server)).attach(CloudVolume(id=volume), timeout=TIMEOUT)


def test_device_path_comes_from_hetzner_api(project: HetznerProject) -> None:
    volume = project.volume("a")
    (found,) = find_volumes(project, project.instance(LOCATION)).volumes
    assert (found.serials, found.paths) == ((), (f"/dev/disk/by-id/scsi-0HC_Volume_{volume}",))


def test_attach_request_disables_automount(project: HetznerProject) -> None:
    assert project.server is not None
    attach(project, project.instance(LOCATION), project.volume("a"))
    assert b'"automount": false' in project.server.requests[-1].body


def test_second_attach_succeeds_only_after_server_is_unlocked(project: HetznerProject) -> None:
    server = project.instance(LOCATION)
    volumes = [project.volume("a"), project.volume("a", etcd="events")]
    project.slow = True
    attach(project, server, volumes[0])
    with pytest.raises(TransientError, match="locked"):
        attach(project, server, volumes[1])
    project.finish()
    attach(project, server, volumes[1])


def test_attach_fails_for_volume_in_another_location(project: HetznerProject) -> None:
    with pytest.raises(TransientError, match="invalid_input"):
        attach(project, project.instance(LOCATION), project.volume("a", zone=OTHER_LOCATION))


def test_volume_in_creating_state_is_busy(project: HetznerProject) -> None:
    project.volumes[project.volume("a")]["status"] = "creating"
    assert [one.attachment for one in find_volumes(project, project.instance(LOCATION)).volumes] == [
        AttachmentState.BUSY
    ]


@pytest.mark.parametrize(
    ("token", "said"), [("", "is not set"), ("two\nlines", "characters"), ("wrong", "401 unauthorized")]
)
def test_invalid_token_raises_access_error_without_leaking_token(
    project: HetznerProject, token: str, said: str
) -> None:
    with pytest.raises(AccessError, match=said) as caught:
        find_volumes(project, project.instance(LOCATION), HCLOUD_TOKEN=token)
    assert "HCLOUD_TOKEN" in caught.value.hint
    assert not token or token not in str(caught.value)
