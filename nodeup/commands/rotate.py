"""The `nodeup rotate` command line, which shows the cluster's keys and replaces its encryption key in place."""

from __future__ import annotations

import argparse

from agents.cli.confirm import add_confirmation_options
from agents.cli.options import add_common_options, require_nonempty
from agents.exit_codes import ExitCode
from agents.kube.options import add_kubeconfig_option


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the options and the subcommand."""
    subparsers = parser.add_subparsers(metavar="[KEY]", dest="what")
    _add_cluster_options(parser)
    parser.set_defaults(state="", name="", cluster=None)

    text = "replace the key that encrypts Secrets at rest, or continue doing so; shows a plan unless confirmed"
    # SUPPRESS keeps the values of options that were given before the subcommand.
    key = subparsers.add_parser("encryption-key", help=text, description=text, argument_default=argparse.SUPPRESS)
    key.add_argument(
        "action",
        nargs="?",
        choices=("start", "abort", "reinstate"),
        default="start",
        help="start or continue (the default), return to the previous key, or decrypt with the retired keys again",
    )
    key.add_argument(
        "--key", type=require_nonempty, metavar="NAME", help="rotate to this key, which you added, instead of a new one"
    )
    key.add_argument(
        "--manual-update", action="store_true", help="stop for you to run each kops update cluster, as Terraform needs"
    )
    key.add_argument(
        "--accept-kops-changes",
        action="store_true",
        help="let kops update cluster also make the other changes it lists",
    )
    key.add_argument("--soak", metavar="DURATION", help="pass this option to each rollout")
    key.add_argument("--skip-rehearsal", action="store_true", help="pass this option to each rollout")
    add_confirmation_options(key, subject="whose key is replaced")
    _add_cluster_options(key)
    add_common_options(key)
    parser.set_defaults(key="", soak="", plan=False, yes=False)
    parser.set_defaults(manual_update=False, accept_kops_changes=False, skip_rehearsal=False)


def run(arguments: argparse.Namespace) -> ExitCode:
    """Show the keys, or rotate the selected one."""
    if arguments.what is None:
        from nodeup.commands._rotate_status import show_keys

        return show_keys(arguments)
    from nodeup.commands._rotate_encryption_key import rotate_encryption_key

    return rotate_encryption_key(arguments)


def _add_cluster_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--state", metavar="URL", help="kops' state store (default: KOPS_STATE_STORE or ~/.kops.yaml)")
    parser.add_argument(
        "--name", metavar="CLUSTER", help="the cluster (default: KOPS_CLUSTER_NAME, or the kubeconfig's cluster)"
    )
    add_kubeconfig_option(parser)
