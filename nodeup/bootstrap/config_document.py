"""The form in which a rollout stores a node's configuration, in the cluster and on disk. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Self

from agents.secret import Secret
from nodeup.bootstrap.messages import NodeConfig


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigDocument:
    """A `NodeConfig` with its secrets revealed, so that it can be encoded."""

    content: bytes = field(repr=False)
    secrets: Mapping[str, bytes] = field(repr=False)
    manifests: Mapping[str, bytes] = field(repr=False)
    public_keysets: Mapping[str, bytes]
    authorities: Mapping[str, bytes] = field(default_factory=dict, metadata={"omitempty": True})

    @classmethod
    def from_config(cls, config: NodeConfig, **fields: Any) -> Self:
        """Return the document for a configuration. `fields` are the additional fields of a subclass."""
        return cls(
            content=config.content,
            secrets={name: secret.reveal() for name, secret in config.secrets.items()},
            manifests=config.manifests,
            public_keysets=config.public_keysets,
            authorities=config.authorities,
            **fields,
        )

    def to_config(self) -> NodeConfig:
        """Return the configuration in this document."""
        return NodeConfig(
            content=self.content,
            secrets={name: Secret(value) for name, value in self.secrets.items()},
            manifests=self.manifests,
            public_keysets=self.public_keysets,
            authorities=self.authorities,
        )
