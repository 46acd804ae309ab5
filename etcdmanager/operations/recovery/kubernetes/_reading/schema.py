"""Decode the few fields of Kubernetes' objects that the plan and the result of a restore use. No I/O.

The names are those of the JSON form. The numbers are from the files generated.proto in k8s.io/api and
k8s.io/apimachinery, and never change, because stored objects must stay readable.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import datetime
from functools import cache
from typing import Any

from etcdmanager.stored.backups.contents._internal.cbor import convert_to_json
from etcdmanager.stored.backups.contents._internal.message_classes import build_message_classes
from etcdmanager.stored.backups.contents.kubernetes_value import is_protobuf

_MESSAGES = {
    "Envelope": "raw:2:bytes",
    "Object": "metadata:1:Metadata",
    "Metadata": "namespace:3:string uid:5:string generation:7:int64 deletionTimestamp:9:Timestamp "
    "ownerReferences:13:*Owner",
    "Owner": "kind:1:string name:3:string apiVersion:5:string controller:6:bool",
    "Reference": "name:3:string uid:4:string",
    "Condition": "type:1:string status:2:string reason:5:string",
    "IntOrString": "intVal:2:int64 strVal:3:string",
    "Node": "metadata:1:Metadata spec:2:NodeSpec status:3:NodeStatus",
    "NodeSpec": "podCIDR:1:string",
    "NodeStatus": "conditions:4:*Condition nodeInfo:7:NodeInfo",
    "NodeInfo": "kubeletVersion:7:string",
    "Lease": "metadata:1:Metadata spec:2:LeaseSpec",
    "LeaseSpec": "holderIdentity:1:string leaseDurationSeconds:2:int64 renewTime:4:Timestamp",
    "Volume": "metadata:1:Metadata spec:2:VolumeSpec",
    # JSON inlines a volume's source, so its fields are repeated with unused numbers.
    "VolumeSpec": """source:2:VolumeSource claimRef:4:Reference persistentVolumeReclaimPolicy:5:string
        csi:1001:CsiSource awsElasticBlockStore:1002:EbsSource""",
    "VolumeSource": "awsElasticBlockStore:2:EbsSource csi:22:CsiSource",
    "CsiSource": "volumeHandle:2:string",
    "EbsSource": "volumeID:1:string",
    "Attachment": "metadata:1:Metadata spec:2:AttachmentSpec",
    "AttachmentSpec": "source:2:AttachmentSource nodeName:3:string",
    "AttachmentSource": "persistentVolumeName:1:string",
    "Service": "metadata:1:Metadata spec:2:ServiceSpec status:3:BalancedStatus",
    "ServiceSpec": "type:4:string",
    "Ingress": "metadata:1:Metadata status:3:BalancedStatus",
    "BalancedStatus": "loadBalancer:1:LoadBalancer",
    "LoadBalancer": "ingress:1:*Address",
    "Address": "ip:1:string hostname:2:string",
    "Slice": "metadata:1:SliceMetadata endpoints:2:*SliceEntry",
    "SliceMetadata": "namespace:3:string uid:5:string deletionTimestamp:9:Timestamp labels:11:Map",
    "SliceEntry": "conditions:2:Readiness targetRef:4:Reference nodeName:6:string",
    "Readiness": "ready:1:bool",
    "Webhooks": "metadata:1:Metadata webhooks:2:*Webhook",
    "Webhook": "clientConfig:2:WebhookClient failurePolicy:4:string",
    "WebhookClient": "service:1:WebhookService",
    "WebhookService": "namespace:1:string name:2:string",
    "Job": "metadata:1:Metadata status:3:JobStatus",
    "JobStatus": "conditions:1:*Condition",
    "CronJob": "metadata:1:Metadata status:3:CronJobStatus",
    "CronJobStatus": "lastScheduleTime:4:Timestamp",
    "Pod": "metadata:1:Metadata spec:2:PodSpec status:3:PodStatus",
    "PodSpec": "restartPolicy:3:string nodeName:10:string",
    "PodStatus": "conditions:2:*Condition",
    "Deployment": "metadata:1:Metadata spec:2:DeploymentSpec status:3:DeploymentStatus",
    "DeploymentSpec": "replicas:1:int64 strategy:4:Strategy",
    "DeploymentStatus": "observedGeneration:1:int64",
    "Strategy": "rollingUpdate:2:RollingUpdate",
    "RollingUpdate": "maxUnavailable:1:IntOrString maxSurge:2:IntOrString",
    # A ReplicationController numbers these fields alike.
    "ReplicaSet": "metadata:1:Metadata spec:2:ReplicaSetSpec status:3:ReplicaSetStatus",
    "ReplicaSetSpec": "replicas:1:int64",
    "ReplicaSetStatus": "replicas:1:int64 observedGeneration:3:int64 readyReplicas:4:int64",
    "StatefulSet": "metadata:1:Metadata spec:2:StatefulSetSpec status:3:StatefulSetStatus",
    "StatefulSetSpec": "replicas:1:int64 updateStrategy:7:SetStrategy",
    "SetStrategy": "rollingUpdate:2:SetRollingUpdate",
    "SetRollingUpdate": "maxUnavailable:2:IntOrString",
    "StatefulSetStatus": "observedGeneration:1:int64 replicas:2:int64 readyReplicas:3:int64 updatedReplicas:5:int64",
    "DaemonSet": "metadata:1:Metadata spec:2:DaemonSetSpec status:3:DaemonSetStatus",
    "DaemonSetSpec": "updateStrategy:3:Strategy",
    "DaemonSetStatus": """currentNumberScheduled:1:int64 desiredNumberScheduled:3:int64 numberReady:4:int64
        observedGeneration:5:int64 updatedNumberScheduled:6:int64""",
    # A custom resource is stored as JSON or CBOR, so its numbers are arbitrary.
    "NodeClaim": "metadata:1:Metadata status:3:NodeClaimStatus",
    "NodeClaimStatus": "providerID:1:string",
    "Gateway": "metadata:1:Metadata status:3:GatewayStatus",
    "GatewayStatus": "addresses:1:*GatewayAddress",
    "GatewayAddress": "value:1:string",
}
#: The name and the type of each field, by message.
_FIELDS = {name: [field.split(":")[::2] for field in fields.split()] for name, fields in _MESSAGES.items()}


def parse_value(message: str, plain: bytes) -> Any:
    """Decode a stored value that is not encrypted. Raise ValueError if it is corrupt."""
    from google.protobuf.message import DecodeError

    if not is_protobuf(plain):
        return parse_document(message, json.loads(convert_to_json(plain)))
    classes = _load_classes()
    try:
        return classes[message].FromString(classes["Envelope"].FromString(plain[4:]).raw)
    except DecodeError as error:
        raise ValueError(str(error)) from error


def parse_document(message: str, document: Mapping[str, Any]) -> Any:
    """Decode an object's JSON form. Raise ValueError if a field has the wrong type."""
    try:
        return _load_classes()[message](**_select(message, document))
    except (TypeError, AttributeError) as error:
        raise ValueError(str(error)) from error


@cache
def _load_classes() -> dict[str, Any]:
    return build_message_classes(_MESSAGES, syntax="proto2")


def _select(declared: str, value: Any) -> Any:
    """Convert JSON to the arguments of a message class. protobuf's own ParseDict is several times slower."""
    if declared.startswith("*"):
        return [_select(declared[1:], item) for item in value]
    if declared == "Timestamp":
        return {"seconds": int(datetime.fromisoformat(value).timestamp())}
    if declared == "IntOrString":
        return {"strVal" if isinstance(value, str) else "intVal": value}
    if declared in _FIELDS:
        return {name: _select(kind, item) for name, kind in _FIELDS[declared] if (item := value.get(name)) is not None}
    return value
