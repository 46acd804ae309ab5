"""Read the TLS files for etcd, and explain a handshake that fails."""
