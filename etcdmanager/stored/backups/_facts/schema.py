"""The fields of Kubernetes' objects that a restore reads or edits. No I/O.

The names are those of the JSON form. The numbers are from the files generated.proto in k8s.io/api and
k8s.io/apimachinery, and never change, because stored objects must stay readable.
"""

from __future__ import annotations

from functools import cache
from typing import Any

from etcdmanager.stored.backups.contents._internal.message_classes import build_message_classes

_MESSAGES = {
    "Envelope": "typeMeta:1:TypeMeta raw:2:bytes",
    "TypeMeta": "apiVersion:1:string kind:2:string",
    "Object": "metadata:1:Metadata",
    "Declaration": "metadata:1:Metadata spec:2:Anything status:3:Anything",
    "Anything": "",
    # `managers` has the encoded entries of managedFields, which are large and rarely needed.
    "Metadata": """name:1:string namespace:3:string uid:5:string generation:7:int64 creationTimestamp:8:Timestamp
        deletionTimestamp:9:Timestamp deletionGracePeriodSeconds:10:int64 labels:11:Map annotations:12:Map
        ownerReferences:13:*Owner finalizers:14:*string managers:17:*bytes""",
    "Manager": "manager:1:string time:4:Timestamp fieldsV1:7:FieldSet subresource:8:string",
    "FieldSet": "raw:1:bytes",
    "Owner": "kind:1:string name:3:string uid:4:string apiVersion:5:string controller:6:bool blockOwnerDeletion:7:bool",
    "Reference": "namespace:2:string name:3:string uid:4:string",
    "Named": "name:1:string",
    # Nodes, Pods and Jobs number the other fields of their conditions alike.
    "Condition": "type:1:string status:2:string lastTransitionTime:4:Timestamp reason:5:string message:6:string",
    "Node": "metadata:1:Metadata spec:2:NodeSpec status:3:NodeStatus",
    "NodeSpec": "podCIDR:1:string providerID:3:string unschedulable:4:bool taints:5:*Taint podCIDRs:7:*string",
    "Taint": "key:1:string value:2:string effect:3:string",
    "NodeStatus": "conditions:4:*Condition volumesInUse:9:*string volumesAttached:10:*Named",
    "Pod": "metadata:1:Metadata spec:2:PodSpec status:3:PodStatus",
    "PodTemplate": "metadata:1:Metadata spec:2:PodSpec",
    "PodSpec": """volumes:1:*PodVolume containers:2:*Container restartPolicy:3:string
        terminationGracePeriodSeconds:4:int64 serviceAccountName:8:string nodeName:10:string hostNetwork:11:bool
        initContainers:20:*Container""",
    "Container": "name:1:string image:2:string command:3:*bytes args:4:*bytes env:7:*bytes envFrom:19:*EnvSource",
    "Variable": "valueFrom:3:VariableSource",
    "VariableSource": "configMapKeyRef:3:LocalReference secretKeyRef:4:LocalReference",
    "EnvSource": "configMapRef:2:LocalReference secretRef:3:LocalReference",
    # JSON inlines the messages that are called `local` and `source` here, so only the protobuf form has them.
    "LocalReference": "local:1:Named",
    "PodVolume": "name:1:string source:2:PodVolumeSource",
    "PodVolumeSource": """secret:6:Named persistentVolumeClaim:10:ClaimSource configMap:19:LocalReference
        projected:26:Projections""",
    "Projections": "sources:1:*Projection",
    "Projection": "secret:1:LocalReference configMap:3:LocalReference",
    "ClaimSource": "claimName:1:string",
    "PodStatus": """phase:1:string conditions:2:*Condition containerStatuses:8:*ContainerStatus
        initContainerStatuses:10:*ContainerStatus""",
    "ContainerStatus": "state:2:ContainerState",
    "ContainerState": "waiting:1:Waiting",
    "Waiting": "reason:1:string",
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
    "CronJob": "metadata:1:Metadata spec:2:CronJobSpec status:3:CronJobStatus",
    "CronJobSpec": "jobTemplate:5:Anything",
    "CronJobStatus": "lastScheduleTime:4:Timestamp",
    "Service": "metadata:1:Metadata spec:2:ServiceSpec status:3:Anything",
    "ServiceSpec": "selector:2:Map type:4:string",
    "Endpoints": "metadata:1:Metadata subsets:2:*bytes",
    # ConfigMaps and Secrets.
    "Data": "metadata:1:Metadata data:2:*Entry",
    "Entry": "key:1:string value:2:bytes",
    "Lease": "metadata:1:Metadata spec:2:LeaseSpec",
    "LeaseSpec": "holderIdentity:1:string leaseDurationSeconds:2:int64",
    "StatefulSet": "metadata:1:Metadata spec:2:StatefulSetSpec status:3:StatefulSetStatus",
    "StatefulSetSpec": """replicas:1:int64 selector:2:Selector template:3:PodTemplate updateStrategy:7:SetStrategy
        persistentVolumeClaimRetentionPolicy:10:RetentionPolicy ordinals:11:Ordinals""",
    "Ordinals": "start:1:int64",
    "RetentionPolicy": "whenScaled:2:string",
    "Strategy": "type:1:string",
    "SetStrategy": "type:1:string rollingUpdate:2:Partition",
    "Partition": "partition:1:int64",
    "Selector": "matchLabels:1:Map matchExpressions:2:*Requirement",
    "Requirement": "key:1:string operator:2:string values:3:*string",
    "StatefulSetStatus": "readyReplicas:3:int64 currentRevision:6:string updateRevision:7:string",
    "DaemonSet": "metadata:1:Metadata spec:2:DaemonSetSpec status:3:Anything",
    "DaemonSetSpec": "selector:1:Selector updateStrategy:3:Strategy",
    "Deployment": "metadata:1:Metadata spec:2:DeploymentSpec status:3:DeploymentStatus",
    "DeploymentSpec": "replicas:1:int64 selector:2:Selector template:3:PodTemplate paused:7:bool",
    "DeploymentStatus": "readyReplicas:7:int64",
    "ReplicaSet": "metadata:1:Metadata spec:2:ReplicaSetSpec status:3:ReplicaSetStatus",
    "ReplicaSetSpec": "replicas:1:int64 selector:2:Selector template:3:PodTemplate",
    "ReplicaSetStatus": "readyReplicas:4:int64",
    "ReplicationController": "metadata:1:Metadata spec:2:Replicas status:3:Anything",
    "Replicas": "replicas:1:int64",
    "Autoscaler": "metadata:1:Metadata spec:2:AutoscalerSpec status:3:Anything",
    "AutoscalerSpec": "scaleTargetRef:1:ScaleTarget maxReplicas:3:int64",
    "ScaleTarget": "kind:1:string name:2:string",
    "Role": "metadata:1:Metadata rules:2:*PolicyRule",
    "PolicyRule": "verbs:1:*string apiGroups:2:*string resources:3:*string resourceNames:4:*string",
    "Binding": "metadata:1:Metadata subjects:2:*Subject roleRef:3:RoleReference",
    "Subject": "kind:1:string name:3:string namespace:4:string",
    "RoleReference": "kind:2:string name:3:string",
    # A custom resource is stored as JSON, so its numbers are arbitrary.
    "NodeClaim": "metadata:1:Metadata spec:2:NodeClaimSpec status:3:NodeClaimStatus",
    "NodeClaimSpec": "nodeClassRef:1:Named machineTemplateRef:2:Named",
    "NodeClaimStatus": "providerID:1:string nodeName:2:string",
}


@cache
def load_message_classes() -> dict[str, Any]:
    """Return the class of each message by name."""
    return build_message_classes(_MESSAGES, syntax="proto2")
