"""Derive etcd's binary, settings and certificates from the desired state. This module does not start etcd."""

from __future__ import annotations

import hashlib
from dataclasses import replace
from pathlib import Path

from agents.errors import NotFoundError, SpecError
from agents.values.etcd_limits import find_quota_problem
from agents.values.versions import Version
from etcdmanager.config.spec import EtcdNode
from etcdmanager.daemon.member.restart_rules import list_changed_variables
from etcdmanager.daemon.member.runtime.command_line import (
    EtcdCommand,
    EtcdSettings,
    build_etcd_command,
    compute_settings_digest,
)
from etcdmanager.daemon.member.runtime.dual_stack import find_ipv4_on_same_interface
from etcdmanager.daemon.member.runtime.process import EtcdRunRecord
from etcdmanager.daemon.member.runtime.procfs import read_environment
from etcdmanager.daemon.member.setup import MemberSetup
from etcdmanager.daemon.member.storage.data_files import read_data_report
from etcdmanager.daemon.member.storage.disk import MemberDisk
from etcdmanager.daemon.member.storage.state import ParsedMemberState, StoredState
from etcdmanager.daemon.member.tls.certificates import CertificateIssuer, CertificatePolicy, EtcdCas
from etcdmanager.daemon.member.tls.files import EtcdTlsFiles, locate_tls_files
from etcdmanager.etcd.binaries import EtcdBinaries, EtcdBinaryFinder
from etcdmanager.peering.messages import EtcdState
from etcdmanager.stored.backups.formats.data_directory import DataDirectory

#: A variable in etcd's environment that tells later managers which CAs etcd has loaded. etcd ignores it.
_CA_DIGEST_VARIABLE = "NODE_AGENTS_CA_DIGEST"
#: The default of etcd 3.6 for the number of entries between two raft snapshots.
_MAX_SNAPSHOT_COUNT = 10_000


class EtcdLaunchPlanner:
    """Prepares everything that is needed to start the local etcd. Its methods block, so call them in a thread."""

    def __init__(self, setup: MemberSetup, disk: MemberDisk, binaries: EtcdBinaryFinder) -> None:
        self._setup = setup
        self._disk = disk
        self._binaries = binaries
        self._certificates = CertificateIssuer(
            setup.host,
            CertificatePolicy(
                lifetime=setup.config.certificate_lifetime,
                renew_before=setup.config.certificate_renew_before,
                key_kind=setup.config.key_kind,
            ),
        )

    def prepare_command(self, state: EtcdState) -> tuple[EtcdBinaries, EtcdCommand]:
        """Create the directories and certificates that etcd needs, and return its binaries and command.

        Raises:
            SpecError: If the settings are invalid.
            NotFoundError: If the etcd binary or a required file is missing.
        """
        binaries = self._binaries.find(state.etcd_version)
        self._disk.ensure_data_root()
        marker = {_CA_DIGEST_VARIABLE: _compute_ca_digest(self._setup.authorities)}
        settings = self._build_settings(state, binaries.version, self.ensure_certificates(state))
        command = build_etcd_command(settings, self._setup.config.etcd_environment)
        early_snapshot = _plan_early_snapshot(DataDirectory.from_path(Path(settings.data_dir)), binaries.version)
        return binaries, replace(command, environment={**command.environment, **marker, **early_snapshot})

    def list_outdated_settings(self, state: EtcdState, record: EtcdRunRecord, *, is_adopted: bool) -> tuple[str, ...]:
        """Return the names of the settings that a restart of the running etcd would change.

        The process's own environment is compared, so the result does not depend on which release started etcd.
        """
        running = read_environment(record.pid)
        if not running or not record.version:
            return ()
        authorities = self._setup.authorities
        has_current_cas = authorities is None or running.get(_CA_DIGEST_VARIABLE) == _compute_ca_digest(authorities)
        outdated = () if has_current_cas else ("the CAs",)
        if not is_adopted:
            # A manager reads its variables only once.
            return outdated
        # The first start after a restore omits the corruption checks, which is no reason for another start.
        variants = (
            self._build_settings(replace(state, restored=restored), Version.parse(record.version), None)
            for restored in (False, True)
        )
        desired = (build_etcd_command(settings, self._setup.config.etcd_environment) for settings in variants)
        return (*min((list_changed_variables(running, command.environment) for command in desired), key=len), *outdated)

    def find_harmful_setting(self, record: EtcdRunRecord) -> str:
        """Return why the running etcd must not restart with the configured variables, or ""."""
        running = read_environment(record.pid)
        size = self._disk.read_database_size(record.token)
        return find_quota_problem(running, self._setup.config.etcd_environment, db_size_bytes=size) if running else ""

    def ensure_certificates(
        self, state: EtcdState, *, running: bool = False
    ) -> tuple[EtcdTlsFiles, EtcdTlsFiles] | None:
        """Issue or renew etcd's certificates and return the (peer, client) files, or None without TLS or a cluster.

        Pass `running=True` if etcd is up. An existing certificate is then kept until its renewal is due, even if it was
        signed by an older CA in the bundle. See `CertificateIssuer.ensure_etcd_certificates`.
        """
        authorities = self._setup.authorities
        cluster = state.cluster
        if authorities is None or cluster is None:
            return None
        return self._certificates.ensure_etcd_certificates(
            self._setup.layout.pki_path(cluster.token),
            self._effective_node(state),
            address=self._setup.address,
            authorities=authorities,
            now=self._setup.clock.now(),
            running=running,
            other_addresses=find_ipv4_on_same_interface(self._setup.address),
        )

    def check_desired_settings(self, stored: StoredState, *, running: str = "") -> tuple[str, str]:
        """Compute the digest of the desired etcd settings and check that etcd can be started with them.

        `running` is the settings digest of the running etcd. If it equals the desired digest, the binary lookup is
        skipped.

        Returns:
            `(digest, error)`. `error` is empty unless the settings are invalid or the etcd binary is missing. `digest`
            is empty if the settings are invalid or the stored state defines no cluster.
        """
        if not isinstance(stored, ParsedMemberState) or stored.state.cluster is None:
            return "", ""
        try:
            digest = compute_settings_digest(
                self._build_settings(stored.state, Version.parse(stored.state.etcd_version), None)
            )
            if digest != running:
                self._binaries.find(stored.state.etcd_version)
        except NotFoundError as error:
            return digest, str(error)
        except SpecError as error:
            return "", str(error)
        return digest, ""

    def listen_urls(self, stored: StoredState) -> tuple[str, ...]:
        """Return the URLs that etcd would listen on, or an empty tuple if it would not be started."""
        if not isinstance(stored, ParsedMemberState) or stored.state.cluster is None:
            return ()
        try:
            settings = self._build_settings(stored.state, Version.parse(stored.state.etcd_version), None)
            environment = build_etcd_command(settings, self._setup.config.etcd_environment).environment
        except SpecError:
            return ()
        lists = (environment[name] for name in ("ETCD_LISTEN_PEER_URLS", "ETCD_LISTEN_CLIENT_URLS"))
        return tuple(url for urls in lists for url in urls.split(","))

    def _build_settings(
        self, state: EtcdState, version: Version, tls: tuple[EtcdTlsFiles, EtcdTlsFiles] | None
    ) -> EtcdSettings:
        setup = self._setup
        token = state.cluster.token if state.cluster else ""
        pki = setup.layout.pki_path(token) if token else ""
        if tls is None and setup.authorities is not None:
            # The keys may have other paths, but neither the digest nor the comparison of variables depends on them.
            tls = (locate_tls_files(f"{pki}/peers/me"), locate_tls_files(f"{pki}/clients/server"))
        local = setup.host.local_path
        files = [
            EtcdTlsFiles(trusted=local(side.trusted), certificate=local(side.certificate), key=local(side.key))
            for side in tls or ()
        ]
        return EtcdSettings(
            name=setup.peer_id,
            node=self._effective_node(state),
            state=state,
            version=version,
            data_dir=local(setup.layout.data_path(token)),
            listen_host=setup.config.etcd_address,
            metrics_urls=setup.config.metrics_urls(peer_id=setup.peer_id, address=setup.address),
            peer_tls=files[0] if files else None,
            client_tls=files[1] if files else None,
        )

    def _effective_node(self, state: EtcdState) -> EtcdNode:
        """Return this member's node, with the peer URLs from the cluster state and the client URLs from the flags."""
        recorded = state.cluster.find_node(self._setup.peer_id) if state.cluster else None
        configured = self._setup.node
        return replace(configured, peer_urls=recorded.peer_urls) if recorded is not None else configured


def _plan_early_snapshot(directory: DataDirectory, version: Version) -> dict[str, str]:
    """Return the variables that make etcd replace a lost raft snapshot while it replays its log.

    Until then, it would send a new member only its log, which lacks the restored keys. etcd 3.7 needs no such file.
    """
    if (version.major, version.minor) >= (3, 7) or not directory.lacks_raft_snapshot():
        return {}
    # The replay ends at the log's commit index, which may be a little behind the database.
    count = max(1, read_data_report(directory).applied_index // 2)
    return {"ETCD_SNAPSHOT_COUNT": str(min(count, _MAX_SNAPSHOT_COUNT))}


def _compute_ca_digest(authorities: EtcdCas | None) -> str:
    """Return a digest of the trusted CAs and the signing CAs.

    A new signing CA also needs a restart. Until then etcd keeps its certificates, which the other members would reject
    after the next step of the rotation.
    """
    cas = () if authorities is None else (authorities.peers, authorities.clients)
    return hashlib.sha256(b"\0".join(ca.bundle + ca.signer.certificate_pem for ca in cas)).hexdigest()[:16]
