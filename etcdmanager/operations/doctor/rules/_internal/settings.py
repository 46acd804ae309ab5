"""Doctor rules for the files that configure this node's manager or recorder. No I/O."""

from __future__ import annotations

from collections.abc import Iterator

from agents.diagnostics.diagnosis import DiagnosedProblem, critical_problem, warning_problem
from etcdmanager.config._internal.ignored_settings import UNENCRYPTED
from etcdmanager.operations.doctor.view import DoctorView


def check_ignored_encryption(view: DoctorView) -> Iterator[DiagnosedProblem]:
    """Report that backups are unencrypted although the operator tried to encrypt them."""
    if UNENCRYPTED in view.node.setting_warnings:
        reports = (*view.node.setting_warnings, *view.node.unread_variables)
        yield critical_problem(
            UNENCRYPTED,
            evidence="; ".join(text for text in reports if text != UNENCRYPTED and "encrypt" in text.lower()),
            fix=(
                "correct the setting on every machine, restart the service, and run etcd-manager backup-now; "
                "the existing backups stay unencrypted"
            ),
        )


def check_ignored_settings(view: DoctorView) -> Iterator[DiagnosedProblem]:
    """Report each key that is unknown, misplaced or duplicated."""
    for warning in view.node.setting_warnings:
        if warning != UNENCRYPTED:
            yield warning_problem(
                "a setting does not have the intended effect",
                evidence=warning,
                fix="correct the setting, and restart the service",
            )
