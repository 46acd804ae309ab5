"""Carry out the action for one volume through the API server."""

from __future__ import annotations

import logging
from urllib.parse import quote

from agents.errors import NotFoundError, none_on_error
from agents.kube._grace_period import VOLUMES_PATH
from agents.kube.api import Document, KubeApi
from protokube._grace_period.notices import Notices
from protokube._grace_period.rules import Action, Expire, Hold, Pause, Retain, Wait, build_patch
from protokube._grace_period.volume import Volume, is_ephemeral, is_wanted_by, parse_volume

log = logging.getLogger(__name__)

FIELD_MANAGER = {"fieldManager": "protokube"}


class Executor:
    """Reads a volume's claim if the action depends on it, and patches the volume."""

    def __init__(self, notices: Notices) -> None:
        self._notices = notices
        #: The claim's UID for each volume that is known to be ephemeral.
        self._ephemeral: dict[str, str] = {}

    def execute(self, api: KubeApi, volume: Volume, action: Action) -> Volume:
        """Return the volume after the action.

        Raises:
            ConflictError: If the volume has changed since it was judged.
        """
        if isinstance(action, Pause):
            self._warn(api, volume, f"is kept without a deadline: {action.cause}")
        if (patch := build_patch(volume, action)) is None or self._is_exempt(api, volume, action):
            return volume
        updated = parse_volume(api.patch(f"{VOLUMES_PATH}/{volume.name}", patch, query=FIELD_MANAGER))
        match action:
            case Wait(countdown=countdown) if not countdown.elapsed_seconds:
                log.info(
                    "keeping volume %s of deleted claim %s until %s", volume.name, volume.claim, countdown.deadline
                )
            case Expire():
                log.info(
                    "the grace period of volume %s is over, so its provisioner erases %s", volume.name, volume.disk
                )
            case Retain():
                self._warn(
                    api, volume, f"now has the policy Retain, because another volume uses its disk {volume.disk}"
                )
        return updated

    def forget(self, name: str) -> None:
        """Drop what is known about a deleted volume."""
        self._ephemeral.pop(name, None)

    def _is_exempt(self, api: KubeApi, volume: Volume, action: Action) -> bool:
        """The phase stays Released until the controller manager has noticed a new binding, so it is not trusted."""
        match action:
            case Hold() if not volume.is_held:
                return self._is_ephemeral(api, volume)
            case Wait(countdown=countdown) if not countdown.elapsed_seconds:
                claim = _find_claim(api, volume)
                return claim is not None and claim["metadata"]["uid"] == volume.claim_uid
            case Expire() if (claim := _find_claim(api, volume)) and is_wanted_by(volume, claim):
                self._warn(api, volume, f"is not erased, because the claim {volume.claim} waits to be bound to it")
                return True
        return False

    def _is_ephemeral(self, api: KubeApi, volume: Volume) -> bool:
        is_known = self._ephemeral.get(volume.name) == volume.claim_uid
        if not is_known and (claim := _find_claim(api, volume)) and is_wanted_by(volume, claim) and is_ephemeral(claim):
            self._ephemeral[volume.name] = volume.claim_uid
            return True
        return is_known

    def _warn(self, api: KubeApi, volume: Volume, text: str) -> None:
        self._notices.warn(api, "PersistentVolume", volume.name, volume.uid, f"volume {volume.name} {text}")


def _find_claim(api: KubeApi, volume: Volume) -> Document | None:
    namespace = quote(volume.claim_namespace, safe="")
    path = f"/api/v1/namespaces/{namespace}/persistentvolumeclaims/{quote(volume.claim_name, safe='')}"
    return none_on_error(NotFoundError, lambda: api.get(path))
