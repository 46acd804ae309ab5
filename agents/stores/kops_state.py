"""Read a cluster's spec and encryption configuration from the kops state store, and keep its retired keys there."""

from __future__ import annotations

import base64
import hashlib
import json
import logging
from collections.abc import Mapping
from functools import cached_property

from agents.codec.documents import as_mapping, load_yaml, parse_json
from agents.errors import AccessError, AgentError, NotFoundError, SpecError, VerificationError
from agents.secret import Secret
from agents.stores.url import open_store

log = logging.getLogger(__name__)

#: The name under which `kops create secret encryptionconfig` stores the file.
_SECRET = "encryptionconfig"  # noqa: S105 - a name
#: Each secret with this prefix is the whole file from just before a rotation removed keys. kops lists and deletes these
#: secrets like its own, and no node reads them.
_RETIRED_PREFIX = f"{_SECRET}-retired-"
#: This secret exists while the configuration has retired keys again that some API server may still lack.
_REINSTATING = f"{_SECRET}-reinstating"
_CODE = "encryption-config-needed"


class ClusterState:
    """One cluster's directory in a kops state store. Nothing is read before it is needed."""

    def __init__(self, url: str, environment: Mapping[str, str]) -> None:
        self._url = url.rstrip("/")
        self._environment = environment
        self._spec_error = ""

    @property
    def kubernetes_version(self) -> str:
        """The version that was last applied, as the spec spells it, or "" if the spec cannot be read."""
        return str(self._spec.get("kubernetesVersion", ""))

    @property
    def is_encrypted(self) -> bool:
        """Whether the spec that was last applied gives the API servers the secret `encryptionconfig`."""
        return self._spec.get("encryptionConfig") is True

    @property
    def key_store_url(self) -> str:
        """The directory of the keysets."""
        return self._get_store("keyStore", "keypairs") or f"{self._url}/pki"

    @property
    def discovery_store_url(self) -> str:
        """The directory in which kops publishes the service account keys, or "" if there is none."""
        discovery = self._spec.get("serviceAccountIssuerDiscovery")
        return str(discovery.get("discoveryStore") or "").rstrip("/") if isinstance(discovery, dict) else ""

    @property
    def is_on_cloud(self) -> bool:
        """Whether the spec names a cloud provider. kops names none on bare metal."""
        return self._spec.get("cloudProvider") not in (None, "", "metal", {})

    def explain_missing_version(self) -> str:
        """Return the reason why `kubernetes_version` is empty."""
        where = f"{self._url}/cluster-completed.spec"
        return f"cannot read {where} ({self._spec_error})" if self._spec_error else f"{where} has no kubernetesVersion"

    def read_encryption_config(self) -> Secret | None:
        """Return the encryption configuration, or None if the cluster has none.

        Raises:
            SpecError: If the secret is invalid or access to it is denied.
        """
        return None if (found := self._find_config()) is None else found[1]

    def read_retired_configs(self) -> dict[str, Secret]:
        """Return the encryption configurations that hold retired keys, by the name of their secret."""
        if (found := self._find_config()) is None:
            return {}
        store = open_store(directory := found[0], environment=self._environment)
        names = sorted(entry.key for entry in store.list() if entry.key.startswith(_RETIRED_PREFIX))
        return {name: _parse_secret(store.read(name), where=f"{directory}/{name}") for name in names}

    def save_retired_config(self, config: Secret) -> str:
        """Store a configuration whose keys are about to be retired, read it back, and return its secret's name."""
        name = f"{_RETIRED_PREFIX}{hashlib.sha256(config.reveal()).hexdigest()[:12]}"
        content = json.dumps({"Data": base64.b64encode(config.reveal()).decode()}).encode()
        open_store(self._secret_stores[0], environment=self._environment).write(name, content)
        if (stored := self.read_retired_configs().get(name)) is None or stored.reveal() != config.reveal():
            raise VerificationError(f"cannot read back {self._secret_stores[0]}/{name}, so no key was retired")
        return name

    def is_reinstating(self) -> bool:
        """Return True if reinstated keys are not known to have reached every API server."""
        found = self._find_config()
        return found is not None and open_store(found[0], environment=self._environment).exists(_REINSTATING)

    def set_reinstating(self, *, value: bool) -> None:
        """Record the result of `is_reinstating`."""
        store = open_store(self._secret_stores[0], environment=self._environment)
        if value:
            store.write(_REINSTATING, b'{"Data": ""}')
        elif store.exists(_REINSTATING):
            store.delete(_REINSTATING)

    def _find_config(self) -> tuple[str, Secret] | None:
        """Return the directory that has the encryption configuration, and that configuration."""
        denied = None
        for directory in self._secret_stores:
            try:
                content = open_store(directory, environment=self._environment).read(_SECRET)
            except NotFoundError:
                continue
            except AccessError as error:
                denied = denied or SpecError(
                    f"cannot decrypt objects: access to the keys in {directory}/{_SECRET} is denied: {error}",
                    code=_CODE,
                    hint="use credentials that may read that file, or pass --encryption-config FILE",
                )
            else:
                log.debug("using the encryption configuration in %s/%s", directory, _SECRET)
                return directory, _parse_secret(content, where=f"{directory}/{_SECRET}")
        if denied:
            raise denied
        return None

    @property
    def _secret_stores(self) -> list[str]:
        # A copied state store still names the original one in its spec, so the default location is tried too.
        return list(dict.fromkeys(filter(None, (self._get_store("secretStore", "secrets"), f"{self._url}/secrets"))))

    def _get_store(self, old_field: str, field: str) -> str:
        """Return a directory from the field of API version v1alpha2 or v1alpha3, or "" if it is not set."""
        stores = self._spec.get("configStore")
        named = self._spec.get(old_field) or (stores.get(field) if isinstance(stores, dict) else "")
        return str(named or "").rstrip("/")

    @cached_property
    def _spec(self) -> Mapping[str, object]:
        where = f"{self._url}/cluster-completed.spec"
        try:
            content = open_store(self._url, environment=self._environment).read("cluster-completed.spec")
            return as_mapping(as_mapping(load_yaml(content, where=where), where=where).get("spec"), where=where)
        except AgentError as error:
            log.debug("cannot read %s: %s", where, error)
            self._spec_error = str(error)
            return {}


def _parse_secret(content: bytes, *, where: str) -> Secret:
    """Decode kops' `fi.Secret`, a JSON object whose field Data is in base64."""
    try:
        return Secret(base64.b64decode(parse_json(content)["Data"], validate=True))
    except ValueError, LookupError, TypeError:
        # The cause is dropped, because it can quote the content.
        raise SpecError(
            f"{where} is not a kops secret: expected a JSON object with the field Data in base64",
            code=_CODE,
            hint="pass --encryption-config FILE",
        ) from None
