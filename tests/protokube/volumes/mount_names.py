"""The names of upstream's mount points."""

from __future__ import annotations

#: The directory name that upstream etcd-manager uses on each cloud. Source: MountName in its pkg/volumes/*/volumes.go.
UPSTREAM_MOUNT_NAMES = {
    "aws": "master-vol-0123456789abcdef0",
    "azure": "master-a.etcd-main.demo.example.com",
    "digitalocean": "master-506f78a4-e098-11e5-ad9f-000f53306ae1",
    "gce": "master-us-east4-a-a-etcd-main-demo-example-com",
    "hetzner": "hcloud-100200",
    "linode": "linode-100200",
    "openstack": "master-a.etcd-main.demo.example.com",
    "scaleway": "scw-506f78a4-e098-11e5-ad9f-000f53306ae1",
}
