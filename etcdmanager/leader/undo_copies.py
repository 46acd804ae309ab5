"""Which copy of what a restore replaced becomes the undo: one with every acknowledged write, or else one that says it may not be. Pure.

A member that was cut off before the restore keeps a copy, too, and is often the only one with time and room to back it up.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from etcdmanager.control.replaced_data import ReplacedData
from etcdmanager.etcd.quorum import quorum
from etcdmanager.peering.messages import LogEnd


@dataclass(frozen=True, slots=True, kw_only=True)
class Copies:
    """The peers that keep replaced data, in the order in which they are asked."""

    #: Those whose log goes furthest among a quorum's.
    whole: tuple[str, ...]
    lesser: tuple[str, ...]
    #: What is to be said of a backup of a lesser one.
    doubt: str


def copies_of(replaced: ReplacedData, keepers: Sequence[str], ends: Mapping[str, LogEnd]) -> Copies:
    """Return the keepers by how far their logs go; `ends` lacks those that did not say, and they come last, in the order given."""
    ran_it = (replaced.member, *replaced.others)
    ordered = sorted(keepers, key=lambda peer: ends.get(peer, LogEnd()), reverse=True)
    untold = [peer for peer in ran_it if peer not in ends]
    is_known = len(ran_it) - len(untold) >= quorum(len(ran_it))
    whole = tuple(peer for peer in ordered if is_known and ends.get(peer) == ends[ordered[0]])
    doubt = f"may lack the last writes: see the trash of {', '.join(sorted(whole or untold))}"
    return Copies(whole=whole, lesser=tuple(peer for peer in ordered if peer not in whole), doubt=doubt)
