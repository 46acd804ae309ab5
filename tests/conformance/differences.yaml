# Intended differences from upstream nodeup, each with its reason. Every key except "reason" is a glob. A rule with
# "field" ignores only that field of the task. A reason that starts with "not in this corpus" marks a rule that may go unused.
- {kind: File, name: root/.docker/config.json, reason: "upstream writes this file relative to its working directory"}
- {kind: File, name: /root/.docker/config.json, reason: "nodeup writes the Docker configuration to this absolute path instead"}
- {kind: File, name: /srv/kubernetes/kube-apiserver/encryptionconfig.yaml, field: mode, reason: "upstream writes the mode as 600 instead of 0600, so it never matches the mode found on disk"}
- {kind: File, name: /etc/kubernetes/authn.config, field: mode, reason: "not in this corpus: with aws-iam-authenticator, upstream writes the mode as 600 instead of 0600"}
- {kind: File, name: /srv/kubernetes/aws-iam-authenticator/*, field: mode, reason: "not in this corpus: upstream writes the mode as 600 instead of 0600"}
- {case: synthetic/apiserver-leases/*, kind: UpdateEtcHostsTask, field: Records, reason: "the API server is configured to use leases.etcd.internal, so that name must resolve"}
- {kind: File, name: /etc/kubernetes/cloud.config, field: mode, reason: "not in this corpus: on OpenStack the file contains a password, and upstream leaves it world-readable"}
- {kind: File, name: /etc/kubernetes/manifests/kops-channels.manifest, field: mode, reason: "the manifest may contain the state store's credentials, and upstream leaves it world-readable"}
- {case: goldens/channels/whole/*, kind: File, name: /opt/cni/bin/*, reason: "this case lists the CNI plugins as assets without requesting their installation. kops generates such a configuration only up to 1.31, where it does mean that they are to be installed"}
- {case: synthetic/digitalocean/*, kind: File, name: /var/lib/kubelet/kubelet.conf, field: contents.providerID, reason: "kops 1.37.0 sets the provider ID on DigitalOcean (pull request 18776), and the corpus is older"}

- &authentication-file
  case: goldens/envvars/whole/*
  kind: File
  name: /srv/kubernetes/kube-apiserver/generated-authentication.yaml
  reason: >-
    This configuration lists no health check sidecar, like those of kops 1.38. nodeup therefore opens the health
    endpoints with an authentication configuration. The corpus is from kops 1.37, whose probes would be rejected.
- &authentication-flag
  <<: *authentication-file
  name: /etc/kubernetes/manifests/kube-apiserver.manifest
  field: contents.spec.containers?0?.args
- &authentication-order {<<: *authentication-flag, field: afterFiles}
- {<<: *authentication-file, case: goldens/minimal/whole/*}
- {<<: *authentication-flag, case: goldens/minimal/whole/*}
- {<<: *authentication-order, case: goldens/minimal/whole/*}
- {<<: *authentication-file, case: synthetic/encryption/*}
- {<<: *authentication-flag, case: synthetic/encryption/*}
- {<<: *authentication-order, case: synthetic/encryption/*}
