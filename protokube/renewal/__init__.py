"""Renew this node's certificates before they expire and, on control-plane nodes, sign other nodes' requests.

A worker's CertificateSigningRequest stays visible for an hour. Its name is derived from the private key, so that other
clients cannot predict it. If another client's request has that name anyway, the worker uses a different one.

A kubelet before 1.36 must be restarted, because it keeps serving the old certificate to clients that connect by IP
address, as the API server does. A worker that leaves a warm pool gets new certificates from kops-controller, which
verifies the instance's AWS identity. A copied key cannot provide that identity.
"""
