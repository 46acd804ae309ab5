"""`etcd-manager doctor`: list problems with evidence and a fix, the most severe and most likely cause first.

The doctor reads the store and, on a control-plane node, also inspects the local machine. It does not contact any
manager, and it still works if some of its sources are unavailable.
"""

from __future__ import annotations

import argparse

from agents.cli._internal.conventions import refuse_dry_run
from agents.cli.options import get_common_options
from agents.cli.output import print_result
from agents.diagnostics.diagnosis import Unknown, try_observe
from agents.errors import TransientError
from agents.exit_codes import ExitCode
from etcdmanager.commands.common.deleted_cluster import explaining_deletion
from etcdmanager.commands.common.target import add_cluster_arguments, resolve_target
from etcdmanager.operations.doctor.time_limit import TimeLimit
from etcdmanager.operations.target.node_config import load_node_config
from etcdmanager.operations.target.target import STATUS_REQUEST_TIMEOUT


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to the parser."""
    parser.add_argument(
        "--fix",
        action="store_true",
        help="recreate missing control files from the live cluster and restrict the data directory's permissions",
    )
    parser.add_argument(
        "--read-only",
        action="store_true",
        help="skip the store permission test, which writes and deletes a test object",
    )
    refuse_dry_run(parser, hint="to list the problems and their fixes without writing, use --read-only without --fix")
    add_cluster_arguments(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    """Diagnose the cluster, repair it if --fix is given, and print the result. Exit with code 2 if problems remain."""
    limit = TimeLimit()
    from etcdmanager.operations.doctor.checkup import run_checkup

    config = try_observe(lambda: load_node_config(arguments.etcd, path=arguments.config))
    target = limit.start(lambda: resolve_target(arguments, arguments.etcd, patience=STATUS_REQUEST_TIMEOUT))()
    if isinstance(target, Unknown):
        raise TransientError(
            "timed out looking up the cluster: the store is slow or does not respond",
            hint="check the network path to the store; --backup-store URL skips the lookup in the state store",
        )
    with explaining_deletion(target):
        checkup = run_checkup(target, config, may_probe=not arguments.read_only, may_fix=arguments.fix, limit=limit)
    diagnosis = checkup.diagnosis
    fixed = checkup.fixed
    not_fixed = checkup.not_fixed
    lines = [
        f"{target.cluster} {target.etcd}",
        *(f"fixed: {text}" for text in fixed),
        *(f"NOT fixed: {text}" for text in not_fixed),
        *diagnosis.lines,
    ]
    document = {**target.identity_fields, "fixed": fixed, "notFixed": not_fixed, **diagnosis.document}
    print_result(get_common_options(arguments), "EtcdDiagnosis", document, "\n".join(lines))
    # Some checks of the machine need root or systemd, but every check of the store can run anywhere.
    is_unchecked = any(what.startswith("store.") for what, _ in diagnosis.unseen)
    return ExitCode.FINDING if diagnosis.has_problems or is_unchecked else ExitCode.OK
