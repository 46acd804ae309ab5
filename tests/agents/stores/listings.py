"""S3's responses to a listing of object versions."""

from __future__ import annotations

from tests.support.http import FakeResponse


def format_listing(*entries: tuple[str, str, str, bool], following: str = "") -> FakeResponse:
    body = "".join(
        f"<{kind}><Key>prefix/{key}</Key><VersionId>{id_}</VersionId><IsLatest>{str(latest).lower()}</IsLatest></{kind}>"
        for kind, key, id_, latest in entries
    )
    more = f"<IsTruncated>true</IsTruncated><NextKeyMarker>{following}</NextKeyMarker>" if following else ""
    return FakeResponse(body=f"<ListVersionsResult>{more}{body}</ListVersionsResult>".encode())
