"""A sample Helm release."""

from __future__ import annotations

RELEASE = {"annotations": {"meta.helm.sh/release-name": "books", "meta.helm.sh/release-namespace": "shop"}}
