"""Plan the file assets that operators, and kops itself, add to the cluster specification."""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from pathlib import PurePosixPath

from agents.errors import SpecError
from agents.paths import canonical_path, clean_path
from nodeup.planners.context import PlanContext, Profile
from nodeup.planners.named_documents import find_config_file_problems
from nodeup.planners.parts import build_directory
from nodeup.resources.content import LiteralContent
from nodeup.resources.file import DAEMON_RELOAD, Directory, File
from nodeup.resources.kinds import AnyResource
from nodeup.spec.section import Section

#: Default file modes. A file asset may contain secrets, so only root's group can read it. Scripts are also executable.
_DEFAULT_MODE = 0o440
_SCRIPT_MODE = 0o550
_PERMISSION_BITS = 0o7777
_SHEBANG = b"#!"
#: Matches paths of systemd units and drop-ins. Without a daemon-reload, systemd does not notice changes to a loaded
#: unit, such as a new drop-in for sshd.
_SYSTEMD_UNIT_PATH = re.compile(r"(/etc|/run|/usr/lib|/usr/local/lib)/systemd/system/.+")


def plan_file_assets(context: PlanContext) -> Iterator[AnyResource]:
    """Plan each file asset and its parent directory.

    If two assets have the same path, the first wins. The instance group's assets come before the cluster's.
    """
    yield build_directory(_default_directory(context))
    for path, asset in _index_assets_by_path(context).items():
        parent = str(PurePosixPath(path).parent)
        if context.profile is Profile.KOPS:
            yield build_directory(parent)
        elif parent != _default_directory(context):
            # Without a mode, a missing directory is created as 0755 and an existing directory, such as /tmp, is left
            # unchanged.
            yield Directory(path=parent)
        content = _decode_content(asset)
        is_script = context.profile is not Profile.KOPS and content.startswith(_SHEBANG)
        if is_script:
            # Convert Windows line endings. Otherwise the kernel would search for an interpreter named "bash\r".
            content = content.replace(b"\r\n", b"\n")
        yield File(
            path=path,
            content=LiteralContent(content),
            mode=_parse_mode(asset, _SCRIPT_MODE if is_script else _DEFAULT_MODE),
            on_change=(DAEMON_RELOAD,)
            if context.profile is not Profile.KOPS and _SYSTEMD_UNIT_PATH.fullmatch(canonical_path(path))
            else (),
        )


def find_file_asset_problems(context: PlanContext) -> Iterator[str]:
    """Yield a message for each part of a configuration file asset that its component would reject."""
    for path, asset in _index_assets_by_path(context).items():
        yield from find_config_file_problems(context, path, _decode_content(asset))


def get_file_asset_content(context: PlanContext, path: str) -> bytes | None:
    """Return the content of the file asset at `path`, or None if there is none."""
    canonical = canonical_path(path)
    return next(
        (
            _decode_content(asset)
            for other, asset in _index_assets_by_path(context).items()
            if canonical_path(other) == canonical
        ),
        None,
    )


def _default_directory(context: PlanContext) -> str:
    return f"{context.srv_directory}/assets"


def _index_assets_by_path(context: PlanContext) -> dict[str, Section]:
    assets: dict[str, tuple[str, Section]] = {}
    for asset in context.spec.file_assets:
        path = _resolve_asset_path(context, asset)
        assets.setdefault(path if context.profile is Profile.KOPS else canonical_path(path), (path, asset))
    return dict(assets.values())


def _resolve_asset_path(context: PlanContext, asset: Section) -> str:
    """Return the file asset's destination path.

    The path in the spec has already been normalized, except in upstream-compatible mode (the kops profile).
    """
    path = asset.text("path")
    name = asset.text("name")
    if not path and not name:
        raise SpecError(f"{asset.path}: a file asset needs a path or a name, but has neither")
    default = f"{_default_directory(context)}/{name}"
    if context.profile is Profile.KOPS:
        return path or default
    if path.endswith("/"):
        raise SpecError(f"{asset.path}: {path} is a directory, but the file asset has no name")
    return path or clean_path(default)


def _decode_content(asset: Section) -> bytes:
    """Return the asset's content as bytes. Base64 padding is optional (upstream accepts only unpadded base64)."""
    text = asset.text("content")
    if not asset.boolean("isBase64"):
        return text.encode()
    stripped = re.sub(r"\s", "", text).rstrip("=")
    try:
        return base64.b64decode(stripped + "=" * (-len(stripped) % 4), validate=True)
    except ValueError as error:
        raise SpecError(
            f"{asset.path} ({asset.text('name')}): isBase64 is set, but the content is not valid base64: {error}"
        ) from error


def _parse_mode(asset: Section, default: int) -> int:
    text = asset.text("mode")
    if not text:
        return default
    if not re.fullmatch(r"[0-7]+", text):
        raise SpecError(f'{asset.path} ({asset.text("name")}): mode "{text}" is not an octal number such as 0440')
    # A mode that is copied from git or stat, such as 100644, begins with the file's type.
    return int(text, 8) & _PERMISSION_BITS
