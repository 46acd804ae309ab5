"""The fields of Kubernetes' objects that a restore reads or edits. No I/O.

The names are those of the JSON form. The numbers are from the files generated.proto in k8s.io/api and
k8s.io/apimachinery, and never change, because stored objects must stay readable.
"""

from __future__ import annotations

from functools import cache
from typing import Any

from etcdmanager.stored.backups.contents._message_classes import build_message_classes

_MESSAGES = {
    "Envelope": "raw:2:bytes",
    "Object": "metadata:1:Metadata",
    "Metadata": """name:1:string namespace:3:string uid:5:string creationTimestamp:8:Timestamp
        deletionTimestamp:9:Timestamp deletionGracePeriodSeconds:10:int64 labels:11:Map annotations:12:Map
        ownerReferences:13:*Owner""",
    "Owner": "kind:1:string name:3:string uid:4:string apiVersion:5:string controller:6:bool",
    "Reference": "namespace:2:string name:3:string uid:4:string",
    # Nodes, Pods and Jobs number the other fields of their conditions alike.
    "Condition": "type:1:string status:2:string lastTransitionTime:4:Timestamp reason:5:string message:6:string",
    "Node": "metadata:1:Metadata spec:2:NodeSpec status:3:NodeStatus",
    "NodeSpec": "podCIDR:1:string providerID:3:string unschedulable:4:bool taints:5:*Taint podCIDRs:7:*string",
    "Taint": "key:1:string value:2:string effect:3:string",
    "NodeStatus": "conditions:4:*Condition volumesInUse:9:*string volumesAttached:10:*Named",
    "Named": "name:1:string",
    "Pod": "metadata:1:Metadata spec:2:PodSpec status:3:PodStatus",
    "PodSpec": """volumes:1:*PodVolume containers:2:*Container terminationGracePeriodSeconds:4:int64
        serviceAccountName:8:string nodeName:10:string""",
    "Container": "name:1:string image:2:string",
    # JSON inlines the messages that are called `source` here, so only the protobuf form has them.
    "PodVolume": "name:1:string source:2:PodVolumeSource",
    "PodVolumeSource": "persistentVolumeClaim:10:ClaimSource",
    "ClaimSource": "claimName:1:string",
    "PodStatus": "phase:1:string conditions:2:*Condition",
    "Volume": "metadata:1:Metadata spec:2:VolumeSpec status:3:Phase",
    "VolumeSpec": "source:2:VolumeSource claimRef:4:Reference persistentVolumeReclaimPolicy:5:string",
    "VolumeSource": "gcePersistentDisk:1:Named awsElasticBlockStore:2:Named csi:22:CsiSource",
    "CsiSource": "volumeHandle:2:string",
    "Phase": "phase:1:string",
    "Claim": "metadata:1:Metadata spec:2:ClaimSpec",
    "ClaimSpec": "volumeName:3:string",
    "Job": "metadata:1:Metadata spec:2:JobSpec status:3:JobStatus",
    "JobSpec": "parallelism:1:int64 activeDeadlineSeconds:3:int64 ttlSecondsAfterFinished:8:int64 suspend:10:bool",
    "JobStatus": "conditions:1:*Condition startTime:2:Timestamp",
    "CronJob": "metadata:1:Metadata status:3:CronJobStatus",
    "CronJobStatus": "lastScheduleTime:4:Timestamp",
    "Service": "metadata:1:Metadata spec:2:ServiceSpec",
    "ServiceSpec": "selector:2:Map",
    "StatefulSet": "metadata:1:Metadata spec:2:StatefulSetSpec status:3:StatefulSetStatus",
    "StatefulSetSpec": """replicas:1:int64 selector:2:Selector updateStrategy:7:SetStrategy
        persistentVolumeClaimRetentionPolicy:10:RetentionPolicy ordinals:11:Ordinals""",
    "Ordinals": "start:1:int64",
    "RetentionPolicy": "whenScaled:2:string",
    "Strategy": "type:1:string",
    "SetStrategy": "type:1:string rollingUpdate:2:Partition",
    "Partition": "partition:1:int64",
    "Selector": "matchLabels:1:Map matchExpressions:2:*Requirement",
    "Requirement": "key:1:string",
    "StatefulSetStatus": "currentRevision:6:string updateRevision:7:string",
    "DaemonSet": "metadata:1:Metadata spec:2:DaemonSetSpec",
    "DaemonSetSpec": "selector:1:Selector updateStrategy:3:Strategy",
    "Deployment": "metadata:1:Metadata spec:2:DeploymentSpec",
    "DeploymentSpec": "paused:7:bool",
    "ReplicaSet": "metadata:1:Metadata spec:2:ReplicaSetSpec status:3:ReplicaSetStatus",
    "ReplicaSetSpec": "replicas:1:int64 selector:2:Selector",
    "ReplicaSetStatus": "readyReplicas:4:int64",
    # A custom resource is stored as JSON, so its numbers are arbitrary.
    "NodeClaim": "metadata:1:Metadata spec:2:NodeClaimSpec status:3:NodeClaimStatus",
    "NodeClaimSpec": "nodeClassRef:1:Named",
    "NodeClaimStatus": "providerID:1:string nodeName:2:string",
}


@cache
def load_message_classes() -> dict[str, Any]:
    """Return the class of each message by name."""
    return build_message_classes(_MESSAGES, syntax="proto2")
