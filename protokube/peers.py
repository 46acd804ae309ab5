"""Determine the other members of an etcd cluster from the instances that their volumes are attached to. No I/O.

etcd-manager reads the result from /run/node-agents/peers/<etcd>.json (schema in docs/reference/contracts.md). It uses
the addresses only as hints and authenticates each peer with TLS, so an outdated entry costs only a failed connection.

Upstream finds peers in the same way. It uses all of an instance's addresses on AWS, GCE and Azure, and only the first
on Hetzner, Linode, OpenStack and Scaleway. A volume can be attached to only one instance, which keeps two etcd
processes from sharing a disk. Tags differ between clouds:

- In GCE labels, kops escapes unsupported bytes as a hyphen and two hex digits. For example, `/` becomes `-2f`.
- A Linode tag is a single string. kops writes `name:value`, and upstream also accepts `name=value`.
- Old AWS clusters use the tags `k8s.io/role/master` and `KubernetesCluster`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from agents.clouds.volume import VolumeListing, VolumeQuery
from agents.codec.versioned_json import dump_versioned_json

KIND = "EtcdPeers"
DIRECTORY = "/run/node-agents/peers"
#: The tags with which kops binds a volume to an instance group or to one machine (docs/design/upstream.md, Volumes).
_BINDING_TAGS = ("kops.k8s.io/instance-group", "k8s-index")


@dataclass(frozen=True, slots=True, kw_only=True)
class DiscoveredPeer:
    """Another member and the IP addresses at which its etcd-manager may respond, most likely first."""

    member: str
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class _PeersDocument:
    peers: tuple[DiscoveredPeer, ...]


def peers_file_path(etcd_cluster: str) -> str:
    """Return the path of the file that lists the other members of an etcd cluster."""
    return f"{DIRECTORY}/{etcd_cluster}.json"


def build_cluster_wide_query(query: VolumeQuery) -> VolumeQuery:
    """Return the query without the tags that restrict it to this machine, so that it finds all members' volumes."""
    return replace(query, tags=tuple(tag for tag in query.tags if _tag_name(tag) not in _BINDING_TAGS))


def _tag_name(tag: str) -> str:
    """Return the name part of a tag.

    On clouds where a tag is a single string, kops writes "name:value" (Linode) or "noprefix=name=value" (Scaleway).
    """
    return re.split("[=:]", tag.removeprefix("noprefix="), maxsplit=1)[0]


def find_peers(seen: VolumeListing, addresses: Mapping[str, tuple[str, ...]]) -> tuple[DiscoveredPeer, ...]:
    """Return the members whose volumes are attached to other instances, sorted by name.

    Members without a known address are omitted. A member can be on two instances if its volume is moving or it has two
    volumes, and it then gets the addresses of both.
    """
    by_member: dict[str, dict[str, None]] = {}
    for volume in sorted(seen.volumes, key=lambda candidate: candidate.id):
        for instance in volume.attached_to:
            if volume.member_name and instance != seen.instance:
                by_member.setdefault(volume.member_name, {}).update(dict.fromkeys(addresses.get(instance, ())))
    return tuple(
        DiscoveredPeer(member=member, addresses=tuple(by_member[member]))
        for member in sorted(by_member)
        if by_member[member]
    )


def are_all_members_known(peers: Sequence[DiscoveredPeer], seen: VolumeListing) -> bool:
    """Return whether every member that has a volume is either on this instance or in `peers`."""
    known = {peer.member for peer in peers} | {volume.member_name for volume in seen.attached_here}
    return all(volume.member_name in known for volume in seen.volumes if volume.member_name)


def dump_peers(peers: Sequence[DiscoveredPeer]) -> bytes:
    """Encode the peers as the content of the peers file."""
    return dump_versioned_json(KIND, _PeersDocument(peers=tuple(peers)))
